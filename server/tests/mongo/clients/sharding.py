"""Sharded collections: the same results on 1 and on 16 shards, and writes that take effect once.

Arguments: the addresses of one or more routers.
"""

import random
import sys
import threading
import uuid

import bson
import pymongo
from bson import Binary, Decimal128, Int64
from pymongo import DeleteMany, DeleteOne, IndexModel, InsertOne, ReplaceOne, UpdateMany, UpdateOne
from pymongo.errors import BulkWriteError

from support import Raw, fails

ROUTERS = sys.argv[1:]
client = pymongo.MongoClient(ROUTERS[0])
db = client[f"sharding{uuid.uuid4().hex[:8]}"]
rng = random.Random(31)


def shard(name, key, shards=16):
    client.admin.command("shardCollection", f"{db.name}.{name}", key=key, numInitialChunks=shards)
    return db[name]


def document(id):
    key = rng.choice([rng.randrange(40), float(rng.randrange(40)), f"k{id % 9}", None])
    value = rng.choice([rng.randrange(20), rng.random() * 1e6, Int64(id), "text", [3, id], None])
    return {"_id": id, "k": key, "g": rng.randrange(6), "v": value, "s": rng.choice("aAbBc")}


def some_filter():
    return rng.choice([
        {},
        {"k": rng.randrange(40)},
        {"k": {"$in": [Decimal128("7"), "k1", None, rng.randrange(40)]}},
        {"$or": [{"k": rng.randrange(40)}, {"g": 1}]},
        {"k": {"$gt": rng.randrange(40)}, "s": "a"},
        {"_id": {"$gte": rng.randrange(300)}},
        {"_id": {"$in": rng.sample(range(300), 5)}},
        {"v": {"$lt": 10}},
        {"$expr": {"$gt": ["$v", "$g"]}},
    ])  # fmt: skip


def some_sort():
    return rng.choice([{"_id": -1}, {"v": 1}, {"s": -1, "g": 1}, {"g": -1, "v": -1}]) | {"_id": -1}


def some_pipeline():
    sums = {"n": {"$count": {}}, "sum": {"$sum": "$v"}, "avg": {"$avg": "$v"}, "max": {"$max": "$_id"}}
    join = {"from": "by_key", "localField": "_id", "foreignField": "k", "as": "n"}
    join["pipeline"] = [{"$count": "n"}]
    by_id = {"$sort": {"_id": 1}}
    return [{"$match": some_filter()}] + rng.choice([
        [{"$group": {"_id": "$g", **sums}}, by_id],
        [{"$unwind": "$v"}, {"$group": {"_id": {"g": "$g"}, "all": {"$addToSet": "$_id"}}}, by_id],
        [{"$sort": some_sort()}, {"$group": {"_id": "$g", "first": {"$first": "$_id"}}}, by_id],
        [{"$sort": some_sort()}, {"$skip": rng.randrange(4)}, {"$limit": rng.randrange(1, 30)}],
        [{"$sortByCount": "$g"}, by_id],
        [{"$count": "n"}],
        [{"$group": {"_id": "$g"}}, {"$lookup": join}, by_id],
    ])  # fmt: skip


def some_read():
    query, sort, pipeline = some_filter(), list(some_sort().items()), some_pipeline()
    skip, limit, batch = rng.randrange(3), rng.choice([0, 1, 20]), rng.choice([0, 40])
    collation = rng.choice([None, None, {"locale": "en", "strength": 1}])
    return rng.choice([
        lambda c: list(c.find(query, None, skip, limit, sort=sort, batch_size=batch, collation=collation)),
        lambda c: sorted(found["_id"] for found in c.find(query, batch_size=batch)),
        lambda c: list(c.aggregate(pipeline, collation=collation)),
        lambda c: list(c.aggregate(pipeline)),
        lambda c: (db.command("count", c.name, query=query, skip=skip)["n"], c.distinct("g", query)),
    ])  # fmt: skip


