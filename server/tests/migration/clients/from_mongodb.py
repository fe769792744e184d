"""Migrates a real MongoDB under writes and kills by the guide, and goes back again.

    from_mongodb.py PROGRAM PORT MONGOD SHARDS KILLS
"""

import datetime
import random
import sys
import tempfile
import threading
import time
import uuid

import pymongo
from bson import Decimal128, MaxKey, ObjectId
from bson.raw_bson import RawBSONDocument
from common import MongoDb, Runner, guide, shell
from launcher import Server
from pymongo.errors import OperationFailure, PyMongoError

PROGRAM, PORT, MONGOD, SHARDS, KILLS = sys.argv[1], int(sys.argv[2]), sys.argv[3], *map(int, sys.argv[4:])
GUIDE, ORDERS, SEATS = "move-from-mongodb.md", 20_000, 300
WRITES_BLOCKED, INVALID_DOCUMENT = 371, 121
LONG_AGO = datetime.datetime(2001, 1, 1)


def fill(client):
    shop = client.shop
    if SHARDS:
        client.admin.command("shardCollection", "shop.orders", key={"region": "hashed"})
    shop.orders.insert_many(({"_id": n, "region": n % 50, "text": "x" * 200} for n in range(ORDERS)), ordered=False)
    shop.orders.create_index([("region", 1), ("n", -1)], partialFilterExpression={"n": {"$gt": 0}})
    shop.seats.insert_many({"_id": n, "seat": n} for n in range(SEATS))
    shop.seats.create_index("seat", unique=True)
    ids = [None, -1.5, "a", {"k": [1]}, b"b", uuid.uuid4().bytes, ObjectId(), True, LONG_AGO, MaxKey()]
    shop.mixed.insert_many({"_id": it, "a.b": {"$x": Decimal128("1.0")}} for it in ids + list(range(300)))
    shop.large.insert_many({"_id": n, "blob": bytes([n]) * 5_000_000} for n in range(3))
    shop.create_collection("names", collation={"locale": "en", "strength": 2})
    shop.names.insert_many({"_id": f"{'nN'[n % 2]}{n}"} for n in range(250))
    shop.names.create_index("exact", collation={"locale": "simple"})
    shop.checked.insert_one({"_id": "older than its validator"})
    shop.command("collMod", "checked", validator={"n": {"$type": "int"}}, validationLevel="moderate")
    shop.sessions.create_index("at", expireAfterSeconds=3600)
    shop.sessions.insert_one({"at": datetime.datetime.now(datetime.timezone.utc)})
    shop.places.create_index([("at", "2dsphere")])
    shop.places.create_index([("name", "text")], hidden=True)
    shop.create_collection("log", capped=True, size=4096, max=5).insert_many({"_id": -n} for n in range(9))
    shop.create_collection("readings", timeseries={"timeField": "t", "metaField": "m"})
    shop.readings.insert_many({"t": LONG_AGO, "m": n % 3, "_id": n} for n in range(20))
    shop.create_collection("clustered", clusteredIndex={"key": {"_id": 1}, "unique": True})
    shop.clustered.insert_many({"_id": n} for n in range(250))
    shop.command("create", "first", viewOn="orders", pipeline=[{"$match": {"_id": {"$lt": 3}}}])
    shop.command("createUser", "app", pwd="secret", roles=["readWrite"])
    client.blog.command("createUser", "app", pwd="other", roles=["read"])
    client.scratch.notes.insert_one({})


