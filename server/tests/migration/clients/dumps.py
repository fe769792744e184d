"""mongodump and mongorestore between a real MongoDB and Millpond, in both directions.

    dumps.py PROGRAM PORT MONGOD MONGODUMP
"""

import datetime
import random
import sys
import tempfile
from pathlib import Path

import bson
from bson import Binary, Decimal128, Int64, ObjectId, Regex, Timestamp
from common import MongoDb, shell
from launcher import Server
from pymongo import MongoClient

PROGRAM, PORT, MONGOD, TOOLS = sys.argv[1], int(sys.argv[2]), sys.argv[3], Path(sys.argv[4]).resolve().parent
START, rng = datetime.datetime(2024, 1, 1), random.Random(0)


def measurement(n):
    """Values of every type, which change at several rates, so that each kind of compression occurs."""
    slow = n // 300
    fields = {
        "int": n * rng.choice([1, -1, 1 << 16]), "long": Int64(n << 40), "same": 7, "flag": n % 7 == 0,
        "tenths": rng.randrange(-999, 999) / 10 ** rng.choice([0, 1, 2, 4, 8]), "float": rng.random(),
        "text": rng.choice(["", "a", f"word{n}", "longer than sixteen bytes"]), "bytes": Binary(rng.randbytes(6)),
        "decimal": Decimal128(f"{n}.5"), "id": ObjectId(), "stamp": Timestamp(1 + n, n % 3), "regex": Regex("a", "i"),
        "nested": {"a": n, "empty": {}, "list": [slow, {"b": n / 4}] + [1] * (slow % 3)} if n % 50 else None,
        "list": [n, "x"] if slow % 2 else {"rare": n} if n % 9 == 0 else {"other": 1},
    }
    kept = {name: value for name, value in fields.items() if name == "same" or rng.random() < 0.9}
    return {"_id": n, "t": START + datetime.timedelta(seconds=n + rng.random()), "m": {"k": slow // 4}} | kept


def series(client):
    return [sorted((name, bson.encode({"": value})) for name, value in it.items()) for it in client.shop.series.find().sort("_id")]


def time_series(server, mongodb, real, ours):
    real.shop.create_collection("series", timeseries={"timeField": "t", "metaField": "m"})
    real.shop.series.insert_many(map(measurement, range(3000)))
    expected = series(real)
    shell(server, f"{TOOLS}/mongodump --uri '{mongodb.uri}' --db shop --out theirs")
    shell(server, f"{TOOLS}/mongorestore --host {server.address} theirs")
    assert series(ours) == expected
    shell(server, f"{TOOLS}/mongodump --host {server.address} --db shop --out ours")
    shell(server, f"{TOOLS}/mongorestore --uri '{mongodb.uri}' --drop ours")
    assert series(real) == expected
    assert real.shop.series.count_documents({"t": {"$lt": START + datetime.timedelta(seconds=100)}}) == 100


def change(client):
    log = client.log
    log.a.insert_many({"_id": n, "list": [1, 2, {"x": 1}, 4], "deep": {"x": 1, "y": 2}, "pad": "p" * 200} for n in range(6))
    log.a.update_one({"_id": 0}, {"$set": {"deep.x": 5, "list.2.y": 1, "list.6": 1, "new": 1}, "$unset": {"deep.y": 1}})
    log.a.update_one({"_id": 1}, [{"$set": {"list": {"$slice": ["$list", 2]}}}])
    log.a.replace_one({"_id": 2}, {"only": 1})
    log.a.delete_one({"_id": 3})
    log.gone.insert_one({})
    with client.start_session() as session:
        session.with_transaction(lambda it: log.a.update_many({}, {"$inc": {"n": 1}}, session=it))
    log.gone.drop()
    log.a.rename("b")
    log.b.create_index("new")


def replay(server, source, target, address):
    """Restores only the oplog of some changes."""
    source.log.start.insert_one({})
    start = source.local["oplog.rs"].find_one(sort=[("$natural", -1)])["ts"]
    change(source)
    entries = source.local["oplog.rs"].find({"ts": {"$gt": start}, "ns": {"$regex": r"^(log|admin)\."}})
    (directory := Path(tempfile.mkdtemp(dir=server.directory))).joinpath("oplog.bson").write_bytes(b"".join(map(bson.encode, entries)))
    shell(server, f"{TOOLS}/mongorestore --host {address} --oplogReplay {directory}")
    assert target.log.list_collection_names() == ["b"]
    assert [*map(bson.encode, target.log.b.find().sort("_id"))] == [*map(bson.encode, source.log.b.find().sort("_id"))]
    assert target.log.b.index_information().keys() == {"_id_", "new_1"}
    for client in [source, target]:
        client.drop_database("log")


def users(server, mongodb, real, ours):
    real.shop.command("createUser", "ann", pwd="secret", roles=["read"], customData={"team": 1})
    real.shop.kept.insert_one({})
    real.shop.series.drop()
    shell(server, f"{TOOLS}/mongodump --uri '{mongodb.uri}' --oplog --out all")
    shell(server, f"{TOOLS}/mongorestore --host {server.address} --drop --preserveUUID --oplogReplay all")
    uuid = lambda client: next(client.shop.list_collections(filter={"name": "kept"}))["info"]["uuid"]
    assert uuid(ours) == uuid(real)
    ours.shop.command("createUser", "bob", pwd="other", roles=["read"])
    shell(server, f"{TOOLS}/mongodump --host {server.address} --db shop --dumpDbUsersAndRoles --out users")
    shell(server, f"{TOOLS}/mongorestore --uri '{mongodb.uri}' --db shop --drop --restoreDbUsersAndRoles users/shop")
    for address, name, password in [(server.address, "ann", "secret"), (mongodb.uri, "bob", "other")]:
        MongoClient(address, username=name, password=password, authSource="shop").admin.command("ping")


with tempfile.TemporaryDirectory() as directory, MongoDb(MONGOD, directory, PORT + 4) as mongodb:
    with Server(PROGRAM, directory, PORT, "--replica-set", "rs0") as server:
        real, ours = MongoClient(mongodb.uri), MongoClient(server.address)
        replay(server, real, ours, server.address)
        replay(server, ours, real, f"127.0.0.1:{mongodb.port}")
        time_series(server, mongodb, real, ours)
        users(server, mongodb, real, ours)
