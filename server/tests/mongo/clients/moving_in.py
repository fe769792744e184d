"""What applications and tools that were written for MongoDB rely on. The expected values are MongoDB's.

    moving_in.py PROGRAM PORT GUIDE
"""

import datetime
import json
import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from launcher import Server
from pymongo import CursorType, MongoClient
from pymongo.errors import OperationFailure
from support import fails
from waiting import until

PROGRAM, PORT, GUIDE = sys.argv[1], int(sys.argv[2]), Path(sys.argv[3]).read_text()
UNAUTHORIZED, REFUSED_LOGIN = 13, 18


def millpond(server, script):
    path = f"{server.program.parent}:{os.environ['PATH']}"
    environment = os.environ | {"PATH": path, "MILLPOND_SERVER": server.address}
    return subprocess.run(["bash", "-ec", script], env=environment, check=True, stdout=subprocess.PIPE, text=True).stdout


def oplog_is_read_and_tailed(client):
    oplog, notes = client.local["oplog.rs"], client.log.notes
    newest = lambda filter: oplog.find_one(filter, sort=[("$natural", -1)])
    start = newest({})["ts"]
    assert oplog.find_one()["ts"] < start
    mine = {"ts": {"$gt": start}, "op": {"$ne": "n"}}
    tail = oplog.find(mine, cursor_type=CursorType.TAILABLE_AWAIT)
    notes.insert_one({"_id": 1})
    notes.update_one({"_id": 1}, {"$set": {"n": 1}})
    with client.start_session() as session:
        session.with_transaction(lambda it: notes.insert_many([{"_id": n} for n in range(2, 7)], session=it))
    notes.delete_one({"_id": 1})
    expected = [("c", {"create": "notes"}), ("i", {"_id": 1}), ("u", {"_id": 1, "n": 1})]
    expected += [("i", {"_id": n}) for n in range(2, 7)] + [("d", {"_id": 1})]
    tailed = []
    until(lambda: tailed.extend(tail) or len(tailed) >= len(expected))
    assert [(it["op"], it["o"]) for it in tailed] == expected and tailed == list(oplog.find(mine))
    assert newest({"ns": "log.notes", "op": "u"}) == tailed[2] and newest({"ns": "none"}) is None
    # A reader continues after the last time that it has seen, so no batch ends within a transaction.
    batch = client.local.command("find", "oplog.rs", filter={"ts": tailed[3]["ts"], "op": "i"}, batchSize=2)
    assert batch["cursor"]["firstBatch"] == tailed[3:8]

    client.drop_database("log")
    client.admin.command("applyOps", tailed)
    assert list(notes.find()) == [{"_id": n} for n in range(2, 7)]
    diff = {"$v": 2, "diff": {"i": {"list": [1, {"a": 1}]}}}
    inner = {"$v": 2, "diff": {"slist": {"a": True, "u3": 4, "s1": {"d": {"a": False}}}}}
    client.admin.command("applyOps", [{"op": "u", "ns": "log.notes", "o2": {"_id": 2}, "o": it} for it in [diff, inner]])
    assert notes.find_one(2) == {"_id": 2, "list": [1, {}, None, 4]}


def entries_are_replayed_or_refused(db):
    def apply(op, name, o, **fields):
        db.client.admin.command("applyOps", [{"op": op, "ns": f"{db.name}.{name}", "o": o} | fields])

    db.create_collection("series", timeseries={"timeField": "t"})
    measurement = {"_id": 1, "t": datetime.datetime(2020, 1, 1)}
    lookalike = {"_id": 1, "$v": 2, "diff": {}} | {f"a{n}": [] for n in range(190)}
    for name, document in [("series", measurement), ("wide", lookalike)]:
        for op in "iiu":
            apply(op, name, document, o2={"_id": 1})
        assert list(db[name].find()) == [document]
    with fails(10334):
        apply("u", "wide", {"$v": 2, "diff": {f"sa{n}": {"a": True, "l": 1_500_000} for n in range(190)}}, o2={"_id": 1})
    with fails(115):
        apply("i", "system.buckets.series", {"_id": 1})
    with fails(26):
        apply("c", "$cmd", {"renameCollection": f"{db.name}.tmp.1", "to": f"{db.name}.wide", "dropTarget": True})


