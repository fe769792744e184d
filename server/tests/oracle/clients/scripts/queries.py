"""Filters, sorts, projections and collations over values of mixed types."""

from datetime import datetime
from functools import partial

import query_generator as generate
from bson import Decimal128, Int64, MaxKey, MinKey, ObjectId, Regex, Timestamp

SEEDS, QUERIES_PER_SEED, WRITES_PER_SEED = [1, 2, 3], 300, 30
DELETED_MAX, FILTER_ATTEMPTS_MAX = 5, 200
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
    texts = ["a", "A", "á", "ä", "b", "B", "z", "10", "9", "a b", "a c", "ab", "ß", "ss"]
    t.given(*({"s": s} for s in texts))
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


def cursors(t):
    t.given({}, {}, {})
    command = {"find": "c", "limit": 2, "batchSize": 2}
    cursor = t.db.command(command)["cursor"]
    t.record("limit equal to batchSize", command, [len(cursor["firstBatch"]), bool(cursor["id"])])


def groups(t):
    t.given({"v": MinKey()}, {"v": MaxKey()})
    group, by_id = {"$group": {"_id": None, "all": {"$push": "$v"}}}, {"$sort": {"_id": 1}}
    # MongoDB wraps the values only with the second sort.
    t.aggregate("MinKey and MaxKey", by_id, group, by_id)


def _unwrap(value):
    """Removes the documents in which MongoDB's groups wrap MinKey and MaxKey (see `groups`)."""
    match value:
        case {"": MinKey() | MaxKey() as key} if len(value) == 1:
            return key
        case dict():
            return {name: _unwrap(inner) for name, inner in value.items()}
        case list():
            return [_unwrap(inner) for inner in value]
    return value


def _representative(value, ignores_case):
    """Returns one representation for the values that compare as equal, such as 1 and 1.0."""
    match value:
        case dict():
            return {name: _representative(inner, ignores_case) for name, inner in value.items()}
        case list():
            return [_representative(inner, ignores_case) for inner in value]
        case str() if not ignores_case:
            return value
    return generate.comparable(value)


def _comparable(t, query, result):
    """Converts the fields in which a group may return any of several equal values.

    Counts, sums and averages keep their types.
    """
    result = result if t.is_millpond else _unwrap(result)
    chosen = {"_id", "min", "max"} & set(result) if query.has_groups else []
    return result | {it: _representative(result[it], "collation" in query.options) for it in chosen}


def _matching_filter(t, method):
    """Returns a random filter that matches several documents. A delete leaves most of them."""
    matches_max = DELETED_MAX if method == "delete_many" else generate.DOCUMENTS
    for _ in range(FILTER_ATTEMPTS_MAX):
        filter = generate.condition()
        if 2 <= t.c.count_documents(filter) <= matches_max:
            return filter
    raise AssertionError(f"no random filter matches 2 to {matches_max} documents")


def generated(t):
    # Indexes change MongoDB's own answers: a covered projection returns null for a missing field.
    if t.is_millpond:
        t.db.command("createIndexes", "c", indexes=generate.INDEXES)
    for seed in SEEDS:
        generate.rng.seed(seed)
        t.given(*(generate.document(id) for id in range(generate.DOCUMENTS)))
        for number in range(QUERIES_PER_SEED):
            query = generate.query()
            name, each = f"seed {seed}, query {number}", partial(_comparable, t, query)
            t.command(name, query.on("c"), unordered=not query.is_ordered, each=each)
        for number in range(WRITES_PER_SEED):
            method, arguments = generate.write()
            if method in ["update_many", "delete_many"]:
                # The generator's own filters are so narrow that most match nothing.
                arguments["filter"] = _matching_filter(t, method)
            result = generate.outcome(getattr(t.c, method)(**arguments))
            stored = list(t.c.find(sort=[("_id", 1)]))
            t.record(f"seed {seed}, write {number}", [method, arguments], [result, stored])