def some_write(id):
    query, sort, new = some_filter(), list(some_sort().items()), document(id)
    change = {"$inc": {"g": 1}}
    batch = [
        InsertOne(new),
        UpdateOne({"_id": id}, change),
        UpdateMany(query, {"$set": {"s": rng.choice("aAbBc")}}),
        ReplaceOne({"_id": -id, "k": id}, {"k": id, "g": 0}, upsert=True),
        DeleteOne({"_id": rng.randrange(300)}),
        DeleteMany({"v": rng.randrange(20), "g": 2}),
    ]
    return rng.choice([
        lambda c: c.find_one_and_update(query, change, sort=sort),
        lambda c: c.find_one_and_delete(query, sort=sort),
        lambda c: c.bulk_write(batch, ordered=id % 2 == 0).bulk_api_result,
    ])  # fmt: skip


def results_do_not_depend_on_the_shards():
    collections = [db.one, shard("by_key", {"k": "hashed"}), shard("by_id", {"_id": "hashed"})]
    documents = [document(id) for id in range(300)]
    for collection in collections:
        collection.insert_many(documents, ordered=False)
    for step in range(120):
        if step == 60:
            for collection in collections[1:]:
                collection.create_indexes([IndexModel(keys) for keys in ["v", [("s", -1), ("g", 1)]]])
        operation = some_write(1000 + step) if step % 6 == 5 else some_read()
        expected, *others = [operation(collection) for collection in collections]
        assert others == [expected] * 2, (step, expected, others)
    counts = {collection.estimated_document_count() for collection in collections}
    assert counts == {db.one.count_documents({})}
    assert [db.command("collStats", c.name)["sharded"] for c in collections] == [False, True, True]


def equal_ids_are_sorted_by_further_fields():
    twins = shard("twins", {"k": "hashed"})
    for k in range(12):
        # Fails for the keys that share a shard.
        twins.database.command("insert", twins.name, documents=[{"_id": 1, "k": k}])
    keys = [found["k"] for found in twins.find(sort=[("_id", 1), ("k", -1)])]
    assert len(keys) > 3 and keys == sorted(keys, reverse=True), keys


def the_shard_key_is_checked():
    c = shard("checked", {"a.b": "hashed", "c": 1}, 4)
    c.insert_one({"_id": 1, "a": {"b": 1}, "c": 1})
    c.update_one({"_id": 1}, {"$set": {"a.b": 1.0}})
    for change in [{"$inc": {"a.b": 1}}, {"$unset": {"c": 1}}]:
        with fails(66):
            c.update_one({"_id": 1}, change)
    with fails(66):
        c.replace_one({"a.b": 2, "c": 2}, {"a": {"b": 3}, "c": 2}, upsert=True)
    with fails(61):
        c.update_one({"a.b": 2}, {"$set": {"x": 1}}, upsert=True)
    for ordered, inserted in [(True, 2), (False, 4)]:
        try:
            c.insert_many([{"a": [] if n == 2 else {"b": n}} for n in range(5)], ordered=ordered)
        except BulkWriteError as error:
            errors = [(e["index"], e["code"]) for e in error.details["writeErrors"]]
            assert (errors, error.details["nInserted"]) == ([(2, 61)], inserted)
    assert c.count_documents({}) == 7
    shard("checked", {"a.b": "hashed", "c": 1}, 4)
    with fails(23):
        shard("checked", {"c": "hashed"})
    with fails(2):
        shard("ranged", {"k": -1})


def an_empty_collection_keeps_its_indexes():
    c = db.indexed
    c.create_index([("k", 1), ("n", 1)], unique=True)
    with fails(67):
        shard(c.name, {"n": "hashed"}, 2)
    shard(c.name, {"k": "hashed"}, 2)
    assert sorted(c.index_information()) == ["_id_", "k_1_n_1", "k_hashed"]
    c.insert_many([{"k": k} for k in range(6)])
    for k in range(6):
        with fails(11000):
            c.insert_one({"k": k})
    assert client.config.collections.find_one(c.full_name)["key"] == {"k": "hashed"}


