"""Inserts, updates, upserts and deletes, with their errors."""

from bson import Decimal128, Int64, Regex, Timestamp

DOCUMENT = {
    "n": 5,
    "s": "x",
    "z": None,
    "d": {"x": 1},
    "a": [3, 1, 2, 1],
    "o": [{"k": 1}, {"k": 2}],
}


def inserts(t):
    t.insert("_id moves to the front", {"a": 1, "_id": 1})
    t.insert("ordered stops at a duplicate", {"_id": 2}, {"_id": 1}, {"_id": 3})
    t.insert("unordered continues", {"_id": 2}, {"_id": 4}, {"_id": 4}, ordered=False)
    t.insert(
        "equal numbers", {"_id": 1.0}, {"_id": Int64(2)}, {"_id": Decimal128("4")}, ordered=False
    )
    t.given()
    t.insert("array as _id", {"_id": [1]})
    t.insert("pattern as _id", {"_id": Regex("a")})
    t.insert("operator in _id", {"_id": {"$a": 1}})
    t.insert("dots and dollars in names", {"_id": 1, "a.b": 1, "$c": 2, "": 3})
    t.insert(
        "documents as _id", {"_id": {"a": 1, "b": 2}}, {"_id": {"b": 2, "a": 1}}, {"_id": None}
    )
    t.insert("no documents")
    t.insert("unknown option", {"_id": 9}, unknown=1)


def write_errors(t):
    command = {"insert": "c", "documents": [{"_id": 1}, {"_id": 1}]}
    t.record("fields", command, sorted(t.db.command(command)["writeErrors"][0]))


def operators(t):
    for name, change in {
        "$set of new fields": {"$set": {"y": 1, "b": 2, "d.w.v": 3}},
        "$set of the same value": {"$set": {"n": 5}},
        "$set of an equal number": {"$set": {"n": 5.0}},
        "$set beyond an array": {"$set": {"a.6": 1}},
        "$set below a number": {"$set": {"n.x": 1}},
        "$set of a name in an array": {"$set": {"a.x": 1}},
        "$set of _id": {"$set": {"_id": 7}},
        "$set of an empty name": {"$set": {"d..x": 1}},
        "$set of nothing": {"$set": {}},
        "$unset": {"$unset": {"s": 1, "a.1": 1, "missing.x": 1}},
        "$inc": {"$inc": {"n": Int64(1), "d.x": 0.5, "new": Decimal128("1.10")}},
        "$inc beyond 32 bits": {"$inc": {"n": 2**31 - 1}},
        "$inc beyond 64 bits": {"$inc": {"n": 2**63 - 1}},
        "$inc of null": {"$inc": {"z": 1}},
        "$inc by a string": {"$inc": {"n": "1"}},
        "$mul": {"$mul": {"n": 1.5, "new": Int64(3)}},
        "$min and $max across types": {"$min": {"s": 1, "z": 1}, "$max": {"n": "a", "new": 1}},
        "$bit": {"$bit": {"n": {"and": 4, "or": Int64(2)}}},
        "$bit with a double": {"$bit": {"n": {"or": 1.0}}},
        "$rename": {"$rename": {"n": "d.n", "s": "z", "missing": "m"}},
        "$rename within an array": {"$rename": {"o.0.k": "k"}},
        "$rename to itself": {"$rename": {"n": "n"}},
        "$push": {"$push": {"a": [1], "new": 1}},
        "$push with modifiers": {"$push": {"a": {"$each": [9, 0], "$sort": -1, "$slice": 4}}},
        "$push at a position": {"$push": {"a": {"$each": [9], "$position": -1}}},
        "$push to a string": {"$push": {"s": 1}},
        "$addToSet": {"$addToSet": {"a": {"$each": [1.0, 7, 7]}, "o": {"k": 1}}},
        "$pop": {"$pop": {"a": -1, "o": 1}},
        "$pop of two": {"$pop": {"a": 2}},
        "$pull": {"$pull": {"a": {"$lt": 3}, "o": {"k": 2}}},
        "$pullAll": {"$pullAll": {"a": [1, 3.0]}},
        "$[]": {"$inc": {"a.$[]": 1, "o.$[].k": 1}},
        "$ without a match": {"$set": {"a.$": 0}},
        "$currentDate of an unknown type": {"$currentDate": {"t": {"$type": "time"}}},
        "conflicting paths": {"$set": {"d": 1}, "$inc": {"d.x": 1}},
        "unknown operator": {"$unknown": {"n": 1}},
        "replacement": {"b": 1, "a": Timestamp(1, 1)},
        "replacement of _id": {"_id": 7},
        "pipeline": [{"$set": {"n": {"$add": ["$n", "$d.x"]}}}, {"$unset": ["a", "o"]}],
        "pipeline with $match": [{"$match": {}}],
    }.items():
        t.given(DOCUMENT)
        t.update(name, {}, change)