class Application(threading.Thread):
    """Writes until it is stopped, and outlasts the times in which writes are blocked."""

    def __init__(self, client, seed):
        super().__init__(daemon=True)
        self.shop, self.rng, self.stops, self.failure = client.shop, random.Random(seed), False, None
        self.acknowledged = []

    def swap_seats(self, session):
        seats = self.shop.seats
        a, b = (seats.find_one(n, session=session) for n in self.rng.sample(range(SEATS), 2))
        for one, seat in [(a, -1), (b, a["seat"]), (a, b["seat"])]:
            seats.update_one({"_id": one["_id"]}, {"$set": {"seat": seat}}, session=session)

    def change_collections(self):
        shop, rng = self.shop, self.rng
        one, other = (shop[f"spare{n}"] for n in rng.sample(range(3), 2))
        one.insert_one({"n": rng.random()})
        rng.choice([
            one.drop,
            one.drop_indexes,
            lambda: one.create_index("n", unique=True, name="n") if "n" not in one.index_information() else None,
            lambda: one.rename(other.name, dropTarget=True),
            lambda: shop.seats.aggregate([{"$limit": 5}, {"$set": {"n": "$seat"}}, {"$out": other.name}]),
        ])()

    def step(self):
        shop, kind, n = self.shop, self.rng.random(), self.rng.randrange(ORDERS)
        if kind < 0.3:
            shop.orders.update_one({"_id": n}, {"$inc": {"n": 1}})
        elif kind < 0.4:
            shop.orders.delete_one({"_id": n})
        elif kind < 0.6:
            self.acknowledged.append(shop.orders.insert_one({"region": n}).inserted_id)
        elif kind < 0.7:
            shop.names.delete_one({"_id": f"n{n % 250}"})
            shop.names.insert_one({"_id": f"{'nN'[n // 250 % 2]}{n % 250}"})
        elif kind < 0.75:
            shop.log.insert_one({"n": n})
        elif kind < 0.995:
            with shop.client.start_session() as session:
                session.with_transaction(self.swap_seats)
        else:
            self.change_collections()

    def run(self):
        while not self.stops:
            try:
                self.step()
            except PyMongoError as error:
                if getattr(error, "code", None) != WRITES_BLOCKED and "blocked" not in str(error):
                    self.failure = error
            time.sleep(0.02)

    def stop(self):
        self.stops = True
        self.join()
        assert self.failure is None and self.acknowledged, self.failure


def contents(uri):
    """Returns the options, the indexes and the bytes of the documents of each collection."""
    found = {}
    with pymongo.MongoClient(uri) as client:
        raw = client.get_database("shop", codec_options=client.codec_options.with_options(document_class=RawBSONDocument))
        for listed in client.shop.list_collections(filter={"name": {"$not": {"$regex": "^system"}}}):
            name, options = listed["name"], listed["options"]
            if listed["type"] == "collection":
                order = [] if options.get("capped") else [("_id", 1)]
                documents = [it.raw for it in raw[name].find(sort=order)]
            else:
                documents = list(client.shop[name].find().sort("_id"))
            indexes = [] if listed["type"] == "view" else client.shop[name].list_indexes()
            kept = ["key", "unique", "hidden", "expireAfterSeconds", "partialFilterExpression", "weights"]
            describe = lambda it: [it.get(field) for field in kept] + [it.get("collation", {}).get("strength")]
            defaults = {"validationLevel": "strict", "validationAction": "error"}
            rules = [(defaults | options).get(it) or None for it in ["validator", *defaults, "max", "pipeline"]]
            found[name] = rules, {it["name"]: describe(it) for it in indexes if it["name"] != "_id_"}, documents
    return found


def assert_equal(one, other):
    one, other = contents(one), contents(other)
    assert one.keys() == other.keys(), (one.keys(), other.keys())
    for name in one:
        assert one[name][:2] == other[name][:2], (name, one[name][:2], other[name][:2])
        assert one[name][2] == other[name][2], (name, [it for it in zip(one[name][2], other[name][2]) if it[0] != it[1]][:3])


def refused(code, action):
    try:
        action()
    except OperationFailure as error:
        assert error.code == code, error
    else:
        raise AssertionError(f"no error {code}")


def check_names_all_obstacles(server, mongodb, source, target):
    script = {"$function": {"body": "function() {}", "args": [], "lang": "js"}}
    source.bad.command("create", "scripted", viewOn="taken", pipeline=[{"$set": {"n": script}}])
    source.bad.taken.insert_one({})
    target.bad.taken.insert_one({})
    source.bad.command("create", "report", viewOn="taken", pipeline=[])
    target.bad.report.insert_one({})
    watching = target.watch()
    source.bad.events.insert_one({})
    shell(server, "millpond topic create bad.events")
    output = shell(server, f"millpond migrate mongodb '{mongodb.uri}' --skip-users", 1)
    for text in ["bad.taken: Millpond has documents", "bad.report: Millpond has documents",
                 "bad.events: Millpond has a topic", "bad.scripted: its options"]:
        assert text in output, output
    assert watching.try_next() is None and target.config.list_collection_names(filter={"name": {"$regex": "Check"}}) == []
    unreachable = "millpond migrate mongodb 'mongodb://127.0.0.1:1/?serverSelectionTimeoutMS=100'"
    assert "check the address" in shell(server, unreachable, 69)


