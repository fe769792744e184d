"""The kinds of work, in the order in which they run.

Each is a function of a `Meter` that returns one measurement for each of its rows. It prepares what
it needs, so that it can run alone.
"""

import hashlib
import random
from dataclasses import dataclass
from typing import Callable

from meter import in_parallel
from pymongo.read_concern import ReadConcern

BATCH = 1000


@dataclass
class Work:
    data_set: str
    rows: list
    run: Callable


WORKS = []


def work(name, data_set="small", rows=("",)):
    def register(run):
        WORKS.append(Work(data_set, [name + row for row in rows], run))
        return run

    return register


def digest(collection):
    """Returns a hash of all documents."""
    state = hashlib.sha256()
    for batch in collection.find_raw_batches(sort=[("_id", 1)]):
        state.update(batch)
    return state.hexdigest()


def aggregate(m, collection, pipeline):
    return lambda: list(m.db[collection].aggregate(pipeline))


def each(operation, inputs, **options):
    return lambda: in_parallel(lambda number: operation(inputs[number]), len(inputs), **options)


def top(field, count=10):
    return [{"$sort": {field: -1, "_id": 1}}, {"$limit": count}]


def mean_by(key, value):
    group = {"_id": key, "n": {"$sum": 1}, "mean": {"$avg": value}}
    return [{"$group": group}, {"$sort": {"_id": 1}}]


# Loads.


def load(collection, documents):
    for first in range(0, len(documents), BATCH):
        collection.insert_many(documents[first : first + BATCH])


def flights(m):
    load(m.db.flights, m.data.flights)


def movies(m):
    load(m.db.movies, m.data.movies)


@work("load: flights, each document")
def load_flights(m):
    return m.write(lambda: m.need(flights), len(m.data.flights), lambda: digest(m.db.flights))


@work("load: movies, each document")
def load_movies(m):
    return m.write(lambda: m.need(movies), len(m.data.movies), lambda: digest(m.db.movies))


# Scans. They precede the index builds, so no index can serve them.


def scan(name, step, pipeline):
    @work(f"scan: {name}", rows=(", first", ", repeated"))
    def run(m):
        m.need(step)
        return m.read(aggregate(m, step.__name__, pipeline), cold=step.__name__)


LATE = {"$match": {"origin": "JFK", "dep_delay": {"$gt": 60}}}
SPEED = {"$set": {"speed": {"$divide": ["$distance", "$air_time"]}}}
ROLES = [{"$unwind": "$cast"}, {"$group": {"_id": "$cast", "n": {"$sum": 1}}}]
scan("filter and count", flights, [LATE, {"$count": "n"}])
scan("group by carrier", flights, mean_by("$carrier", "$arr_delay"))
scan("top ten", flights, top("arr_delay"))
scan("$set, $group", flights, [SPEED, *mean_by("$origin", "$speed")])
scan("$unwind, $group", movies, ROLES + top("n"))


# Joins of the flights of January.


def join(m, other, local, foreign, field):
    lookup = {"from": other, "localField": local, "foreignField": foreign, "as": "other"}
    pipeline = [{"$match": {"_id": {"$lt": m.data.scaled(27_000)}}}, {"$lookup": lookup}]
    pipeline += [{"$unwind": "$other"}, *mean_by(f"$other.{field}", "$distance")]
    return m.read(aggregate(m, "flights", pipeline))


@work("join: $lookup by _id")
def join_by_id(m):
    m.need(flights)
    tails = sorted(filter(None, m.db.flights.distinct("tailnum")))
    load(m.db.planes, [{"_id": tail, "seats": 50 + n % 20} for n, tail in enumerate(tails)])
    return join(m, "planes", "tailnum", "_id", "seats")


@work("join: $lookup without an index")
def join_without_index(m):
    m.need(flights)
    codes = sorted(m.db.flights.distinct("carrier"))
    load(m.db.airlines, [{"code": code, "name": f"Airline {code}"} for code in codes])
    return join(m, "airlines", "carrier", "code", "name")


# Index builds.


def dest_index(m):
    m.db.flights.create_index("dest")


def tail_index(m):
    m.db.flights.create_index([("tailnum", 1), ("ts", 1)])


def time_index(m):
    m.db.flights.create_index("ts")


def text_index(m):
    m.db.movies.create_index([("extract", "text")])


def text_count(m):
    return m.db.movies.count_documents({"$text": {"$search": "murder detective"}})


def build(m, step, name):
    """Measures an index build on the flights. The outcome is a count of the index's keys."""
    m.need(flights)

    def count():
        return m.db.flights.count_documents({name.partition("_")[0]: {"$gte": ""}}, hint=name)

    return m.write(lambda: m.need(step), len(m.data.flights), count)


work("index build: one field, each document")(lambda m: build(m, dest_index, "dest_1"))
work("index build: two fields, each document")(lambda m: build(m, tail_index, "tailnum_1_ts_1"))


@work("index build: text, each document")
def build_text(m):
    m.need(movies)
    return m.write(lambda: m.need(text_index), len(m.data.movies), lambda: text_count(m))


# Indexed reads.


@work("read: distinct")
def distinct(m):
    m.need(flights, dest_index)
    return m.read(lambda: sorted(m.db.flights.distinct("dest")))


@work("read: count of index keys")
def count_keys(m):
    m.need(flights, time_index)
    last = m.db.flights.find_one(sort=[("ts", 1)], skip=m.data.scaled(50_000) - 1)
    return m.read(lambda: m.db.flights.count_documents({"ts": {"$lte": last["ts"]}}))


@work("read: $text, two words, count")
def search(m):
    m.need(movies, text_index)
    return m.read(lambda: text_count(m))


