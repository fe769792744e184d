"""Random queries and writes on mixed types: batches and cached columns must give the results of the
evaluator of single rows, which a transaction uses, and those of MongoDB.

    batches.py ADDRESS HTTP_ADDRESS OPERATIONS [MONGODB_ADDRESS]

A second client keeps writing documents between the others. All queries exclude them.
"""

import datetime
import itertools
import math
import random
import re
import sys
import threading
import urllib.request

from bson import Int64
from pymongo import MongoClient
from waiting import until

COUNT, PADDING = 500, "x" * 1500
DAY = datetime.datetime(2026, 1, 1)
NUMBERS = [*range(-3, 20), 0.5, 2.0, -0.0, Int64(7), Int64(2**40), None]
DATES = [DAY + datetime.timedelta(days=n) for n in range(9)] + [None]
TEXTS = ["", "a", "ab", "b", "B", None]
OTHERS = [math.nan, Int64(2**53 + 1), True, [], [1, "a"], [5, 9], {"n": 1}, {"n": "a"}, [{"n": 2}, {"n": 3}]]
VALUES = {"n": NUMBERS, "d": DATES, "s": TEXTS, "m": NUMBERS + DATES + TEXTS + OTHERS}
rng = random.Random(49)


def value(field):
    return rng.choice(VALUES[field if rng.random() < 0.998 and field in VALUES else "m"])


def body():
    fields = [(name, value(name)) for name in rng.sample(list(VALUES), 4) if rng.random() < 0.85]
    # A document above 4 KiB is read from the log.
    return dict(fields, k=rng.randrange(30), padding=PADDING * (4 if rng.random() < 0.02 else 1))


def condition(depth=0):
    field = rng.choice(["n", "d", "s", "m", "m.n"])
    scalar = lambda: next(it for it in iter(lambda: value(field), ...) if not isinstance(it, list))
    match rng.randrange(9 if depth < 2 else 8):
        case 0:
            return {field: {rng.choice(["$in", "$nin"]): [scalar(), scalar()]}}
        case 1:
            return {field: rng.choice([{"$exists": False}, {"$type": "number"}, {"$regex": "^a"}, {"$size": 2}])}
        case 2:
            return {"$expr": {"$lt": ["$k", "$n"]}}
        case 8:
            return {rng.choice(["$and", "$or", "$nor"]): [condition(depth + 1), condition(depth + 1)]}
    return {field: {rng.choice(["$eq", "$ne", "$lt", "$lte", "$gt", "$gte"]): scalar()}}


def arithmetic(fields=("$k", "$n")):
    """Returns an expression whose results and their sums are exact."""
    operator = rng.choice(["$add", "$subtract", "$multiply", "$divide"])
    left = arithmetic(fields) if rng.random() < 0.2 else rng.choice(fields)
    return {operator: [left, rng.choice([2, 0.5] if operator == "$divide" else [*fields, 3, Int64(5)])]}


def pipeline():
    """Returns stages, and whether the order of their results is defined."""
    conditions = [{"noise": None}] + [condition() for _ in range(rng.randrange(3))]
    if rng.random() < 0.2:
        conditions.append({"_id": {"$gte": rng.randrange(COUNT), "$lt": rng.randrange(COUNT, 3 * COUNT)}})
    match, field = {"$match": {"$and": conditions}}, lambda: "$" + rng.choice(list(VALUES))
    totals = {"c": {"$sum": 1}, "sum": {"$sum": "$k"}, "avg": {"$avg": "$k"}, "v": {rng.choice(["$min", "$max"]): field()}}
    match rng.randrange(8):
        case 0:
            return [match, {"$count": "c"}], True
        case 1:
            return [match, {"$group": {"_id": rng.choice([None, field(), {"a": field(), "b": "$k"}]), **totals}}], False
        case 2:
            sort = {field()[1:]: rng.choice([1, -1]), "_id": 1}
            return [match, {"$sort": sort}, {"$limit": rng.randrange(1, 30)}, {"$unset": "padding"}], True
        case 3:
            return [match, {"$unwind": "$m"}, {"$set": {"k": {"$add": ["$k", 1]}}}, {"$group": {"_id": "$m", **totals}}], False
        case 4:
            return [match, {"$sort": {"_id": 1}}, {"$limit": rng.choice([1, 20, 200])}, {"$project": {"k": 1}}], True
        case 5:
            numeric = {"$match": {"$or": [{"n": {"$gte": -3, "$lt": 20, "$not": {"$type": "array"}}}, {"n": {"$exists": False}}]}}
            stage = {rng.choice(["$set", "$project"]): {"k": arithmetic(), "s": "$s"}}
            extremes = {"sum": {"$sum": "$k"}, "v": {"$max": arithmetic(["$k"])}}
            return [match, numeric, stage, {"$group": {"_id": "$s", **extremes}}], False
        case 6:
            return [match, {"$unwind": "$m"}, {"$group": {"_id": "$m", **totals}}], False
    # The index has all that this reads.
    return [{"$match": {"k": {"$gte": rng.randrange(30)}}}, {"$group": {"_id": None, "c": {"$sum": 1}}}], True


