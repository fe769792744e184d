"""Restores and undo where they meet other features. Each case has a node of its own.

    crossings.py PROGRAM PORT
"""

import os
import sys
import tempfile
from contextlib import contextmanager

from bson import Timestamp
from common import consumer, now_ms, read, refused, reported, shell
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from launcher import Server
from pymongo import MongoClient
from waiting import until

PROGRAM, PORT = sys.argv[1], int(sys.argv[2])
ENABLE = "millpond backup enable repository --key-file key"


def produce(server, topic, *values):
    producer = Producer({"bootstrap.servers": server.address})
    for value in values:
        producer.produce(topic, value)
        assert producer.flush(60) == 0


def values(server, topic):
    return [value.decode() for _, value in read(server.address, topic)]


def contents(database):
    return {name: database[name].distinct("_id") for name in database.list_collection_names()}


@contextmanager
def outage(server):
    repository, away = server.directory / "repository", server.directory / "away"
    repository.rename(away)
    repository.touch()
    yield
    repository.unlink()
    away.rename(repository)


def dropped_database_has_its_last_writes_and_names_earlier_drops(server, shop):
    for name in ["purged", "staged", "orders"]:
        shop[name].insert_one({"_id": 1})
    shop.purged.drop()
    shop.command("purgeCollection", "purged")
    shop.staged.rename("live")
    shop.orders.insert_one({"_id": 2})
    shop.client.drop_database("shop")
    assert "dropped earlier, shop.purged:" in shell(server, "millpond restore shop").stderr
    assert contents(shop) == {"live": [1], "orders": [1, 2]}


def topic_that_is_deleted_in_an_outage_is_never_restored_silently_short(server, _):
    shell(server, "millpond topic create events")
    produce(server, "events", "saved")
    shell(server, "millpond backup flush")
    with outage(server):
        produce(server, "events", "lost")
        time_ms = now_ms(server)
        shell(server, "millpond topic delete events --yes")
        refused(server, "millpond restore events", "the backup reaches only to")
    shell(server, "millpond backup flush")
    for at in ["", f"--at {time_ms}"]:
        refused(server, f"millpond restore events {at}", "lacks records of events-0")
    assert "records may be missing" in shell(server, "millpond restore events --incomplete").stderr
    assert values(server, "events") == ["saved"]


def times_without_a_backup_are_a_gap_and_the_settings_stay(server, shop):
    shop.orders.insert_one({})
    shell(server, f"{ENABLE} --keep 365d; millpond backup disable")
    time_ms = now_ms(server)
    shell(server, ENABLE)
    refused(server, f"millpond restore shop --as copy --at {time_ms}", "the backup was off")
    backup = reported(server, "millpond backup status")["backup"]
    assert backup["keepMs"] == 365 * 86_400_000 and len(backup["gaps"]) == 1, backup


def topic_is_restored_between_its_trim_and_a_later_record(server, _):
    shell(server, "millpond topic create events")
    produce(server, "events", "trimmed", "kept")
    reader, admin = consumer(server.address, "far ahead"), AdminClient({"bootstrap.servers": server.address})
    reader.commit(offsets=[TopicPartition("events", 0, 1000)], asynchronous=False)
    reader.close()
    for deletion in admin.delete_records([TopicPartition("events", 0, 1)]).values():
        deletion.result()
    time_ms = now_ms(server)
    produce(server, "events", "later")
    shell(server, f"millpond topic delete events --yes; millpond restore events --at {time_ms}")
    assert values(server, "events") == ["kept"]


def projection_is_restored_with_its_results(server, shop):
    shell(server, "millpond topic create sales")
    count = [{"$group": {"_id": None, "n": {"$sum": 1}}}]
    shop.command("createProjection", "count", source={"topic": "sales"}, pipeline=count)
    times = []
    for _ in range(2):
        produce(server, "sales", "{}")
        shop.command("alterProjection", "count", action="wait")
        times.append(now_ms(server))
    shell(server, f"millpond restore shop.count --at {times[0]} --as shop.earlier")
    assert (shop.earlier.find_one()["n"], shop["count"].find_one()["n"]) == (1, 2)