def retries_take_effect_once():
    c, session = shard("retried", {"_id": "hashed"}), {"id": Binary(uuid.uuid4().bytes, 4)}

    def attempt(router, number, command):
        body = command | {"lsid": session, "txnNumber": Int64(number), "$db": db.name}
        reply = Raw(ROUTERS[router]).command(bson.encode(body))
        assert reply["ok"] and "writeErrors" not in reply, reply
        return reply.get("n", reply.get("value"))

    for number, ordered in enumerate([True, False]):
        insert = {"insert": c.name, "documents": [{"n": n} for n in range(20)], "ordered": ordered}
        assert [attempt(router, number, insert) for router in (0, -1)] == [20, 20]
    delete = {"delete": c.name, "deletes": [{"q": {"n": {"$lt": 9}}, "limit": 1}] * 3}
    assert [attempt(router, 2, delete) for router in (0, -1)] == [3, 3]
    take = {"findAndModify": c.name, "sort": {"n": -1}, "remove": True}
    first = attempt(0, 3, take)
    c.insert_many([{"n": 100 + n} for n in range(5)])
    assert (first["n"], attempt(-1, 3, take)) == (19, first)
    assert c.count_documents({}) == 40 - 3 - 1 + 5


def concurrently(*jobs):
    failures = []

    def run(job):
        try:
            job()
        except BaseException as failure:
            failures.append(failure)

    threads = [threading.Thread(target=run, args=[job]) for job in jobs]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]
    assert not failures, failures


def workers_take_each_job_once_and_in_order():
    c, taken = shard("jobs", {"_id": "hashed"}, 4), [[], [], []]
    c.insert_many([{"n": n} for n in range(30)], ordered=False)

    def work(mine):
        while job := c.find_one_and_delete({}, sort=[("n", 1)]):
            mine.append(job["n"])

    concurrently(*[lambda mine=mine: work(mine) for mine in taken])
    assert sorted(sum(taken, [])) == list(range(30))
    assert all(mine == sorted(mine) for mine in taken), taken


def no_write_is_lost_while_a_collection_is_sharded():
    other = pymongo.MongoClient(ROUTERS[-1])[db.name]
    for delay in (0, 2, 8, 32):
        c = db.create_collection(f"raced{delay}")

        def make_shards():
            try:
                shard(c.name, {"k": "hashed"}, 2)
            except pymongo.errors.OperationFailure as error:
                assert error.code == 115, error

        def insert():
            for _ in range(delay):
                assert other[c.name].find_one() is None
            other[c.name].insert_many([{"k": k} for k in range(4)])

        concurrently(make_shards, insert)
        assert all(c.count_documents({"k": k}) == 1 for k in range(4))


def snapshots_outputs_and_renames_cover_all_shards():
    c, before = db.by_key, list(db.one.find().sort("_id"))
    with client.start_session(snapshot=True) as session:
        cursor = c.find(session=session, batch_size=2).sort("_id")
        first = next(cursor)
        c.update_many({}, {"$set": {"late": True}})
        assert [first, *cursor] == before
        assert c.count_documents({"late": True}, session=session) == 0
    out = shard("out", {"k": "hashed"}, 3)
    db.one.aggregate([{"$out": "out"}])
    c.aggregate([{"$merge": "out"}])
    out.rename("renamed")
    assert db.command("collStats", "renamed")["sharded"]
    assert list(db.renamed.find().sort("_id")) == [d | {"late": True} for d in before]
    db.renamed.drop()
    assert db.renamed.find_one() is None


client.admin.command("enableSharding", db.name)
assert client.admin.command("listShards")["shards"]
results_do_not_depend_on_the_shards()
equal_ids_are_sorted_by_further_fields()
the_shard_key_is_checked()
an_empty_collection_keeps_its_indexes()
retries_take_effect_once()
workers_take_each_job_once_and_in_order()
no_write_is_lost_while_a_collection_is_sharded()
snapshots_outputs_and_renames_cover_all_shards()
client.drop_database(db.name)
