"""Indexes reduce what a query reads, and enforce unique keys. See also random_queries.py.

    indexes.py SERVER [DOCUMENTS]

The keys that queries examine are compared between 100 documents and DOCUMENTS. The server is
restarted after a line of output. Its snapshot window is a second.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

import gridfs
from pymongo import MongoClient
from pymongo.errors import DuplicateKeyError
from support import fails
from waiting import until

server = sys.argv[1]
documents = int(sys.argv[2]) if len(sys.argv) > 2 else 3000
db = MongoClient(server).indexes


def examined(collection, query, **options):
    stats = collection.find(query, **options).explain()["executionStats"]
    return stats["nReturned"], stats["totalKeysExamined"], stats["totalDocsExamined"]


def fill(size):
    it = db[f"costs{size}"]
    it.insert_many({"_id": n, "a": n, "b": n % 10, "c": -n} for n in range(size))
    for keys in ["a", [("b", 1), ("c", -1)]]:
        it.create_index(keys)
    return it


def check_costs(it):
    """The counts are the same for any size, and at any time."""
    assert examined(it, {"a": 50}) == (1, 1, 1)
    assert examined(it, {"a": {"$gte": 20, "$lt": 30}}) == (10, 10, 10)
    assert examined(it, {"a": {"$lt": 5}}, projection={"a": 1}) == (5, 5, 0)
    assert examined(it, {"b": 3}, sort=[("c", 1)], limit=4) == (4, 4, 4)
    assert examined(it, {}, sort=[("a", -1)], limit=4) == (4, 4, 4)
    assert examined(it, {"$or": [{"a": 1}, {"b": 2, "c": -2}]}) == (2, 2, 2)
    # The index on b has an equality, but the trial finds that on a more selective.
    assert examined(it, {"a": {"$lt": 5}, "b": 3}) == (1, 5, 5)
    assert examined(it, {}, hint="a_1", min={"a": 7}, max={"a": 9}) == (2, 2, 2)


def check_explained_commands(it):
    """`explain` of another command than a find reads what that command reads."""

    def explained(command):
        reply = db.command("explain", command)
        stats = reply["executionStats"]
        stage = reply["queryPlanner"]["winningPlan"]["stage"]
        return stage, stats["nReturned"], stats["totalKeysExamined"], stats["totalDocsExamined"]

    few = {"a": {"$lt": 5}}
    assert explained({"count": it.name, "skip": 1}) == ("RECORD_STORE_FAST_COUNT", 99, 0, 0)
    assert explained({"count": it.name, "query": few}) == ("COUNT", 5, 5, 0)
    assert explained({"distinct": it.name, "key": "a", "query": few})[1:] == (5, 5, 0)
    delete = {"q": {"$expr": {"$eq": ["$a", 5]}}, "limit": 0}
    assert explained({"delete": it.name, "deletes": [delete]}) == ("DELETE", 1, 1, 1)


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


collections = [fill(100), fill(documents)]
for collection in collections:
    check_costs(collection)
written = db.command("ping")["operationTime"].time
until(lambda: db.command("ping")["operationTime"].time > written + 2)
for collection in collections:
    check_costs(collection)
check_explained_commands(collections[0])
check_index_filters()
check_capped()
check_unique()
files = gridfs.GridFS(db)
file = files.put(b"x" * 600_000)

print("written", flush=True)
input()

for collection in collections:
    # An index that was not flushed is built again, and only a query with a hint waits for that.
    for name in collection.index_information():
        collection.find_one({}, hint=name)
    check_costs(collection)
with fails(11000):
    db.users.insert_one({"mail": "b"})
assert files.get(file).read() == b"x" * 600_000
db.users.drop_index("mail_1")
db.users.insert_one({"mail": "b"})
