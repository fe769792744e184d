"""Random documents, writes and queries for random_queries.py and the comparison with MongoDB.

Each write and each query has only one correct result, apart from what `Query` describes. The same
`rng.seed` gives the same sequence.
"""

import random
from dataclasses import dataclass
from datetime import datetime

from bson import Decimal128, Int64, MaxKey, MinKey, ObjectId, Regex

rng = random.Random()

DOCUMENTS = 64
IGNORE_CASE = {"locale": "en", "strength": 2}
SHARD_KEY = {"k": "hashed"}
PARTIAL_FILTER = {"a": {"$gt": 3}}
# The fields a, b, k and s never have arrays, so their indexes can provide orders and cover queries.
INDEXES = [
    {"name": "single", "key": {"a": 1}},
    {"name": "compound", "key": {"b": -1, "a": 1}},
    {"name": "multikey", "key": {"tags": -1, "b": 1}},
    {"name": "items", "key": {"items.n": 1, "items.s": -1}},
    {"name": "nested", "key": {"d.x": 1}},
    {"name": "sparse", "key": {"s": 1}, "sparse": True},
    {"name": "collated", "key": {"s": -1}, "collation": IGNORE_CASE},
    {"name": "partial", "key": {"b": 1}, "partialFilterExpression": PARTIAL_FILTER},
    {"name": "unique", "key": {"k": 1, "_id": 1}, "unique": True},
    {"name": "hashed", "key": {"a": "hashed"}},
    {"name": "wildcard", "key": {"$**": 1}, "wildcardProjection": {"pad": 0}},
]
PATHS = "_id a a a b b k s s tags tags tags.0 d d.x d.x items.n items.n items.s".split()
SORT_PATHS = "a a b b k s tags d.x items.n".split()
RARE_VALUES = [
    *[True, False, datetime(2020, 1, 1), datetime(1960, 1, 1), ObjectId(b"0" * 12), b"a", ""],
    *[float("nan"), float("inf"), -0.0, -1, {}, {"x": 1}, {"x": "a"}, MinKey(), MaxKey()],
]


@dataclass
class Query:
    """The command `find` or `aggregate`, without the name of the collection."""

    command: str
    options: dict
    is_ordered: bool
    # A group may return any of several equal values: 1 or 1.0, and under a collation "a" or "A".
    has_groups: bool = False

    def on(self, collection):
        """Returns the command for a collection, which its joins read too."""
        for stage in self.options.get("pipeline", []):
            if "$lookup" in stage:
                stage["$lookup"]["from"] = collection
        batch = {"batchSize": 30} if self.command == "find" else {"cursor": {"batchSize": 30}}
        return {self.command: collection} | self.options | batch


def comparable(value):
    """Returns one representation for all values that a group may regard as equal."""
    match value:
        case dict():
            return {name: comparable(inner) for name, inner in value.items()}
        case list():
            return [comparable(inner) for inner in value]
        case str():
            return value.lower()
        case int() | float() | Decimal128() if not isinstance(value, bool):
            return float(str(value)) + 0.0
    return value


def outcome(result):
    """Returns the document or the counts that a write has returned."""
    counts = ["matched_count", "modified_count", "deleted_count"]
    return result if isinstance(result, dict) else [getattr(result, it, None) for it in counts]


def one_of(*choices):
    return rng.choice(choices)


def sometimes(probability, **fields):
    return {name: value for name, value in fields.items() if rng.random() < probability}


def number():
    small = rng.randrange(8)
    return one_of(small, small, small, Int64(small), small / 2, Decimal128(str(small)))


def text():
    return one_of("a", "A", "ab", "Ab", "b", "c", "é")


def scalar():
    return one_of(number(), number(), number(), number(), text(), None, rng.choice(RARE_VALUES))


def array(item):
    return [item() for _ in range(rng.randrange(4))]


def scalar_or_array():
    return scalar() if rng.random() < 0.85 else array(scalar)


