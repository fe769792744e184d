"""Runs the commands of the guide to backups, and checks the data after each step.

    guide.py PROGRAM PORT GUIDE
"""

import json
import shutil
import sys
import tempfile
from pathlib import Path

from common import committed, consumer, now_ms, read, refused, shell
from confluent_kafka import Producer, TopicPartition
from launcher import Server
from pymongo import MongoClient
from waiting import until

PROGRAM, PORT, GUIDE = sys.argv[1], int(sys.argv[2]), Path(sys.argv[3]).read_text()
ORDERS = 300
REPOSITORY = "--from backups/prod --key-file backup.key"


def commands(heading, number=0):
    return GUIDE.split(f"## {heading}\n")[1].split("```sh\n")[1 + number].split("```")[0]


def mongo(server, **login):
    return MongoClient(server.address, directConnection=True, **login)


def contents(collection):
    return list(collection.find().sort("_id"))


def produce(server, topic, values):
    producer = Producer({"bootstrap.servers": server.address})
    for value in values:
        producer.produce(topic, json.dumps({"amount": value}))
    assert producer.flush(60) == 0


def total(shop):
    shop.command("alterProjection", "total", action="wait")
    return shop.total.find_one()["sum"]


def fill(server, shop):
    shop.orders.create_index("code", unique=True)
    shop.orders.insert_many({"_id": n, "code": f"c{n}", "price": n} for n in range(ORDERS))
    shop.client.admin.command("shardCollection", "shop.wide", key={"_id": "hashed"}, numInitialChunks=3)
    shop.wide.insert_many({"_id": n} for n in range(50))
    shop.create_collection("log", capped=True, size=4096, max=3).insert_many({"_id": -n} for n in range(5))
    shop.command("create", "cheap", viewOn="orders", pipeline=[{"$match": {"price": {"$lt": 2}}}])
    shop.command("createUser", "ann", pwd="secret", roles=["read"])
    shell(server, "millpond topic create payments; millpond topic create sales")
    for topic in ["payments", "sales"]:
        produce(server, topic, range(10))
    sums = [{"$group": {"_id": None, "sum": {"$sum": "$amount"}}}]
    shop.command("createProjection", "total", source={"topic": "sales"}, pipeline=sums)
    shop.command("createProjection", "ids", source={"collection": "orders"}, pipeline=[{"$project": {"_id": 1}}])
    reader = consumer(server.address, "billing")
    reader.commit(offsets=[TopicPartition("payments", 0, 7)], asynchronous=False)
    reader.close()


def undo(server, shop):
    """Returns a time before the mistake, and the orders at that time."""
    before, time_ms = contents(shop.orders), now_ms(server)
    shop.orders.delete_many({"_id": {"$lt": 100}})
    shop.orders.update_many({"_id": {"$gte": 200}}, {"$set": {"price": 0}})
    times = {"FROM": str(time_ms + 1), "TO": str(now_ms(server))}
    shop.orders.update_one({"_id": 200}, {"$set": {"paid": True}})
    shop.orders.update_one({"_id": 201}, {"$set": {"price": 77}})
    listed = shell(server, commands("Undo a mistaken delete or update")).stdout.splitlines()
    assert sum(int(line.split()[3]) for line in listed[1:]) == 100, listed

    script, mistaken = commands("Undo a mistaken delete or update", 1), contents(shop.orders)
    shown = shell(server, script.replace(" --yes", " </dev/null"), **times).stdout
    assert "put back 100" in shown and "revert 99" in shown and "fields in 1 " in shown, shown
    assert contents(shop.orders) == mistaken
    later = {200: {"paid": True}, 201: {"price": 77}}
    for _ in range(2):
        shell(server, script, **times)
        assert contents(shop.orders) == [it | later.get(it["_id"], {}) for it in before]
    return time_ms, before