@work("read: by _id")
def read_by_id(m):
    m.need(flights)
    filters = [{"_id": flight["_id"]} for flight in m.data.random_flights(2000)]
    return m.read(each(m.db.flights.find_one, filters), len(filters))


@work("read: latest ten by an index")
def read_latest(m):
    m.need(flights, tail_index)
    filters = [{"tailnum": flight["tailnum"]} for flight in m.data.random_flights(1000)]

    def latest(plane):
        return [flight["ts"] for flight in m.db.flights.find(plane, sort=[("ts", -1)], limit=10)]

    return m.read(each(latest, filters), len(filters))


# Writes. Each has a collection of its own, whose documents are its outcome.


def write(m, collection, operation, inputs, **options):
    return m.write(each(operation, inputs, **options), len(inputs), lambda: digest(collection))


def indexed(m, name, documents=()):
    m.db[name].create_index("tailnum")
    load(m.db[name], documents)
    return m.db[name]


@work("write: insert, one client")
def insert_alone(m):
    alone = indexed(m, "alone")
    return write(m, alone, alone.insert_one, m.data.flights[: m.data.scaled(1000)], clients=1)


@work("write: insert")
def insert(m):
    inserts = indexed(m, "inserts")
    return write(m, inserts, inserts.insert_one, m.data.flights[: m.data.scaled(4000)])


@work("write: $inc by _id")
def update(m):
    count = m.data.scaled(4000)
    updates = indexed(m, "updates", m.data.flights[:count])

    def increment(number):
        updates.update_one({"_id": number}, {"$inc": {"distance": 1}})

    return write(m, updates, increment, range(count))


@work("write: delete by _id")
def delete(m):
    count = m.data.scaled(4000)
    deletes = indexed(m, "deletes", m.data.flights[: 2 * count])
    return write(m, deletes, deletes.delete_one, [{"_id": 2 * number} for number in range(count)])


@work("write: $inc in a document of 500 KB")
def update_big(m):
    big, rng = m.db.big, random.Random(3)
    big.insert_one({"_id": 0, "n": 0, "parts": [rng.randbytes(245).hex() for _ in range(1000)]})

    def increment(_):
        big.update_one({"_id": 0}, {"$inc": {"n": 1}})

    return write(m, big, increment, range(m.data.scaled(300)), clients=1)


@work("transaction: two updates and an insert")
def transfer(m):
    accounts, ledger = m.db.accounts, m.db.create_collection("ledger")
    owners, rng = range(100 + m.data.scaled(10_000)), random.Random(4)
    load(accounts, [{"_id": owner, "balance": 1000} for owner in owners])
    entries = [{"_id": n, "between": rng.sample(owners, 2)} for n in range(m.data.scaled(1500))]

    def commit(entry):
        def body(session):
            for owner, amount in zip(entry["between"], (-1, 1)):
                accounts.update_one({"_id": owner}, {"$inc": {"balance": amount}}, session=session)
            ledger.insert_one(entry, session=session)

        with m.servers.client.start_session() as session:
            session.with_transaction(body, read_concern=ReadConcern("snapshot"))

    return m.write(each(commit, entries), len(entries), lambda: [digest(accounts), digest(ledger)])


@work("queue: insert, claim and delete a job")
def queue(m):
    jobs, numbers, done = m.db.jobs, range(m.data.scaled(5000)), []
    jobs.create_index([("state", 1), ("due", 1)])

    def pass_job(number):
        jobs.insert_one({"_id": number, "state": "ready", "due": number})
        claim = ({"state": "ready"}, {"$set": {"state": "running"}})
        # A claim can miss a job that is inserted while other clients take the rest.
        while not (job := jobs.find_one_and_update(*claim, sort=[("due", 1)])):
            pass
        jobs.delete_one({"_id": job["_id"]})
        done.append(job["_id"])

    return m.write(each(pass_job, numbers), len(numbers), lambda: [sorted(done), digest(jobs)])


# Data ten times the memory. Reads are not repeated: the keys would then be cached.


def large(m):
    m.db.large.create_index("key")
    numbers = range(m.data.large_count)
    for first in numbers[::BATCH]:
        m.db.large.insert_many(map(m.data.large, numbers[first : first + BATCH]))


def large_sample(m, seed, field):
    numbers = random.Random(seed).choices(range(m.data.large_count), k=m.data.scaled(5000))
    return [{field: m.data.large(number)[field]} for number in numbers]


@work("load: with an index of random keys, each document", "large")
def load_large(m):
    return m.write(lambda: m.need(large), m.data.large_count, m.db.large.estimated_document_count)


def read_large(m, seed, field):
    m.need(large)
    filters = large_sample(m, seed, field)
    m.settle()
    return [m.time(each(m.db.large.find_one, filters), len(filters))]


work("read: by _id", "large")(lambda m: read_large(m, 5, "_id"))
work("read: by an index", "large")(lambda m: read_large(m, 6, "key"))


@work("write: $inc by _id", "large")
def update_large(m):
    m.need(large)
    filters = large_sample(m, 7, "_id")
    increments = each(lambda one: m.db.large.update_one(one, {"$inc": {"n": 1}}), filters)
    return m.write(increments, len(filters), each(m.db.large.find_one, filters))


@work("scan: group", "large")
def scan_large(m):
    m.need(large)
    m.settle()
    # A scan takes too long for more runs, so each engine has one.
    runs = []
    for engine in m.servers.engines or [None]:
        if engine:
            m.servers.use_engine(engine)
        runs.append(m.time(aggregate(m, "large", mean_by("$kind", "$n")), 1))
        runs[-1].engine = engine
    return [min(runs, key=lambda measured: measured.cpu_s)]
