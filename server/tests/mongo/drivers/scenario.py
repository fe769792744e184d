"""The scenario that every driver runs. It starts and ends without the database `shop`."""

from datetime import datetime

from bson import Decimal128, MaxKey, MinKey, ObjectId, Regex, Timestamp

from driver import Error

ORDERS = [
    {"_id": 1, "item": "tea", "qty": 5, "tags": ["hot", "leaf"], "lines": [{"n": 1}, {"n": 7}]},
    {"_id": 2, "item": "Toast", "qty": 2, "tags": ["hot"], "note": None},
    {"_id": 3, "item": "café", "qty": 9.5, "tags": [], "to": {"city": "Oslo"}},
    {"_id": 4, "item": "tea", "qty": 12, "tags": ["cold", "leaf"]},
    {"_id": 5, "item": "jam", "qty": 1},
]


def inserts(d):
    d.check("find", [])
    types = {"_id": ObjectId(), "at": datetime(2024, 2, 29, 1, 2, 3, 4000), "bytes": b"\0\xff",
             "price": Decimal128("1.10"), "long": 2**40, "text": "a\0🦆", "nested": [[True], {}],
             "others": [MinKey(), MaxKey(), Timestamp(1, 2), Regex("^a", "i")]}
    d.check("insertOne", types["_id"], document=types)
    d.check("findOneAndDelete", types)
    d.check("insertMany", 5, documents=ORDERS)


def queries(d):
    d.check("find", ORDERS)
    for ids, query in [
        ([1, 3], {"qty": {"$gte": 5, "$lt": 12}}),
        ([3, 5], {"$or": [{"to.city": "Oslo"}, {"item": {"$in": ["jam"]}}]}),
        ([1, 2, 4], {"item": Regex("^t", "i")}),
        ([1], {"tags": {"$all": ["leaf", "hot"], "$size": 2}}),
        ([1], {"lines": {"$elemMatch": {"n": {"$gt": 5}}}}),
        ([2], {"note": {"$exists": True, "$type": "null"}}),
        ([2, 4], {"_id": {"$not": {"$mod": [2, 1]}}}),
        ([5], {"$expr": {"$lt": ["$qty", "$_id"]}}),
        ([3], {"$jsonSchema": {"required": ["to"]}}),
    ]:
        d.check("find", [ORDERS[id - 1] for id in ids], filter=query)
    d.check("find", [{"qty": 9.5, "tags": []}, {"qty": 5, "tags": ["leaf"]}], sort={"qty": -1},
            skip=1, limit=2, projection={"_id": 0, "qty": 1, "tags": {"$slice": -1}})
    d.check("closeCursor", ORDERS[0])
    d.check("count", 2, filter={"item": "tea"})
    d.check("estimatedCount", 5)
    d.check("distinct", ["cold", "hot", "leaf"], field="tags")


def aggregates(d):
    d.check("aggregate", [{"_id": "leaf", "n": 17}, {"_id": "cold", "n": 12},
                          {"_id": "hot", "n": 7}], pipeline=[
        {"$unwind": "$tags"},
        {"$group": {"_id": "$tags", "n": {"$sum": "$qty"}}},
        {"$sort": {"n": -1}},
    ])
    d.check("aggregate", [{"twice": 24}], pipeline=[
        {"$match": {"item": "tea"}}, {"$skip": 1}, {"$limit": 1},
        {"$addFields": {"to.twice": {"$multiply": ["$qty", 2]}}}, {"$set": {"to.x": 1}},
        {"$project": {"to": 1}}, {"$replaceRoot": {"newRoot": "$to"}}, {"$unset": "x"},
    ])
    d.check("aggregate", [{"n": 3}], pipeline=[{"$sample": {"size": 3}}, {"$count": "n"}])