def restore_parts(server, shop, time_ms, before):
    heading = "Restore a database, a collection or a topic"
    shell(server, commands(heading), TIME=str(time_ms))
    assert contents(shop.orders_before) == before
    assert shop.orders_before.index_information() == shop.orders.index_information()
    assert shop.orders_before.estimated_document_count() == ORDERS

    refused(server, "millpond restore payments", "overwrites nothing")
    produce(server, "payments", [10])
    payments = read(server.address, "payments")
    shell(server, "millpond topic delete payments --yes")
    shell(server, commands(heading, 1))
    assert read(server.address, "payments") == payments and len(payments) == 11
    assert committed(server.address, "billing", "payments") == 7
    produce(server, "payments", [11])
    assert read(server.address, "payments")[-1][0] == 11

    time_ms = now_ms(server)
    produce(server, "payments", [12])
    shell(server, "millpond topic delete payments --yes")
    shell(server, f"millpond restore payments --at {time_ms} --offset-gap 5000000000")
    produce(server, "payments", [13])
    assert [offset for offset, _ in read(server.address, "payments")] == [*range(12), 5_000_000_013]

    gone = shop.client.gone
    gone.a.insert_one({"_id": 1})
    gone.b.insert_one({"_id": "last"})
    shop.client.drop_database("gone")
    shell(server, "millpond restore gone; millpond restore finish")
    assert (contents(gone.a), contents(gone.b)) == ([{"_id": 1}], [{"_id": "last"}])


def check_refusals(server):
    """Each leaves the cluster empty."""
    shell(server, "printf '%064d' 0 >other.key")
    refused(server, "millpond restore --from backups/prod --key-file other.key", "key does not fit")
    refused(server, "millpond restore --from nowhere --key-file backup.key", "no repository")
    refused(server, f"millpond restore {REPOSITORY} --at 2020-01-01", "outside the restorable times")
    refused(server, f"millpond restore shop.nothing {REPOSITORY}", "has no database, collection or topic")
    largest = max((server.directory / "backups/prod/data").iterdir(), key=lambda it: it.stat().st_size)
    whole = largest.read_bytes()
    for damage in [lambda: largest.write_bytes(whole[::-1]), largest.unlink]:
        damage()
        refused(server, f"millpond restore {REPOSITORY}", largest.name)
        refused(server, "millpond backup verify backups/prod --key-file backup.key", largest.name)
    largest.write_bytes(whole)
    assert "shop" not in mongo(server).list_database_names()
    refused(server, "millpond backup enable backups/prod --key-file backup.key", "another cluster")


def restore_all(server, expected):
    check_refusals(server)
    restore, *rest = commands("Restore a whole cluster").splitlines()
    shell(server, restore)
    shop = mongo(server).shop
    assert {name: contents(shop[name]) for name in expected} == expected
    assert mongo(server, username="ann", password="secret", authSource="shop").shop.cheap.count_documents({}) == 2
    assert committed(server.address, "billing", "payments") == 7
    shell(server, "\n".join(rest))

    with shop.orders.watch() as stream:
        shop.orders.insert_one({"_id": "new", "code": "new"})
        assert stream.next()["documentKey"] == {"_id": "new"}
    assert shop.orders.find({"code": "c5"}).explain()["executionStats"]["totalDocsExamined"] == 1
    shop.log.insert_one({"_id": -9})
    assert [it["_id"] for it in shop.log.find()] == [-3, -4, -9]
    produce(server, "sales", [100])
    assert total(shop) == sum(range(10)) + 100
    until(lambda: shop.ids.count_documents({}) == ORDERS + 1, "the projection stands still")
    assert [it["missed"] for it in shop.command("listProjections")["projections"]] == [0, 0]
    shell(server, "millpond backup drill")


with tempfile.TemporaryDirectory() as directory:
    with Server(PROGRAM, directory, PORT, cores=2) as server:
        shop = mongo(server).shop
        fill(server, shop)
        shell(server, commands("Turn the backup on"))
        restore_parts(server, shop, *undo(server, shop))
        shell(server, "millpond backup flush")
        shell(server, commands("Check the backup"))
        shell(server, "millpond restore shop.wide --as copied.wide --from backups/far-away --key-file backup.key")
        expected = {name: contents(shop[name]) for name in ["orders", "orders_before", "wide", "log"]}
        assert contents(shop.client.copied.wide) == expected["wide"]
        shell(server, "millpond backup flush")
    shutil.rmtree(server.data)
    with Server(PROGRAM, directory, PORT + 4) as server:
        restore_all(server, expected)