def canonical(it):
    """Makes the values equal that a query does not tell apart."""
    if isinstance(it, dict):
        return "{" + ",".join(f"{name}:{canonical(value)}" for name, value in it.items()) + "}"
    if isinstance(it, list):
        return "[" + ",".join(map(canonical, it)) + "]"
    if isinstance(it, (int, float)) and not isinstance(it, bool):
        return str(int(it) if math.isfinite(it) and it == int(it) else it)
    return repr(it)


def write_noise(collection, stop):
    noise = random.Random(1)
    while not stop.wait(0.002):
        id = 2 * noise.randrange(COUNT) + 1
        if noise.random() < 0.5:
            collection.delete_one({"_id": id})
        else:
            collection.replace_one({"_id": id}, {"noise": True, "n": 1, "s": "a"}, upsert=True)


def primary(address):
    mongod = MongoClient(address, directConnection=True)
    if "setName" not in mongod.admin.command("hello"):
        mongod.admin.command("replSetInitiate")
    until(lambda: mongod.admin.command("hello")["isWritablePrimary"], "mongod has no primary")
    return mongod


def metric(name):
    text = urllib.request.urlopen(f"http://{sys.argv[2]}/metrics").read().decode()
    return sum(float(it) for it in re.findall(rf"^millpond_{name}\S* (\S+)", text, re.M))


client, operations = MongoClient(sys.argv[1], directConnection=True), int(sys.argv[3])
client.admin.command("shardCollection", "spread.rows", key={"_id": "hashed"}, numInitialChunks=2)
ours = [client.whole.rows, client.spread.rows]
theirs = [primary(address).batches.rows for address in sys.argv[4:]]
documents = [{"_id": 2 * n, **body()} for n in range(COUNT)]
for collection in ours + theirs:
    collection.insert_many(documents)
    collection.create_index("k")
stop = threading.Event()
threading.Thread(target=write_noise, args=[ours[0], stop], daemon=True).start()
with_results = 0
for number, collection in zip(range(operations), itertools.cycle(ours)):
    if rng.random() < 0.5:
        id, replacement = {"_id": 2 * rng.randrange(COUNT)}, body()
        deletes = rng.random() < 0.2
        for each in ours + theirs:
            each.delete_one(id) if deletes else each.replace_one(id, replacement, upsert=True)
        continue
    stages, is_ordered = pipeline()
    run = lambda of, **options: (list if is_ordered else sorted)(map(canonical, of.aggregate(stages, **options)))
    found = run(collection)
    with client.start_session() as session, session.start_transaction():
        assert found == run(collection, session=session), ("single rows differ", number, stages)
    assert all(found == run(other) for other in theirs), ("MongoDB differs", number, stages)
    with_results += bool(found)
stop.set()
assert with_results > operations // 4, with_results

# An index entry without a copy of its fields is not written when these change.
notes, is_open = client.whole.notes, {"meta.shop": 1, "meta.state": "open"}
notes.insert_many({"meta": {"shop": n % 2, "state": "open", "note": "x" * 600}} for n in range(200))
notes.create_index("meta.shop")
assert notes.count_documents(is_open) == 100
notes.update_many({}, {"$set": {"meta.state": "done"}})
assert notes.count_documents(is_open) == 0

# A shard cannot spill, so a group that multiplies its input stays at the router.
client.whole.tiny.insert_many({"n": n} for n in range(1100))
by_range = [{"$group": {"_id": {"$range": ["$n", {"$add": ["$n", 1500]}]}}}, {"$count": "n"}]
assert list(client.whole.tiny.aggregate(by_range)) == [{"n": 1100}]
until(lambda: metric("batches_read") and metric("batches_cached"), "no scan has used batches")
