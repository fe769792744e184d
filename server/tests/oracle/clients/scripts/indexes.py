"""Definitions of indexes, unique keys, and the results of queries that use an index."""

from bson import Int64
from recorder import envelope

CASELESS = {"locale": "en", "strength": 2}


def _command(key, **options):
    return {"createIndexes": "c", "indexes": [{"key": key, "name": "i"} | options]}


def _create(t, case, key, **options):
    # The case `replies/createIndexes` compares this field.
    t.command(case, _command(key, **options), ignore=["commitQuorum"])


def _list(t, case):
    t.command(case, {"listIndexes": "c"}, unordered=True, each=envelope)


def _reset(t, key, **options):
    t.c.drop()
    t.db.command(_command(key, **options))


def replies(t):
    t.command("createIndexes", _command({"a": 1}))


def definitions(t):
    _list(t, "list without a collection")
    _create(t, "first", {"a": 1})
    _create(t, "again", {"a": 1})
    _create(t, "same name", {"b": 1})
    _create(t, "same key", {"a": 1}, name="other")
    _create(t, "other options", {"a": 1}, unique=True)
    _create(t, "empty key", {}, name="empty")
    _create(t, "zero as direction", {"b": 0}, name="zero")
    _create(t, "unknown type", {"b": "tree"}, name="tree")
    _create(t, "unique and hashed", {"b": "hashed"}, name="hashed", unique=True)
    _create(t, "sparse and partial", {"b": 1}, name="both", sparse=True, partialFilterExpression={})
    _create(t, "partial with $ne", {"b": 1}, name="ne", partialFilterExpression={"b": {"$ne": 1}})
    _create(t, "expiry of two fields", {"b": 1, "c": 1}, name="ttl2", expireAfterSeconds=1)
    _create(t, "expiry", {"at": 1}, name="ttl", expireAfterSeconds=3600)
    _create(t, "collation", {"s": -1}, name="caseless", collation=CASELESS)
    _create(t, "wildcard", {"$**": 1}, name="wildcard", wildcardProjection={"a": 0})
    _create(t, "text", {"s": "text"}, name="text")
    t.command("hide", {"collMod": "c", "index": {"name": "i", "hidden": True}})
    _list(t, "list")
    for index in ["_id_", "missing", {"at": 1}, "*"]:
        t.command(f"drop {index}", {"dropIndexes": "c", "index": index})
    _list(t, "list after the drops")
    _create(t, "geospatial", {"place": "2dsphere"})


def unique_keys(t):
    for name, (key, options, documents) in {
        "equal numbers": ({"a": 1}, {}, [{"a": 1}, {"a": 1.0}, {"a": Int64(1)}, {"a": "1"}]),
        "null and missing": ({"a": 1}, {}, [{"a": None}, {}, {"a": [None]}]),
        "arrays": ({"a": 1}, {}, [{"a": [1, 1, 2]}, {"a": [3, 2]}, {"a": [[1]]}]),
        "compound": ({"a": 1, "b": -1}, {}, [{"a": 1, "b": 1}, {"a": 1}, {"a": [1], "b": 1}]),
        "two arrays": ({"a": 1, "b": 1}, {}, [{"a": [1], "b": [2]}]),
        "sparse": ({"a": 1}, {"sparse": True}, [{}, {}, {"a": None}, {"a": None}]),
        "partial": ({"a": 1}, {"partialFilterExpression": {"b": 1}}, [{"b": 1}, {}, {"b": 1}]),
        "collation": ({"a": 1}, {"collation": CASELESS}, [{"a": "a"}, {"a": "A"}, {"a": "á"}]),
    }.items():
        _reset(t, key, unique=True, **options)
        t.insert(name, *({"_id": at} | it for at, it in enumerate(documents)), ordered=False)
    t.find("documents under the collation", {})


def unique_updates(t):
    t.given({"a": 1}, {"a": 1})
    _create(t, "build over duplicates", {"a": 1}, unique=True)
    _list(t, "list after the failed build")
    t.given({"a": 1}, {"a": 2})
    _create(t, "build", {"a": 1}, unique=True)
    t.update("to a taken key", {"_id": 0}, {"$set": {"a": 2}})
    t.update("upsert of a taken key", {"_id": 5}, {"$set": {"a": 2}}, upsert=True)
    t.update("to a free key", {"_id": 1}, {"$set": {"a": 3}})
    t.insert("of the released key", {"_id": 2, "a": 2})


def reads(t):
    _reset(t, {"a": 1}, sparse=True)
    t.given({"a": 2}, {}, {"a": [1, 9]}, {"a": None}, {"a": 1.0})
    t.find("hint of a sparse index", {}, hint="i")
    t.find("hint of a missing index", {}, hint="missing")
    t.find("range over an array", {"a": {"$gt": 2, "$lt": 8}}, hint="i")
    t.find("min and max", {}, hint="i", min={"a": 2}, max={"a": 5})
    t.find("$text without an index", {"$text": {"$search": "mill"}})
    _reset(t, {"s": "text"})
    t.given({"s": "The mills grind"}, {"s": "a mill pond"}, {"s": "ponds"})
    t.find("$text", {"$text": {"$search": "mill -pond"}})
