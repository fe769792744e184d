"""Indexes change what a query reads, and never its result.

    indexes.py SERVER [QUERIES [DOCUMENTS]]

QUERIES random queries and writes run with each index and without. The keys that queries examine are
compared between 100 documents and DOCUMENTS. The server is restarted after a line of output.
"""

import random
import sys
from concurrent.futures import ThreadPoolExecutor

import gridfs
from pymongo import MongoClient
from pymongo.errors import DuplicateKeyError
from support import fails

server = sys.argv[1]
queries, documents = [int(n) for n in sys.argv[2:]] + [150, 3000][len(sys.argv) - 2 :]
db = MongoClient(server).indexes
rng = random.Random(1)

INDEXES = [
    ([("a", 1)], {}),
    ([("a", -1), ("b", 1)], {}),
    ([("b", 1), ("tags", 1)], {}),
    ([("items.n", 1), ("items.s", -1)], {}),
    ([("s", 1)], {"sparse": True}),
    ([("s", -1)], {"collation": {"locale": "en", "strength": 2}}),
    ([("b", 1)], {"partialFilterExpression": {"a": {"$gt": 3}}}),
    ([("a", "hashed")], {}),
    ([("$**", 1)], {}),
]


def scalar():
    return rng.choice([rng.randrange(8), rng.randrange(8), rng.randrange(16) / 2, None, text()])


def text():
    return rng.choice(["a", "A", "ab", "b", "c"])


def document(number):
    fields = {
        "a": scalar(),
        "b": rng.randrange(5),
        "s": text(),
        "tags": [scalar() for _ in range(rng.randrange(4))],
        "items": [{"n": scalar(), "s": text()} for _ in range(rng.randrange(3))],
        # Some documents are too large to be stored inline.
        "pad": "x" * rng.choice([0, 0, 0, 5000]),
    }
    return {"_id": number} | {name: value for name, value in fields.items() if rng.random() < 0.9}


def condition():
    path = rng.choice(["a", "a", "b", "s", "tags", "items.n", "items.s"])
    match rng.randrange(9):
        case 0:
            return {"$or": [condition(), condition()]}
        case 1 | 2:
            return {"$and": [condition(), condition()]}
        case 3:
            return {path: {rng.choice(["$in", "$nin"]): [scalar(), scalar()]}}
        case 4:
            return {"items": {"$elemMatch": {"n": {"$gte": scalar()}, "s": text()}}}
        case 5:
            return {path: rng.choice([{"$exists": rng.random() < 0.5}, {"$regex": "^a"}])}
    return {path: {rng.choice(["$eq", "$eq", "$ne", "$lt", "$lte", "$gt", "$gte"]): scalar()}}


def compare(plain, indexed):
    """Runs one random read or write on both collections."""
    query, kind = condition(), rng.randrange(8)
    order = [(path, rng.choice([1, -1])) for path in rng.sample(["a", "b", "s"], rng.randrange(3))]
    order.append(("_id", rng.choice([1, -1])))
    limit, new = rng.choice([0, 0, 3]), document(rng.randrange(150))
    collation = rng.choice([None, None, {"locale": "en", "strength": 2}])
    fields = rng.choice([None, {"a": 1, "b": 1}])
    group = {"$group": {"_id": "$b", "n": {"$sum": 1}}}

    def run(it):
        match kind:
            case 0:
                change = {"$inc": {"b": 1}, "$set": {"tags": new.get("tags")}}
                return it.update_many(query | {"b": {"$lt": 6}}, change).modified_count
            case 1:
                return it.find_one_and_delete(query, sort=order)
            case 2:
                return it.replace_one({"_id": new["_id"]}, new, upsert=True).modified_count
            case 3:
                return it.count_documents(query, collation=collation)
            case 4:
                return list(it.aggregate([{"$match": query}, group, {"$sort": {"_id": 1}}]))
        options = {"sort": order, "limit": limit, "collation": collation, "batch_size": 20}
        return list(it.find(query, fields, **options))

    expected = run(plain)
    for collection in indexed:
        assert run(collection) == expected, (collection.name, kind, query, order, limit, collation)