def item():
    return sometimes(0.85, n=scalar_or_array(), s=text()) if rng.random() < 0.9 else scalar()


def shard_key(id):
    return [id % 8, float(id % 8), "ab", None, Int64(id % 8)][id % 5]


def fields():
    nested = sometimes(0.85, x=scalar_or_array(), y=number())
    return sometimes(
        0.9,
        a=scalar(),
        b=rng.randrange(6),
        s=text(),
        tags=one_of(array(scalar), array(scalar_or_array), scalar_or_array()),
        d=one_of(nested, nested, nested, [nested], scalar()),
        items=one_of(array(item), array(item), item()),
    )


def document(id):
    # Some documents are too large to be stored inline.
    return {"_id": id, "k": shard_key(id)} | fields() | sometimes(0.05, pad="x" * 5000)


def operand(path):
    usual = {"_id": rng.randrange(DOCUMENTS), "b": rng.randrange(6), "s": text(), "items.s": text()}
    return usual[path] if path in usual and rng.random() < 0.9 else scalar_or_array()


def comparison(path):
    return {one_of("$eq", "$eq", "$ne", "$lt", "$lte", "$gt", "$gte"): operand(path)}


def predicate(path):
    pattern = one_of(Regex("^a"), Regex("^a", "i"), Regex("b$"))
    return one_of(
        *[comparison(path) for _ in range(8)],
        {one_of("$gt", "$gte"): rng.randrange(4), one_of("$lt", "$lte"): rng.randrange(2, 8)},
        {one_of("$in", "$in", "$nin"): [operand(path), operand(path), one_of(scalar(), pattern)]},
        {"$in": [operand(path), operand(path)]},
        {"$not": comparison(path)},
        {"$exists": rng.random() < 0.6},
        {"$regex": pattern},
        one_of({"$type": one_of("number", "string", "null", "array")}, {"$size": rng.randrange(3)}),
        one_of({"$all": [operand(path)]}, {"$elemMatch": comparison(path)}, {"$mod": [2, 1]}),
    )


def condition(depth=2):
    path = rng.choice(PATHS)
    match rng.randrange(16):
        case 0 | 1 | 2 if depth:
            return {"$and": [condition(depth - 1), condition(depth - 1)]}
        case 3 | 4 if depth:
            return {one_of("$or", "$or", "$or", "$nor"): [condition(depth - 1) for _ in range(2)]}
        case 5:
            return {"items": {"$elemMatch": {"n": predicate("n"), **sometimes(0.5, s=text())}}}
        case 6:
            # Some of these imply the filter of the partial index, and some nearly do.
            return {"b": comparison("b"), "a": {one_of("$gt", "$gte"): rng.randrange(2, 6)}}
        case 7:
            compared = {one_of("$eq", "$lt", "$gte"): [f"${one_of('a', 'b', 'd.x')}", number()]}
            return one_of({}, {"$expr": compared})
    return {path: predicate(path)}


def order(paths):
    return {path: one_of(1, -1) for path in paths}


def total_order():
    # A sort by two fields with arrays is an error.
    first, second = rng.choice(SORT_PATHS), one_of("a", "b", "s")
    return order(one_of([], [first], [first], [first], [first, second], ["b", "a"]) + ["_id"])


def projection():
    return one_of({"a": 1}, {"a": 1, "b": 1}, {"s": 1}, {"d.x": 1, "items.n": 1}, {"pad": 0})


def find():
    options = {"filter": condition()} | sometimes(0.6, projection=projection())
    page = sometimes(0.4, skip=rng.randrange(4), limit=rng.randrange(1, 20))
    match rng.randrange(5):
        case 0 | 1:
            return Query("find", options, is_ordered=False)
        case 2:
            # Documents that tie in this order have the same projection.
            options |= {"sort": order("b"), "projection": {"_id": 0, "b": 1}}
            return Query("find", options | page, is_ordered=True)
    return Query("find", options | {"sort": total_order()} | page, is_ordered=True)


