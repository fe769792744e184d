"""What an application does with pymongo. Prints a line, and waits while the server is restarted.

scenario.py SERVER CORE-0 CORE-1
"""

import sys
import uuid

from bson import Binary, Int64
from pymongo import DeleteOne, InsertOne, MongoClient, UpdateOne, WriteConcern
from pymongo.errors import BulkWriteError
from support import Raw, fails

server, *cores = sys.argv[1:]
client = MongoClient(server, compressors="zlib", maxPoolSize=1)
shop = client.shop
orders = shop.orders
RETRYABLE = {
    "findAndModify": "counters",
    "update": {"$inc": {"n": 1}},
    "upsert": True,
    "new": True,
    "lsid": {"id": Binary.from_uuid(uuid.uuid4())},
    "txnNumber": Int64(1),
}


def writes_and_reads():
    orders.insert_many({"_id": n, "city": "ab"[n % 2], "total": n} for n in range(300))
    assert [order["_id"] for order in orders.find().batch_size(70)] == list(range(300))
    assert orders.update_many({"city": "a"}, {"$inc": {"total": 1}}).modified_count == 150
    assert orders.delete_many({"_id": {"$gte": 200}}).deleted_count == 100
    assert orders.distinct("city") == ["a", "b"] and orders.estimated_document_count() == 200
    sums = orders.aggregate([{"$group": {"_id": "$city", "sum": {"$sum": "$total"}}}])
    assert [city["sum"] for city in sums] == [10000, 10000]
    assert orders.find({"_id": 7}).explain()["executionStats"]["totalDocsExamined"] == 1


def failed_statements_keep_their_positions():
    change = {"$set": {"seen": True}}
    hints = [None, "missing", "_id_"]
    for ordered, matched in [(True, 1), (False, 2)]:
        try:
            orders.bulk_write([UpdateOne({"_id": 1}, change, hint=h) for h in hints], ordered)
            raise AssertionError("the hint was ignored")
        except BulkWriteError as error:
            assert [(e["index"], e["code"]) for e in error.details["writeErrors"]] == [(1, 2)]
            assert error.details["nMatched"] == matched


def collections():
    inserts = [InsertOne({"_id": n}, namespace=f"other.c{n % 2}") for n in range(4)]
    done = client.bulk_write([*inserts, DeleteOne({"_id": 0}, namespace="other.c0")])
    assert (done.inserted_count, done.deleted_count) == (4, 1)
    with fails(48):
        client.other.c0.rename("c1")
    client.other.c0.rename("c1", dropTarget=True)
    assert client.other.list_collection_names() == ["c1"]
    assert list(client.other.c1.find()) == [{"_id": 2}]
    client.drop_database("other")
    assert client.list_database_names() == ["admin", "shop"]


def concerns():
    # One connection executes in order, so the count follows the writes that have no reply.
    for size in (1, 10_000, 1):
        shop.get_collection("log", write_concern=WriteConcern(w=0)).insert_one({"a": "x" * size})
    assert shop.log.count_documents({}) == 3
    with client.start_session(snapshot=True) as session:
        assert shop.log.count_documents({}, session=session) == 3
        with fails(100):
            shop.get_collection("log", write_concern=WriteConcern(w=2)).insert_one({})
        assert shop.log.count_documents({}, session=session) == 3
        assert len(list(shop.log.find(batch_size=2, session=session))) == 3
        cursor = shop.command("find", "log", batchSize=1, session=session)["cursor"]["id"]
        killed = shop.command("killCursors", "log", cursors=[cursor], session=session)
        assert killed["cursorsKilled"] == [cursor]
    assert shop.log.count_documents({}) == 4
    with fails(50):
        slow = {"$lt": [{"$sum": {"$range": ["$total", 100_000]}}, 0]}
        orders.find_one({"$expr": slow}, max_time_ms=5)


def largest_document():
    size = client.admin.command("hello")["maxBsonObjectSize"]
    document = {"_id": 1, "a": "x" * (size - 22)}
    with MongoClient(server) as uncompressed:
        uncompressed.shop.large.insert_one(document)
    assert shop.large.find_one() == document


def cursor_continues_on_another_core():
    client.test.pages.insert_many([{"_id": 1}, {"_id": 2}])
    cursor = Raw(cores[0]).command({"find": "pages", "batchSize": 1})["cursor"]
    more = Raw(cores[1]).command({"getMore": cursor["id"], "collection": "pages"})
    assert more["cursor"]["nextBatch"] == [{"_id": 2}]


def missing_features_are_refused():
    with fails(115):
        shop.command("create", "refused", encryptedFields={"fields": []})
    with fails(263), client.start_session() as session, session.start_transaction():
        shop.drop_collection("refused", session=session)
    with fails(59):
        client.admin.command("configureFailPoint", "failCommand", mode="off")
    assert "refused" not in shop.list_collection_names()


writes_and_reads()
failed_statements_keep_their_positions()
collections()
concerns()
largest_document()
cursor_continues_on_another_core()
missing_features_are_refused()
before, counter = list(orders.find()), Raw(server).command(RETRYABLE)["value"]
print("written", flush=True)
input()
assert list(orders.find()) == before
assert Raw(server).command(RETRYABLE)["value"] == counter == client.test.counters.find_one()