def updates(d):
    one, changed = {"_id": 1}, [1, 1, None]
    d.check("updateOne", [1, 0, None], filter=one, update={"$max": {"qty": 3}})
    d.check("updateMany", [2, 2, None], filter={"item": "tea"}, update={"$mul": {"qty": 2}})
    d.check("updateOne", changed, filter=one, arrayFilters=[{"big.n": {"$gt": 5}}], update={
        "$inc": {"lines.$[big].n": 1},
        "$push": {"tags": {"$each": ["green"], "$sort": 1, "$slice": 2}},
        "$rename": {"item": "name"},
    })
    d.check("updateOne", changed, filter=one, update=[{"$set": {"sum": {"$sum": "$lines.n"}}}])
    d.check("find", [{"_id": 1, "name": "tea", "qty": 10, "tags": ["green", "hot"], "sum": 9,
                      "lines": [{"n": 1}, {"n": 8}]}], filter=one)
    d.check("updateOne", [0, 0, 6], filter={"_id": 6}, update={"$set": {"qty": 0}}, upsert=True)
    d.check("replaceOne", changed, filter={"_id": 2}, document={"qty": 99})
    bump = {"$inc": {"qty": 1}}
    d.check("findOneAndUpdate", {"_id": 2, "qty": 100}, update=bump, sort={"qty": -1})
    d.check("findOneAndUpdate", None, filter={"_id": 7}, update=bump)
    d.check("findOneAndUpdate", {"_id": 7, "qty": 1}, filter={"_id": 7}, update=bump, upsert=True)
    d.check("deleteOne", 1, filter={"qty": 1})
    d.check("deleteMany", 6)


def bulk_writes(d):
    d.check("insertMany", Error(11000), documents=[{"_id": id} for id in [1, 1, 9]])
    d.check("insertMany", Error(11000), documents=[{"_id": id} for id in [2, 1, 3]], ordered=False)
    writes = dict(document={"_id": 4}, filter={"_id": 1}, update={"$inc": {"n": 1}})
    for expect in [[1, 1, 1], Error(11000)]:
        d.check("bulkWrite", expect, **writes, delete={"_id": 2})
        d.check("clientBulkWrite", expect, **writes, delete={"_id": 3}, other="audit")
    d.check("find", [{"_id": 1, "n": 2}, {"_id": 4}])
    d.check("find", [{"_id": 4}], collection="audit")


def reads_follow_writes(d):
    for n in range(10):
        d.call("replaceOne", filter={"_id": 4}, document={"n": n})
        d.check("find", [{"_id": 4, "n": n}], filter={"_id": 4})


def errors(d):
    d.check("insertOne", Error(11000), document={"_id": 1.0})
    d.check("find", Error(2), filter={"n": {"$bigger": 1}})
    d.check("updateOne", Error(14), update={"$inc": {"n": "one"}})
    d.check("updateOne", Error(40), update={"$inc": {"n": 1}, "$set": {"n": 1}})
    d.check("findOneAndUpdate", Error(66), update={"$set": {"_id": 0}})
    d.check("aggregate", Error(40324), pipeline=[{"$brew": {}}])
    d.check("command", Error(59), command={"brew": 1})
    d.check("command", Error(26), command={"listIndexes": "missing"})


def collections(d):
    d.call("create", collection="empty")
    rename = {"renameCollection": "shop.audit", "to": "shop.history"}
    d.check("command", Error(48), db="admin", command=rename | {"to": "shop.empty"})
    d.call("command", db="admin", command=rename)
    d.check("find", [{"_id": 4}], collection="history")
    d.check("find", [], collection="audit")
    d.check("listCollections", ["empty", "history", "orders"])
    d.call("drop")
    d.check("count", 0)
    assert "shop" in d.call("listDatabases")
    d.call("dropDatabase")
    assert "shop" not in d.call("listDatabases")


def run(driver):
    for part in [inserts, queries, aggregates, updates, bulk_writes, reads_follow_writes, errors,
                 collections]:
        part(driver)