def unwind():
    options = sometimes(0.3, preserveNullAndEmptyArrays=True, includeArrayIndex="position")
    return {"$unwind": {"path": one_of("$tags", "$items", "$d.x")} | options}


def group():
    key, value = (f"${rng.choice(SORT_PATHS)}" for _ in range(2))
    sums = sometimes(0.5, sum={"$sum": value}, avg={"$avg": "$b"})
    limits = sometimes(0.5, min={"$min": value}, max={"$max": value})
    key = one_of(key, key, {"key": key, "b": "$b"}, None)
    return {"$group": {"_id": key, "n": {"$sum": 1}} | sums | limits}


def lookup():
    """Returns stages that join the collection with itself. `Query.on` adds `from`."""
    local, foreign = rng.choice(SORT_PATHS), rng.choice(SORT_PATHS)
    by_fields = {"localField": local, "foreignField": foreign}
    is_equal = {"$match": {"$expr": {"$eq": [f"${foreign}", "$$local"]}}}
    join = one_of(
        by_fields,
        by_fields | {"pipeline": [{"$match": condition(0)}]},
        {"let": {"local": f"${local}"}, "pipeline": [is_equal]},
    )
    ids = {"$sortArray": {"input": "$joined._id", "sortBy": 1}}
    return [{"$lookup": join | {"as": "joined"}}, {"$project": {"joined": ids}}]


def aggregate():
    def query(*stages, is_ordered=False, has_groups=False):
        pipeline = [{"$match": condition()}, *stages]
        return Query("aggregate", {"pipeline": pipeline}, is_ordered, has_groups)

    sort, limit = {"$sort": total_order()}, {"$limit": rng.randrange(1, 20)}
    match rng.randrange(9):
        case 0:
            page = [{"$skip": rng.randrange(4)}, limit]
            return query(sort, *page, {"$project": projection()}, is_ordered=True)
        case 1:
            computed = {"a": one_of("$d.x", {"$ifNull": ["$a", "$b"]}), "b": {"$add": ["$b", 1]}}
            reshape = {one_of("$project", "$set"): computed}
            return query(reshape, {"$match": condition(0)}, sort, is_ordered=True)
        case 2:
            return query(unwind(), {"$match": condition(0)}, {"$project": projection()})
        case 3 | 4:
            return query(*one_of([], [], [unwind()], [sort, limit]), group(), has_groups=True)
        case 5:
            ends = {"_id": "$b", "first": {"$first": "$_id"}, "all": {"$push": "$a"}}
            return query(sort, {"$group": ends}, {"$sort": order(["_id"])}, is_ordered=True)
        case 6:
            by_value = {"$sortByCount": f"${rng.choice(SORT_PATHS)}"}
            return query(one_of({"$count": "n"}, by_value), has_groups=True)
    return query(sort, {"$limit": 3}, *lookup(), is_ordered=True)


def query():
    result = one_of(find, aggregate)()
    result.options |= sometimes(0.25, collation=IGNORE_CASE)
    return result


def write():
    """Returns the name of a method of pymongo's `Collection`, and its arguments."""
    id, some = rng.randrange(DOCUMENTS), {"$and": [condition(), {"b": rng.randrange(6)}]}
    name, value = rng.choice(list(fields().items()) or [("a", None)])
    change = one_of({"$set": {name: value}}, {"$unset": {name: 1}}, {"$bit": {"b": {"xor": 1}}})
    first = {"filter": condition(), "sort": list(total_order().items())}
    few = {"$and": [some, {"_id": {"$mod": [4, id % 4]}}]}
    key = {"_id": id, "k": shard_key(id)}
    return one_of(
        ("update_many", {"filter": few, "update": change}),
        ("find_one_and_update", first | {"update": change}),
        ("find_one_and_delete", first),
        ("delete_many", {"filter": few}),
        ("replace_one", {"filter": key, "replacement": document(id), "upsert": True}),
    )
