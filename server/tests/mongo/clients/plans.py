"""Usual shapes of queries: they examine little, and return what a scan of the collection returns."""

import random
import sys

from bson import Regex
from pymongo import MongoClient

COUNT = 4000
NEWEST, JOBS = {"at": -1}, {"$or": [{"lock": None, "due": {"$lte": COUNT}}, {"lock": {"$lte": 5}}]}
INDEXES = [
    {"tenant": 1, "status": 1, "at": -1},
    {"device": -1, "at": -1, "total": 1},
    {"total": 1, "_id": 1},
    {"email": 1},
    {"tags": 1},
    {"traits.k": 1, "traits.v": 1},
    {"extra.$**": 1},
    {"due": 1, "lock": 1},
]


def order(n, rng):
    return {
        "_id": n,
        "tenant": n % 4,
        "status": rng.choice(["new", "paid", "done"]),
        "device": rng.randrange(20),
        "at": n,
        "total": n * 7919 % COUNT,
        "email": f"user{n}@example.org" if n % 1000 else n,
        "tags": ["all", n * 31 % COUNT, COUNT + n],
        "traits": [{"k": name, "v": rng.randrange(500)} for name in ["colour", "size"]],
        "extra": {f"f{n % 100}": n},
        "due": n if n % 100 == 0 else None,
        "lock": None,
    }


def find(filter, sort=None, limit=10, skip=0):
    paged = [{"$sort": sort}, {"$skip": skip}, {"$limit": limit}] if sort else []
    return [{"$match": filter}, *paged]


JOIN = {"from": "orders", "localField": "total", "foreignField": "total", "as": "same"}
# For each: the pipeline, and the most keys and documents that it may examine on one shard.
SHAPES = {
    "feed": (find({"device": {"$in": [1, 2, 3]}}, NEWEST), 15, 10),
    "feed, oldest first": (find({"device": {"$in": [1, 2, 3]}}, {"at": 1}, 300), 320, 300),
    "$or of two indexes": (find({"$or": [{"device": 5}, {"tenant": 1, "status": "new"}]}, NEWEST), 30, 30),
    "$or below a condition": (find({"tenant": 1, "$or": [{"status": "new", "at": {"$lt": 50}}, {"status": "paid", "at": 5}]}), 20, 20),
    "keyset page": (find({"$or": [{"total": {"$gt": 900}}, {"total": 900, "_id": {"$gt": 9}}]}, {"total": 1, "_id": 1}), 12, 12),
    "next job": (find(JOBS, {"due": 1}, 1), 6, 2),
    "skip": (find({}, {"total": 1}, skip=2000), 2500, 500),
    "middle field is open": (find({"tenant": 1, "at": {"$gte": 100, "$lt": 140}}), 20, 10),
    "pattern on keys": (find({"email": Regex("r123@")}), COUNT, 1),
    "$all": (find({"tags": {"$all": ["all", 31]}}), 1, 1),
    "sort by an array": (find({}, {"tags": 1}), 10, 10),
    "$elemMatch": (find({"traits": {"$elemMatch": {"k": "size", "v": 42}}}), 20, 20),
    "$type": (find({"email": {"$type": "number"}}), 4, 4),
    "wildcard, $exists": (find({"extra.f7": {"$exists": True}}), 40, 40),
    "wildcard, sort": (find({"extra.f7": {"$gt": 0}}, {"extra.f7": -1}), 10, 10),
    "$expr": (find({"$expr": {"$or": [{"$gt": ["$total", COUNT - 3]}, {"$in": ["$total", [1, 2]]}]}}), 4, 4),
    "values": ([{"$group": {"_id": "$device"}}], 30, 0),
    "latest of each": ([{"$sort": {"device": -1, "at": -1}}, {"$group": {"_id": "$device", "e": {"$first": "$email"}}}], 30, 30),
    "renamed field": ([{"$project": {"sum": "$total"}}, {"$match": {"sum": 5}}], 1, 1),
    "key of a group": ([{"$group": {"_id": "$total", "n": {"$sum": 1}}}, {"$match": {"_id": 5}}], 1, 1),
    "join, then limit": ([{"$match": {"device": 3}}, {"$lookup": JOIN}, {"$sort": NEWEST}, {"$limit": 5}], 5, 5),
}


