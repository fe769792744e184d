"""What happens to readers and writers when a collection loses its name, and how it comes back."""

import datetime
import itertools
import json
import re
import shlex
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import bson
from nodes import NODES, TEST, cli
from support import Raw, fails, op_msg
from waiting import until

GUIDE = Path(__file__).parents[4] / "docs/undrop.md"
WAYS = {
    "drop": lambda it: it.drop(),
    "topic delete": lambda it: cli("topic", "delete", it.full_name, "--yes"),
    "rename": lambda it: it.rename(it.name + "_renamed"),
    "out": lambda it: it.aggregate([{"$limit": 1}, {"$out": it.name}]),
    "convert": lambda it: it.database.command("convertToCapped", it.name, size=1 << 20),
}


def operations(stream):
    return [it["operationType"] for it in stream]


def streams_snapshots_and_retries_find_the_former_holder(db):
    raw = Raw(NODES[0].address)
    for number, (way, end) in enumerate(WAYS.items()):
        it = db.create_collection(f"c{number}")
        stream, documents = it.watch(), [{"_id": n} for n in range(3)]
        token, session = stream.resume_token, {"id": bson.Binary(uuid.uuid4().bytes, 4)}
        insert = {"insert": it.name, "documents": documents, "$db": db.name}
        insert = op_msg(bson.encode(insert | {"lsid": session, "txnNumber": bson.Int64(1)}))
        before = {"level": "snapshot", "atClusterTime": raw.exchange(insert)["operationTime"]}
        transaction = db.client.start_session()
        transaction.start_transaction()
        db.other.find_one(session=transaction)
        end(it)
        expected = ["insert"] * 3 + ["drop" if number < 2 else "rename", "invalidate"]
        assert operations(stream) == operations(it.watch(resume_after=token)) == expected, way
        assert list(db.cursor_command({"find": it.name, "readConcern": before})) == documents, way
        assert raw.exchange(insert)["code"] == 217, way
        with fails(112):
            it.find_one(session=transaction)
    with fails(246):
        db.command({"find": "c2_renamed", "readConcern": before | {"atClusterTime": bson.Timestamp(9, 0)}})
    with fails(117):
        db.command("purgeCollection", it.name)
    assert raw.exchange(insert)["code"] == 217
    cli("collection", "purge", it.full_name, "--force")
    with fails(286):
        it.watch(resume_after=token)
    with fails(239):
        db.command({"find": it.name, "readConcern": before})


def conversions_lose_no_write(db):
    stop, written = threading.Event(), []

    def write():
        for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
            written.append(db.busy.insert_one({"_id": number}).inserted_id)

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            for _ in range(10):
                goal = len(written) + 5
                until(lambda: len(written) >= goal or writer.done())
                db.command("convertToCapped", "busy", size=1 << 24)
        finally:
            stop.set()
    writer.result()
    assert [it["_id"] for it in db.busy.find()] == written


def drop_of_a_database_ends_its_stream(db):
    db.a.insert_one({})
    db.create_collection("view", viewOn="a", pipeline=[])
    stream = db.watch()
    db.b.insert_one({})
    db.client.drop_database(db)
    events = list(stream)
    assert operations(events) == ["insert", "drop", "drop", "dropDatabase", "invalidate"]
    assert operations(db.watch(resume_after=events[2]["_id"])) == ["dropDatabase", "invalidate"]


def the_guide_brings_the_orders_back(db):
    shop, orders = db.client.shop, [{"_id": n, "number": n} for n in range(100)]
    shop.orders.create_index("number", unique=True)
    shop.orders.insert_many(orders)
    prepare = iter([shop.orders.drop, lambda: (shop.orders.drop(), shop.orders.insert_one({})), shop.scratch.drop])
    shop.scratch.insert_one({})
    for block in re.findall(r"```sh\n(.*?)```", GUIDE.read_text(), re.DOTALL):
        next(prepare)()
        for line in block.splitlines():
            cli(*shlex.split(line, comments=True)[1:])
    assert list(shop.orders_before.find()) == orders and shop.orders.count_documents({}) == 1
    with fails(11000):
        shop.orders_before.insert_one({"number": 1})
    kept = [json.loads(line)["name"] for line in cli("collection", "dropped", "--json").splitlines()]
    assert not [name for name in kept if name.startswith("shop.")], kept
    assert "__dropped" not in " ".join([*db.client.list_database_names(), cli("topic", "list")])


def view_comes_back_only_where_it_was(db):
    db.pay.insert_one({})
    db.client.other.pay.insert_one({})
    db.create_collection("view", viewOn="pay", pipeline=[])
    before = {"level": "snapshot", "atClusterTime": db.command("ping")["operationTime"]}
    db.view.drop()
    with fails(246):
        db.command("find", "view", readConcern=before)
    with fails(20):
        db.command("undropCollection", "view", to="other.view")
    db.command("undropCollection", "view")
    assert db.view.count_documents({}) == 1


def export_of_an_earlier_time_reads_the_dropped_collection(db):
    db.orders.insert_one({"_id": 1})
    time = datetime.datetime.now(datetime.UTC) + datetime.timedelta(milliseconds=300)
    until(lambda: datetime.datetime.now(datetime.UTC) > time + datetime.timedelta(milliseconds=300))
    db.orders.drop()
    at = time.strftime("%FT%T.%fZ")
    assert json.loads(cli("export", db.orders.full_name, "--at", at)) == {"_id": 1}


def everything():
    for test in (
        streams_snapshots_and_retries_find_the_former_holder,
        conversions_lose_no_write,
        drop_of_a_database_ends_its_stream,
        the_guide_brings_the_orders_back,
        view_comes_back_only_where_it_was,
        export_of_an_earlier_time_reads_the_dropped_collection,
    ):
        test(NODES[0].client[test.__name__])


globals()[TEST]()