def late_writes_have_no_effect(db):
    now_ms = lambda: int(time.time() * 1000)
    db.command("insert", "late", documents=[{"_id": 1}], notAfterMS=now_ms() + 600_000)
    with fails(262):
        db.command("drop", "late", notAfterMS=now_ms() - 1000)
    # This one begins in time, and waits at the shard.
    with db.client.start_session() as session, ThreadPoolExecutor() as pool:
        with session.start_transaction():
            db.late.update_one({"_id": 1}, {"$set": {"n": 1}}, session=session)
            limit = now_ms() + 1000
            late = pool.submit(db.command, "delete", "late", deletes=[{"q": {"_id": 1}, "limit": 1}], notAfterMS=limit)
            until(lambda: now_ms() > limit)
        assert (late.exception() or OperationFailure("", late.result()["writeErrors"][0]["code"])).code == 262
    assert db.late.find_one() == {"_id": 1, "n": 1}


def purged_collections_can_be_skipped(db):
    with db.watch() as stream:
        start = stream.resume_token
    db.gone.insert_one({})
    db.gone.drop()
    db.command("purgeCollection", "gone")
    db.kept.insert_one({})
    with fails(286):
        db.watch(resume_after=start).next()
    with db.watch([{"$changeStreamSkipPurged": {}}], resume_after=start) as stream:
        assert [stream.next()["operationType"] for _ in range(2)] == ["drop", "insert"]


def large_events_are_split(db):
    large = db.create_collection("large", changeStreamPreAndPostImages={"enabled": True})
    large.insert_one({"_id": 1, "text": "a" * 9_000_000})
    watch = lambda **options: large.watch([{"$changeStreamSplitLargeEvent": {}}], full_document_before_change="required", **options)
    with watch() as stream:
        large.replace_one({"_id": 1}, {"text": "b" * 9_000_000})
        large.insert_one({"_id": 2})
        first, second, small = (stream.next() for _ in range(3))
    assert [it.get("splitEvent") for it in [first, second, small]] == [{"fragment": 1, "of": 2}, {"fragment": 2, "of": 2}, None]
    assert first["fullDocument"]["text"][0] + second["fullDocumentBeforeChange"]["text"][0] == "ba"
    for token, following in [(first, second), (second, small)]:
        with watch(resume_after=token["_id"]) as stream:
            assert stream.next() == following


def transactions_create_collections_and_indexes(db):
    def create(session):
        db.create_collection("new", session=session).create_index("code", unique=True, session=session)
        db.new.insert_one({"code": 1}, session=session)

    with db.client.start_session() as session:
        session.with_transaction(create)
        with fails(11000):
            db.new.insert_one({"code": 1})
        with fails(263):
            session.with_transaction(lambda it: db.new.create_index("other", session=it))


def text_index_is_unique_by_term_and_score(db):
    db.texts.create_index([("t", "text")], unique=True)
    for text in ["red fox", "red", None, None]:
        db.texts.insert_one({"t": text})
    with fails(11000):
        db.texts.insert_one({"t": "red dog"})
    assert sorted(it["t"] for it in db.texts.find({"$text": {"$search": "red"}})) == ["red", "red fox"]
    assert db.texts.count_documents({"$text": {"$search": "red"}}) == 2


def split_vector_divides_by_size(db):
    db.parts.insert_many({"_id": n, "p": "x" * 1000} for n in range(1600))
    keys = lambda **options: [it["_id"] for it in db.command("splitVector", db.parts.full_name, **options)["splitKeys"]]
    assert keys(keyPattern={"_id": 1}, maxChunkSize=1) == [513, 1027, 1541]
    assert keys(keyPattern={"_id": 1}, force=True) == [800]
    with fails(27):
        keys(keyPattern={"p": 1}, force=True)


