"""Filters, sorts, projections and collations over values of mixed types."""

from datetime import datetime

import query_generator as generate
from bson import Decimal128, Int64, MaxKey, MinKey, ObjectId, Regex, Timestamp

SEEDS, QUERIES_PER_SEED, WRITES_PER_SEED = [1, 2, 3], 300, 30
VALUES = [
    *[MaxKey(), Regex("a"), Timestamp(1, 1), datetime(2020, 1, 1), True, ObjectId(b"0" * 12), b"a"],
    *[[], [1, "b"], [[1]], [None], {}, {"x": 1}, [{"x": 2}, {}], "a", "B", "10", "9", "é", None],
    *[1, 1.5, Int64(2**53 + 1), float(2**53), Decimal128("1.0"), float("nan"), -0.0, MinKey()],
]


def mixed_types(t):
    t.given({}, *({"v": value} for value in VALUES))
    for direction in [1, -1]:
        t.find(f"sort {direction}", {}, sort={"v": direction, "_id": 1})
    for operator in ["$eq", "$ne", "$lt", "$gte"]:
        for value in VALUES:
            t.find(f"{operator} {value!r}", {"v": {operator: value}}, projection={"_id": 1})
    t.find("null in a path", {"v.x": None})
    t.find("$jsonSchema", {"$jsonSchema": {"properties": {"v": {"type": "string"}}}})
    t.find("$bitsAnySet", {"v": {"$bitsAnySet": 1}})
    t.command("count", {"count": "c", "query": {"v": {"$type": "number"}}, "skip": 1})
    t.command("distinct", {"distinct": "c", "key": "v.x"}, unordered=True)


def collations(t):
    t.given(*({"s": s} for s in ["a", "A", "á", "ä", "b", "z", "10", "9", "a b", "ab", "ß", "ss"]))
    for name, collation in {
        "default": {"locale": "en"},
        "base letters": {"locale": "en", "strength": 1},
        "case level": {"locale": "en", "strength": 1, "caseLevel": True},
        "upper first": {"locale": "en", "caseFirst": "upper"},
        "numeric": {"locale": "en", "numericOrdering": True},
        "shifted": {"locale": "en", "alternate": "shifted"},
        "Swedish": {"locale": "sv"},
        "unknown locale": {"locale": "xx"},
    }.items():
        t.find(name, {"s": {"$ne": "a"}}, sort={"s": 1, "_id": 1}, collation=collation)


def projections(t):
    t.given({"b": 1, "a": [1, 2, 3], "o": [{"k": 1, "v": 1}, 7, {"k": 2}], "d": {"x": 1, "y": 2}})
    for name, projection in {
        "inclusion": {"d.y": 1, "o.v": 1, "b": True},
        "exclusion": {"_id": 0, "o.k": 0},
        "inclusion and exclusion": {"a": 1, "b": 0},
        "path collision": {"d": 1, "d.x": 1},
        "$slice": {"a": {"$slice": [-2, 1]}},
        "$elemMatch": {"o": {"$elemMatch": {"k": 2}}, "d": 1},
        "positional": {"a.$": 1},
        "expression": {"sum": {"$sum": "$a"}, "b": 1, "text": "x"},
    }.items():
        t.find(name, {"a": 2}, projection=projection)


def errors(t):
    t.given({"a": [1], "b": [2]})
    t.find("unknown operator", {"a": {"$unknown": 1}})
    t.find("empty $or", {"$or": []})
    t.find("$in without an array", {"a": {"$in": 1}})
    t.find("$mod by zero", {"a": {"$mod": [0, 1]}})
    t.find("invalid pattern", {"a": {"$regex": "("}})
    t.find("negative skip", {}, skip=-1)
    t.find("invalid direction", {}, sort={"a": 2})
    t.find("sort by two arrays", {}, sort={"a": 1, "b": 1})
    t.find("$where", {"$where": "true"})


def natural_order(t):
    t.given({"_id": 2}, {"_id": 1})
    t.find("no sort", {}, sort={})


def generated(t):
    for seed in SEEDS:
        generate.rng.seed(seed)
        t.given(*(generate.document(id) for id in range(generate.DOCUMENTS)))
        for number in range(QUERIES_PER_SEED):
            query = generate.query()
            each = generate.comparable if query.has_groups else None
            name = f"seed {seed}, query {number}"
            t.command(name, query.on("c"), unordered=not query.is_ordered, each=each)
        for number in range(WRITES_PER_SEED):
            method, arguments = generate.write()
            result = generate.outcome(getattr(t.c, method)(**arguments))
            stored = list(t.c.find(sort=[("_id", 1)]))
            t.record(f"seed {seed}, write {number}", [method, arguments], [result, stored])