def examined(collection, query, **options):
    stats = collection.find(query, **options).explain()["executionStats"]
    return stats["nReturned"], stats["totalKeysExamined"], stats["totalDocsExamined"]


def check_costs(size):
    """The counts are the same for any size."""
    it = db[f"costs{size}"]
    it.insert_many({"_id": n, "a": n, "b": n % 10, "c": -n} for n in range(size))
    for keys in ["a", [("b", 1), ("c", -1)]]:
        it.create_index(keys)
    assert examined(it, {"a": 50}) == (1, 1, 1)
    assert examined(it, {"a": {"$gte": 20, "$lt": 30}}) == (10, 10, 10)
    assert examined(it, {"a": {"$lt": 5}}, projection={"a": 1}) == (5, 5, 0)
    assert examined(it, {"b": 3}, sort=[("c", 1)], limit=4) == (4, 4, 4)
    assert examined(it, {}, sort=[("a", -1)], limit=4) == (4, 4, 4)
    assert examined(it, {"$or": [{"a": 1}, {"b": 2, "c": -2}]}) == (2, 2, 2)
    # The index on b has an equality, but the trial finds that on a more selective.
    assert examined(it, {"a": {"$lt": 5}, "b": 3}) == (1, 5, 5)
    assert examined(it, {}, hint="a_1", min={"a": 7}, max={"a": 9}) == (2, 2, 2)


def check_index_filters():
    it, query = db.costs100, {"a": {"$lt": 5}, "b": 3}
    db.command("planCacheSetFilter", it.name, query=query, indexes=["b_1_c_-1"])
    assert len(db.command("planCacheListFilters", it.name)["filters"]) == 1
    assert examined(it, {"b": 4, "a": {"$lt": 5}}, hint="a_1") == (1, 10, 10)
    db.command("planCacheClearFilters", it.name, query=query)
    assert examined(it, query) == (1, 5, 5)


def check_capped():
    capped = db.create_collection("capped", capped=True, size=10_000)
    capped.insert_many({"_id": -n} for n in range(9))
    found = capped.find(hint="_id_", min={"_id": -5}, max={"_id": -3})
    assert list(found) == [{"_id": -5}, {"_id": -4}]


def check_unique():
    users = db.users
    users.insert_many([{"mail": "a"}, {"mail": "a"}])
    with fails(11000):
        users.create_index("mail", unique=True)
    assert list(users.index_information()) == ["_id_"]
    users.delete_one({})
    users.create_index("mail", unique=True)

    def register(number):
        try:
            return bool(users.insert_one({"mail": number // 8}))
        except DuplicateKeyError as error:
            assert error.details["keyValue"] == {"mail": number // 8}, error
            return False

    with ThreadPoolExecutor(8) as threads:
        assert sum(threads.map(register, range(160))) == 20
    users.update_one({"mail": "a"}, {"$set": {"mail": "b"}})
    users.insert_one({"mail": "a"})


initial = [document(number) for number in range(100)]
plain, indexed = db.plain, [db[f"index{n}"] for n in range(len(INDEXES))] + [db.all]
for collection in [plain, *indexed]:
    collection.insert_many(initial)
for collection, (keys, options) in zip(indexed, INDEXES):
    collection.create_index(keys, **options)
    db.all.create_index(keys, **options)
for _ in range(queries // 2):
    compare(plain, indexed)
check_costs(100)
check_costs(documents)
check_index_filters()
check_capped()
check_unique()
files = gridfs.GridFS(db)
file = files.put(b"x" * 600_000)

print("written", flush=True)
input()

for _ in range(queries // 2):
    compare(plain, indexed)
with fails(11000):
    db.users.insert_one({"mail": "b"})
assert files.get(file).read() == b"x" * 600_000
db.users.drop_index("mail_1")
db.users.insert_one({"mail": "b"})