def restore_disturbs_no_client_and_keeps_its_names(server, shop):
    shop.large.insert_many({"_id": n, "text": os.urandom(100_000)} for n in range(200))
    shop.orders.insert_one({"_id": 0})
    with shop.watch() as stream:
        shop.client.admin.command("restore", "shop.large", **{"as": "shop.beside"})
        until(lambda: "shop.beside" in shell(server, "millpond topic list").stdout, "no name is reserved")
        with outage(server):
            assert reported(server, "millpond restore status")["state"] != "done"
            shop.orders.insert_one({"_id": 1})
            assert stream.next()["documentKey"] == {"_id": 1}
            assert shop.command("dbStats")["collections"] == 2
        shell(server, "millpond restore status --wait")
        shop.beside.insert_one({"_id": "new"})
        assert stream.next()["documentKey"] == {"_id": "new"}
    refused(server, "millpond restore shop.large --as admin.system.users", "is reserved")


def certificate_user_is_restored(server, shop):
    shop.client["$external"].command("createUser", "CN=bob", roles=[{"role": "read", "db": "shop"}])
    users = lambda it: MongoClient(it.address).admin.command("usersInfo", {"forAllDBs": True})["users"]
    shell(server, "millpond backup flush")
    with Server(PROGRAM, server.directory, PORT + 2) as other:
        shell(other, "millpond restore --from repository --key-file key")
        assert [it["roles"] for it in users(other)] == [[{"role": "read", "db": "shop"}]]


def undo_restores_each_document_exactly(server, shop):
    def check(collection, mistake, options=""):
        before, time_ms = sorted(map(repr, collection.find())), now_ms(server)
        mistake()
        shell(server, f"millpond undo {collection.full_name} --from {time_ms + 1} --yes {options}")
        assert sorted(map(repr, collection.find())) == before, collection.name

    shop.client.admin.command("shardCollection", "shop.wide", key={"k": "hashed"}, numInitialChunks=4)
    shop.wide.insert_many({"_id": 1, "k": k, "v": k} for k in range(4))
    check(shop.wide, lambda: shop.wide.update_many({}, {"$set": {"v": -1}}))
    check(shop.wide, lambda: shop.wide.delete_one({"k": 3}))

    names = shop.create_collection("names", collation={"locale": "en", "strength": 2})
    names.insert_many({"_id": n, "name": name} for n, name in enumerate(["ann", "ANN", "bob"]))
    check(names, lambda: names.delete_many({"name": "Ann"}), """--query '{"name": "Ann"}'""")

    shop.odd.insert_one({"_id": 1, "$price": 1})
    shop.odd.update_one({}, {"$set": {"at": Timestamp(0, 0)}})
    check(shop.odd, lambda: shop.odd.update_one({}, {"$set": {"oops": 1}}))
    check(shop.odd, lambda: shop.odd.delete_one({}))

    shop.seats.create_index("seat", unique=True)
    shop.seats.insert_many({"_id": n, "seat": n} for n in range(20))
    check(shop.seats, lambda: shop.seats.update_many({}, {"$inc": {"seat": -1}}))

    shop.create_collection("log", capped=True, size=4096)
    refused(server, "millpond undo shop.log --from 1s --yes", "is capped")


def undo_puts_back_the_last_versions_from_the_history_and_from_the_backup(server, shop):
    for loses_history in [False, True]:
        shop.orders.insert_one({"_id": "old"})
        undo = f"millpond undo shop.orders --only deletes --yes --from {now_ms(server) + 1}"
        shop.orders.update_one({}, {"$set": {"paid": True}})
        shop.orders.insert_one({"_id": "young"})
        now_ms(server)
        shop.orders.delete_many({})
        undo += f" --to {now_ms(server)}"
        if loses_history:
            shop.orders.drop()
            shop.command("purgeCollection", "orders")
            shop.create_collection("orders")
        assert ("temporary database" in shell(server, undo).stderr) == loses_history
        assert list(shop.orders.find()) == [{"_id": "old", "paid": True}, {"_id": "young"}]
        shop.orders.delete_many({})
    assert "undo_" not in shell(server, "millpond topic list; millpond collection dropped").stdout


CASES = {name: it for name, it in globals().items() if name.count("_") > 2 and callable(it)}
for name in sys.argv[3:] or CASES:
    print(name, flush=True)
    with tempfile.TemporaryDirectory() as directory, Server(PROGRAM, directory, PORT) as server:
        shell(server, ENABLE)
        CASES[name](server, MongoClient(server.address, directConnection=True).shop)