def check_results(orders, session=None):
    for name, (stages, _, _) in SHAPES.items():
        run = lambda **options: list(orders.aggregate(stages, session=session, **options))
        found, expected = run(batchSize=3), run(hint={"$natural": 1})
        if not any("$limit" in stage for stage in stages):
            found, expected = (sorted(it, key=repr) for it in [found, expected])
        assert found == expected and found, name
    assert orders.distinct("status", {"tenant": 1}, session=session) == ["done", "new", "paid"]


def check_work(db):
    for name, (stages, keys_max, documents_max) in SHAPES.items():
        command = {"aggregate": "orders", "pipeline": stages, "cursor": {}}
        scan = db.command("explain", command, verbosity="executionStats")["plan"]["scan"]
        assert scan["keysExamined"] <= keys_max and scan["docsExamined"] <= documents_max, (name, scan)
    accesses = lambda: sum(it["accesses"]["ops"] for it in db.orders.aggregate([{"$indexStats": {}}]))
    before = accesses()
    assert db.orders.distinct("device") == list(range(20)) and accesses() == before + 1


def check_joins(db):
    join = {"from": "orders", "localField": "tags", "foreignField": "total", "as": "found"}
    stages = [{"$match": {"_id": {"$lt": 1000}}}, {"$lookup": join}, {"$project": {"tags": 1, "found.total": 1}}]
    results = list(db.orders.aggregate(stages))
    assert len(results) == 1000 and all(it["found"] == [{"total": it["tags"][1]}] for it in results)
    [subqueries] = subqueries_of(db, stages)
    assert subqueries["count"] < 30 and subqueries["docsExamined"] == 1000, subqueries

    # Few documents have a key, and one key has many.
    db.events.insert_many([{"k": n} for n in range(100)] + [{} if n % 2 else {"k": 12} for n in range(6000)])
    db.events.create_index("k")
    lookup = lambda local, output: {"$lookup": {"from": "events", "localField": local, "foreignField": "k", "as": output}}
    [early] = subqueries_of(db, [lookup("_id", "e"), {"$unwind": "$e"}, {"$limit": 10}])
    assert early["docsExamined"] < 1500, early
    [_, chained] = subqueries_of(db, [{"$match": {"_id": {"$lt": 12}}}, lookup("_id", "e"), lookup("e.k", "f")])
    assert chained["docsExamined"] == 12, chained


def subqueries_of(db, stages):
    explained = db.command("explain", {"aggregate": "orders", "pipeline": stages, "cursor": {}}, verbosity="executionStats")
    return [it["subqueries"] for it in explained["plan"]["atRouter"] if "$lookup" in it]


def check_sample(db):
    stages = [{"$sample": {"size": 4}}]
    explained = db.command("explain", {"aggregate": "orders", "pipeline": stages, "cursor": {}}, verbosity="executionStats")
    assert explained["plan"]["scan"]["docsExamined"] < 10
    # Older versions and deleted documents are in the log too, and must not count.
    for _ in range(5):
        db.orders.update_many({"_id": {"$lt": COUNT // 10}}, {"$inc": {"versions": 1}})
    db.orders.delete_many({"_id": {"$gte": COUNT - 100}})
    drawn = [it["_id"] for _ in range(250) for it in db.orders.aggregate(stages)]
    # The mean is 103 and the deviation 10. Counting all versions would give 400.
    assert len(drawn) == 1000 and 30 < sum(id < COUNT // 10 for id in drawn) < 200


client = MongoClient(sys.argv[1], directConnection=True)
client.admin.command("shardCollection", "spread.orders", key={"_id": "hashed"}, numInitialChunks=3)
for db in [client.whole, client.spread]:
    rng = random.Random(1)
    db.orders.insert_many(order(n, rng) for n in range(COUNT))
    db.command("createIndexes", "orders", indexes=[{"key": key, "name": f"i{at}"} for at, key in enumerate(INDEXES)])
    check_results(db.orders)
    check_joins(db)
    with client.start_session() as session, session.start_transaction():
        added = {"device": 2, "total": -1, "due": -1, "tags": [-1]}
        db.orders.insert_one(order(COUNT + 7, rng) | added, session=session)
        db.orders.delete_many({"at": {"$in": [COUNT - 1, COUNT - 2, 100]}}, session=session)
        check_results(db.orders, session)
        session.abort_transaction()
check_work(client.whole)
claim = lambda: client.whole.orders.find_one_and_update(JOBS, {"$set": {"lock": 9}}, sort=[("due", 1)])
assert [claim()["due"] for _ in range(3)] == [0, 100, 200]
check_sample(client.whole)