def change_shapes_behind_the_runner(server, mongodb, shop, runner):
    shop.repaired.insert_one({"_id": 1, "at": [500, 500]})
    shop.command("create", "changeling", viewOn="orders", pipeline=[])
    shell(server, "millpond migrate wait")
    runner.kill()
    shop.repaired.replace_one({"_id": 1}, {"at": {}})
    shop.repaired.create_index([("at", "2dsphere")])
    shop.changeling.drop()
    shop.changeling.insert_one({})
    assert "another selection" in shell(server, f"millpond migrate mongodb '{mongodb.uri}' --include scratch", 1)
    runner.start()


def move(server, mongodb, source, target, rng):
    assert "has passed" in shell(server, guide(GUIDE, "Check what can move"), URI=mongodb.uri)
    application = Application(source, 1)
    application.start()
    with Runner(server, "mongodb", guide(GUIDE, "Copy and follow"), URI=mongodb.uri) as runner:
        assert "another process" in shell(server, runner.script, 1, URI=mongodb.uri)
        for _ in range(KILLS - 2):
            time.sleep(2 * rng.random())
            runner.kill()
            runner.start()
        shell(server, guide(GUIDE, "Copy and follow", 1))
        assert not runner.status()["stopped"]
        for name in ["orders", "log", "readings"]:
            refused(INVALID_DOCUMENT, lambda: target.shop[name].insert_one({"t": LONG_AGO}))
        change_shapes_behind_the_runner(server, mongodb, source.shop, runner)
        assert "add --block-all" in shell(server, "millpond migrate cutover", 1)
        assert target.shop.sessions.index_information()["at_1"]["expireAfterSeconds"] > 3600
        assert "still" in shell(server, "millpond migrate cutover --clients-stopped", 1)
        target.shop.clustered.delete_one({"_id": 7})
        runner.cut_over_under_kills(guide(GUIDE, "Cut over"), rng, kills=2)
    application.stop()
    refused(WRITES_BLOCKED, lambda: source.shop.orders.insert_one({}))
    assert target.shop.orders.count_documents({"_id": {"$in": application.acknowledged}}) == len(application.acknowledged)
    assert "scratch" not in target.list_database_names()
    for database, password in [("shop", "secret"), ("blog", "other")]:
        for mechanism in ["SCRAM-SHA-1", "SCRAM-SHA-256"]:
            login = {"username": "app", "password": password, "authSource": database, "authMechanism": mechanism}
            with pymongo.MongoClient(server.address, **login) as client:
                users = client.admin.command("connectionStatus")["authInfo"]["authenticatedUsers"]
                assert users == [{"user": "app", "db": database}]


def move_back(server, mongodb, source, target):
    application = Application(target, 2)
    application.start()
    target.shop.added.insert_one({"_id": "after the cut-over"})
    for database in [target.shop, target.unrelated]:
        database.purged.insert_one({})
        database.purged.drop()
        database.command("purgeCollection", "purged")
    with Runner(server, "mongodb-reverse", guide(GUIDE, "Keep the way back open"), URI=mongodb.uri) as runner:
        for _ in range(2):
            shell(server, "millpond migrate wait")
            runner.kill()
            runner.start()
        assert "--clients-stopped" in shell(server, "millpond migrate cutover", 1)
        application.stop()
        source.shop.mixed.insert_one({"_id": "only at MongoDB"})
        assert "--verify-all" in shell(server, guide(GUIDE, "Keep the way back open", 1), 1)
        assert source.shop.mixed.delete_one({"_id": "only at MongoDB"}).deleted_count == 1
        print(shell(server, guide(GUIDE, "Keep the way back open", 1)))
        assert runner.process.wait() == 0
    assert_equal(mongodb.uri, server.address)
    source.shop.orders.insert_one({})
    assert "no migration" in shell(server, "millpond migrate cutover mongodb", 1)


with tempfile.TemporaryDirectory() as directory:
    with MongoDb(MONGOD, directory, PORT + 4, SHARDS) as mongodb, Server(PROGRAM, directory, PORT, cores=2) as server:
        source, target = pymongo.MongoClient(mongodb.uri), pymongo.MongoClient(server.address)
        fill(source)
        check_names_all_obstacles(server, mongodb, source, target)
        move(server, mongodb, source, target, random.Random(0))
        assert_equal(mongodb.uri, server.address)
        move_back(server, mongodb, source, target)