def positions(t):
    t.given(DOCUMENT)
    t.update("$", {"a": 1}, {"$set": {"a.$": 0}})
    t.update("$ with $elemMatch", {"o": {"$elemMatch": {"k": 2}}}, {"$set": {"o.$.v": 1}})
    t.update("array filter", {}, {"$inc": {"a.$[i]": 10}}, arrayFilters=[{"i": {"$gte": 2}}])
    t.update("unused array filter", {}, {"$set": {"n": 1}}, arrayFilters=[{"i": 1}])
    t.update("missing array filter", {}, {"$set": {"a.$[i]": 1}})


def many(t):
    t.given({"n": 1}, {"n": 2}, {"n": "x"}, {"n": 4})
    t.update("matched and modified", {}, {"$max": {"n": 2}}, multi=True)
    t.update("replacement", {}, {"n": 1}, multi=True)
    t.update("error at the third document", {}, {"$inc": {"n": 1}}, multi=True)
    t.find("documents after the error", {})
    t.write("delete one", {"delete": "c", "deletes": [{"q": {"n": 4}, "limit": 1}]})
    t.write("delete two", {"delete": "c", "deletes": [{"q": {}, "limit": 2}]})
    t.write("delete all", {"delete": "c", "deletes": [{"q": {}, "limit": 0}]})


def upserts(t):
    for name, (filter, change) in {
        "equalities": ({"_id": 1, "a.b": 2, "c": {"$gt": 1}}, {"$inc": {"n": 1}}),
        "order of fields": ({"z": 1, "_id": 1}, {"$set": {"y": 1, "a": 1}}),
        "$and and $in": ({"$and": [{"_id": 1}, {"a": {"$in": [2]}}]}, {"$set": {"n": 1}}),
        "$setOnInsert": ({"a": 1}, {"$setOnInsert": {"_id": 1, "b": 2}}),
        "replacement": ({"_id": 1, "a": 1}, {"b": 2}),
        "pipeline": ({"_id": 1, "a": 1}, [{"$set": {"b": "$a"}}]),
        "another _id": ({"_id": 1}, {"$set": {"_id": 2}}),
        "a path twice": ({"_id": 1, "a": 1, "a.b": 2}, {"$set": {"n": 1}}),
        "existing _id": ({"_id": 0, "a": 1}, {"$set": {"n": 1}}),
        "existing document": ({"_id": 0}, {"$setOnInsert": {"n": 1}}),
    }.items():
        t.given({})
        t.update(name, filter, change, upsert=True)


def find_and_modify(t):
    t.given({"n": 1}, {"n": 3}, {"n": 2})
    increment = {"update": {"$inc": {"n": 10}}}
    for name, options in {
        "old document": increment | {"sort": {"n": -1}},
        "new document": increment | {"sort": {"n": 1}, "new": True, "fields": {"_id": 0}},
        "no match": increment | {"query": {"n": 0}},
        "upsert": increment | {"query": {"_id": 8}, "upsert": True},
        "upsert and new": increment | {"query": {"_id": 9}, "upsert": True, "new": True},
        "remove": {"remove": True, "sort": {"_id": -1}},
        "remove and update": increment | {"remove": True},
        "failing update": {"query": {"_id": 0}, "update": {"$push": {"n": 1}}},
    }.items():
        t.write(name, {"findAndModify": "c"} | options)
