"""Change streams. Each test of cluster.rs runs one function."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pymongo
from nodes import NODES, TEST
from support import fails
from waiting import until

IMAGES = {"changeStreamPreAndPostImages": {"enabled": True}}


def take(stream, count):
    return [stream.next() for _ in range(count)]


def summary(events):
    return [(it["operationType"], it.get("ns", {}).get("coll")) for it in events]


def events_describe_their_changes(db):
    orders = db.create_collection("orders", **IMAGES)
    orders.insert_one({"_id": 0})
    both = {"full_document": "required", "full_document_before_change": "required"}
    stream, plain = orders.watch(**both), orders.watch(batch_size=1)
    orders.insert_one({"_id": 1, "n": 1, "note": "x"})
    orders.update_one({"_id": 1}, {"$inc": {"n": 1}, "$unset": {"note": 1}})
    orders.replace_one({"_id": 1}, {"text": "y" * 100_000})
    orders.delete_one({"_id": 1})
    events = take(stream, 4)
    assert [it["operationType"] for it in events] == ["insert", "update", "replace", "delete"]
    after = [it.get("fullDocument") for it in events]
    assert after[1] == {"_id": 1, "n": 2} and after[3] is None
    assert [it.get("fullDocumentBeforeChange") for it in events] == [None, *after[:3]]
    assert all(it["documentKey"] == {"_id": 1} for it in events)
    update = take(plain, 2)[1]
    assert "fullDocument" not in update and update["_id"] == events[1]["_id"]
    assert update["updateDescription"] == {
        "updatedFields": {"n": 2},
        "removedFields": ["note"],
        "truncatedArrays": [],
    }
    assert take(orders.watch(resume_after=events[0]["_id"], **both), 3) == events[1:]
    assert orders.watch(start_at_operation_time=events[2]["clusterTime"], **both).next() == events[2]

    deletes = orders.watch([{"$match": {"operationType": "delete"}}], max_await_time_ms=10)
    orders.insert_one({"_id": 2})
    before = deletes.resume_token
    assert deletes.try_next() is None and deletes.resume_token["_data"] > before["_data"]
    with fails(280):
        orders.watch([{"$unset": "_id"}], resume_after=before).next()
    with fails(280):
        db.other.watch(resume_after=before)
    with fails(20):
        orders.watch([{"$sort": {"_id": 1}}])


def renames_and_drops_are_reported_in_order(db):
    one, wide = db.a.watch(), db.watch()
    start = wide.resume_token
    db.a.insert_one({"_id": 1})
    assert summary(take(one, 1) + take(wide, 1)) == [("insert", "a")] * 2
    # Neither stream has read this insert when the collection gets its new name.
    db.a.insert_one({"_id": 2})
    db.a.rename("b")
    db.b.insert_one({"_id": 3})
    events = list(one)
    assert summary(events) == [("insert", "a"), ("rename", "a"), ("invalidate", None)]
    expected = [("insert", "a"), ("rename", "a"), ("insert", "b")]
    assert summary(take(wide, 3)) == expected
    assert summary(take(db.watch(resume_after=start), 4)[1:]) == expected
    assert summary(db.a.watch(resume_after=events[0]["_id"])) == summary(events[1:])
    with fails(260):
        db.a.watch(resume_after=events[-1]["_id"])

    # These streams first see the collection when it has already left what they cover.
    unborn, token = db.c.watch(), wide.resume_token
    db.c.insert_one({})
    db.client.admin.command("renameCollection", db.c.full_name, to="archive.c")
    for stream in (unborn, wide, db.watch(resume_after=token)):
        assert summary(take(stream, 2)) == [("insert", "c"), ("rename", "c")]

    twice = db.client.archive.c.watch()
    db.client.archive.c.rename("d")
    db.client.archive.d.rename("e")
    assert summary(twice) == [("rename", "c"), ("invalidate", None)]

    dropped = db.b.watch()
    token = dropped.resume_token
    db.b.drop()
    db.b.insert_one({"_id": 4})
    assert summary(take(wide, 2)) == [("drop", "b"), ("insert", "b")]
    for stream in (dropped, db.b.watch(resume_after=token)):
        events = list(stream)
        assert summary(events) == [("drop", "b"), ("invalidate", None)]
        assert db.b.watch(start_after=events[1]["_id"]).next()["documentKey"] == {"_id": 4}


def expanded_events_report_indexes_and_options(db):
    stream = db.watch(show_expanded_events=True)
    for operation, command in [
        ("create", {"create": "c"}),
        ("createIndexes", {"createIndexes": "c", "indexes": [{"key": {"a": 1}, "name": "a"}]}),
        ("dropIndexes", {"dropIndexes": "c", "index": "a"}),
        ("modify", {"collMod": "c", "validationLevel": "moderate"}),
    ]:
        db.command(command)
        assert summary(take(stream, 1)) == [(operation, "c")]


def transactions_report_each_write_in_order(db):
    db.users.create_index("mail", unique=True)
    db.users.insert_one({"_id": 9, "mail": "a"})
    db.create_collection("outbox")
    stream, large = db.watch(), "x" * 300_000

    def write(tx):
        db.users.delete_one({"_id": 9}, session=tx)
        db.outbox.insert_one({"_id": 5}, session=tx)
        db.users.insert_one({"_id": 1, "mail": "a"}, session=tx)
        db.outbox.delete_one({"_id": 5}, session=tx)
        db.users.update_one({"_id": 1}, {"$set": {"n": 1}}, session=tx)
        db.users.update_one({"_id": 1}, {"$set": {"a.b": large}}, session=tx)

    with db.client.start_session() as tx:
        tx.with_transaction(write)
    events = take(stream, 6)
    assert [it["documentKey"]["_id"] for it in events] == [9, 5, 1, 5, 1, 1]
    updates = [it["updateDescription"]["updatedFields"] for it in events[4:]]
    assert updates == [{"n": 1}, {"a": {"b": large}}]
    for at in range(5):
        assert db.watch(resume_after=events[at]["_id"]).next() == events[at + 1]
    assert db.users.estimated_document_count() == 1 and db.outbox.estimated_document_count() == 0


def token_of_a_quiet_stream_advances(db):
    db.create_collection("quiet")
    streams = [it.watch(max_await_time_ms=50) for it in (db.quiet, db.missing, db)]
    later = db.client.elsewhere.command("insert", "c", documents=[{}])["operationTime"]
    wanted = f"82{later.time:08X}{later.inc:08X}"
    for stream in streams:
        until(lambda: stream.try_next() is None and stream.resume_token["_data"] > wanted)


def events():
    for test in (
        events_describe_their_changes,
        renames_and_drops_are_reported_in_order,
        expanded_events_report_indexes_and_options,
        transactions_report_each_write_in_order,
        token_of_a_quiet_stream_advances,
    ):
        test(NODES[0].client[test.__name__])


def failover():
    """One writer counts across five shards and a plain collection while each node is killed."""
    client = pymongo.MongoClient([node.address for node in NODES])
    db, stop = client.test, threading.Event()
    client.admin.command("shardCollection", "test.spread", key={"_id": "hashed"}, numInitialChunks=5)
    db.create_collection("plain")
    db.create_collection("quiet")
    streams = {"both": db.watch(), "spread": db.spread.watch()}

    def write():
        count = 0
        while not stop.is_set():
            # Without a timeout the driver retries once, and a slow write can meet two kills.
            with pymongo.timeout(60):
                (db.spread if count % 4 else db.plain).insert_one({"_id": count})
            count += 1

    seen = {name: [] for name in streams}
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            for node in NODES:
                for action in ("kill", "start"):
                    node.request(action)
                    for name, stream in streams.items():
                        seen[name] += [it["documentKey"]["_id"] for it in take(stream, 150)]
        finally:
            stop.set()
    writer.result()
    assert seen["both"] == list(range(900)), seen["both"]
    assert seen["spread"] == [key for key in range(1200) if key % 4], seen["spread"]


globals()[TEST]()