def guide_replaces_debezium(server, client):
    client.shop.orders.insert_one({"_id": 1})
    millpond(server, "millpond topic create order-events\n" + GUIDE.split("```sh\n")[1].split("```")[0])
    exec(GUIDE.split("```python\n")[1].split("```")[0], {"client": client})
    [change] = millpond(server, "millpond consume shop.orders --group search --until-end").splitlines()
    assert json.loads(change)["op"] == "u" and "shipped" in change
    assert json.loads(millpond(server, "millpond consume order-events --from-beginning --until-end")) == {"order": 1}


def create_users(client):
    client.admin.command("createUser", "root", pwd="root", roles=["root"])
    client.admin.command("createUser", "restorer", pwd="restorer", roles=["restore"])
    client.shop.command("createUser", "app", pwd="shop", roles=["read", "userAdmin"])
    client.blog.command("createUser", "app", pwd="blog", roles=["read"])


def users_belong_to_their_databases(server):
    def login(name, password, database, mechanism="SCRAM-SHA-1"):
        return MongoClient(server.address, username=name, password=password, authSource=database, authMechanism=mechanism)

    root, shop, blog = login("root", "root", "admin"), login("app", "shop", "shop"), login("app", "blog", "blog")
    assert shop.shop.orders.find_one() and blog.blog.posts.find_one() is None
    with fails(REFUSED_LOGIN):
        login("app", "shop", "blog").admin.command("ping")
    shop.shop.command("createUser", "root", pwd="clerk", roles=["read"])
    shop.shop.command("grantRolesToUser", "root", roles=["readWrite"])
    assert login("root", "clerk", "shop").shop.orders.insert_one({})
    root.shop.command("createUser", "root@shop", pwd="x", roles=[{"role": "root", "db": "admin"}])
    for refused in [
        lambda: blog.shop.orders.find_one(),
        lambda: login("root", "clerk", "shop").blog.posts.find_one(),
        lambda: shop.shop.command("grantRolesToUser", "root", roles=[{"role": "root", "db": "admin"}]),
        lambda: shop.shop.command("updateUser", "root@shop", pwd="mine"),
        lambda: shop.blog.command("dropUser", "app"),
        lambda: shop.admin.system.users.find_one(),
        lambda: shop.local["oplog.rs"].find_one(),
        lambda: login("restorer", "restorer", "admin").config.migrations.insert_one({}),
        lambda: shop.admin.command("applyOps", [{"op": "i", "ns": "shop.orders", "o": {"_id": 9}}]),
    ]:
        with fails(UNAUTHORIZED):
            refused()
    login("restorer", "restorer", "admin").shop.command("create", "recent", viewOn="orders", pipeline=[])
    root.shop.command("updateUser", "app", pwd="new", mechanisms=["SCRAM-SHA-256"])
    with fails(REFUSED_LOGIN):
        login("app", "shop", "shop").admin.command("ping")
    keys = root.admin.system.users.find_one({"_id": "blog.app"})["credentials"]
    root.copy.command("createUser", "app", credentials=keys, roles=[])
    assert login("app", "blog", "copy").admin.command("ping")
    assert root.admin.system.users.delete_many({"db": "copy"}).deleted_count == 1
    for gone in [login("app", "blog", "copy"), login("restorer", "restorer", "shop")]:
        with fails(REFUSED_LOGIN):
            gone.admin.command("ping")


with tempfile.TemporaryDirectory() as directory:
    with Server(PROGRAM, directory, PORT) as server, MongoClient(server.address) as client:
        oplog_is_read_and_tailed(client)
        entries_are_replayed_or_refused(client.test)
        late_writes_have_no_effect(client.test)
        purged_collections_can_be_skipped(client.test)
        large_events_are_split(client.test)
        transactions_create_collections_and_indexes(client.test)
        text_index_is_unique_by_term_and_score(client.test)
        split_vector_divides_by_size(client.test)
        guide_replaces_debezium(server, client)
        create_users(client)
    with Server(PROGRAM, directory, PORT, "--authenticate", "--authorize") as server:
        users_belong_to_their_databases(server)
