"""The contents and the order of change events."""


def writes(t):
    t.given({"n": 0, "a": [1, 2, 3], "d": {"x": 1}, "text": "x" * 200})
    stream = t.watch()
    for name, change in {
        "$set": {"$set": {"n": 1, "d.y": 2}},
        "no change": {"$set": {"n": 1}},
        "$unset": {"$unset": {"d.x": 1}},
        "$push": {"$push": {"a": 4}},
        "$set of an element": {"$set": {"a.1": 0}},
        "$pop": {"$pop": {"a": 1}},
        "$set of a document": {"$set": {"d": {"y": 2, "z": 3}}},
        "$rename": {"$rename": {"n": "m"}},
        "pipeline": [{"$set": {"a": {"$slice": ["$a", 2]}}}],
        "large $set": {"$set": {"text": "y" * 20_000}},
    }.items():
        t.c.update_one({"_id": 0}, change)
        t.events(name, stream)
    t.c.replace_one({"_id": 0}, {"n": 2})
    t.events("replacement", stream)
    t.c.update_one({"_id": 1}, {"$set": {"n": 1}}, upsert=True)
    t.events("upsert", stream)
    t.c.insert_many({"_id": id} for id in [9, 7, 8])
    t.c.delete_one({"_id": 7})
    t.events("inserts and a delete", stream)


def images(t):
    t.db.create_collection("c", changeStreamPreAndPostImages={"enabled": True})
    t.given({"n": 0})
    both = t.watch(full_document="required", full_document_before_change="required")
    lookup = t.watch(full_document="updateLookup")
    t.c.update_one({"_id": 0}, {"$inc": {"n": 1}})
    t.events("updateLookup", lookup)
    t.c.update_one({"_id": 0}, {"$inc": {"n": 1}})
    t.c.delete_one({"_id": 0})
    t.events("updateLookup after a delete", lookup)
    t.events("before and after", both)


def resuming(t):
    t.given({})
    stream = t.watch()
    for id in [1, 2, 3]:
        t.c.insert_one({"_id": id})
    first, second, _ = t.events("all", stream)
    t.events("resumeAfter", t.watch(resume_after=first["_id"]))
    t.events("startAfter", t.watch(start_after=second["_id"]))
    t.events("startAtOperationTime", t.watch(start_at_operation_time=second["clusterTime"]))
    t.aggregate(
        "two starts", {"$changeStream": dict.fromkeys(["resumeAfter", "startAfter"], first["_id"])}
    )
    t.aggregate("$group in a stream", {"$changeStream": {}}, {"$group": {"_id": 1}})


def pipelines(t):
    t.given({})
    stream = t.watch({"$match": {"operationType": "insert"}}, {"$unset": ["ns", "fullDocument.b"]})
    t.c.insert_one({"_id": 1, "a": 1, "b": 2})
    t.c.delete_one({"_id": 0})
    t.events("$match and $unset", stream)


def transactions(t):
    t.given({"_id": 9})
    stream = t.watch()
    with t.db.client.start_session() as tx:
        with tx.start_transaction():
            t.c.insert_one({"_id": 5}, session=tx)
            tx.abort_transaction()
        t.events("aborted", stream)
        with tx.start_transaction():
            t.c.insert_many([{"_id": 2}, {"_id": 3}], session=tx)
        t.events("ascending ids", stream)
        with tx.start_transaction():
            t.c.delete_one({"_id": 9}, session=tx)
            t.c.insert_one({"_id": 1}, session=tx)
        t.events("descending ids", stream)
        with tx.start_transaction():
            t.c.insert_one({"_id": 4}, session=tx)
            t.c.update_one({"_id": 4}, {"$set": {"n": 1}}, session=tx)
        t.events("two writes of a document", stream)
        with tx.start_transaction():
            t.c.insert_one({"_id": 6}, session=tx)
            t.c.delete_one({"_id": 6}, session=tx)
        t.events("insert and delete of a document", stream)


def database(t):
    t.given({})
    t.given({}, collection="other")
    stream = t.watch(scope=t.db)
    for id, name in enumerate(["other", "c", "other"], start=1):
        t.db[name].insert_one({"_id": id})
    t.events("two collections", stream)


def ends(t):
    for name, end in {"drop": t.c.drop, "rename": lambda: t.c.rename("renamed")}.items():
        t.given({})
        stream = t.watch()
        end()
        t.events(name, stream)
