"""Projections. Each test of cluster.rs runs one function."""

import collections
import itertools
import json
import os
import random
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

import pymongo
from nodes import NODES, TEST, cli, values
from support import fails
from waiting import until


def produce(topic, *records):
    lines = [it if isinstance(it, str) else json.dumps(it) for it in records]
    cli("produce", topic, input="\n".join(lines))


def project(db, name, topic, pipeline, **options):
    cli("topic", "create", topic, "--partitions", "1", "--if-not-exists")
    return db.command("createProjection", name, source={"topic": topic}, pipeline=pipeline, **options)["version"]


def caught_up(db, name):
    """Waits until no version lags. Returns the description of the newest."""
    db.command("alterProjection", name, action="wait")
    newest = db.command("listProjections", name)["projections"][-1]
    assert newest["lag"] == 0, newest
    return newest


def results(db, name):
    caught_up(db, name)
    return list(db[name].find().sort("_id"))


def groups_equal_an_aggregation(db):
    group = {"_id": "$k", "count": {"$count": {}}}
    group |= {name: {"$" + name: "$v"} for name in ["sum", "min", "max", "avg", "first", "last", "push"]}
    pipeline = [
        {"$match": {"k": {"$ne": 3}}},
        {"$group": group | {"set": {"$addToSet": "$v"}}},
        {"$set": {"set": {"$sortArray": {"input": "$set", "sortBy": 1}}}},
    ]
    project(db, "groups", "numbers", pipeline)
    for _ in range(4):
        batch = [{"k": random.randrange(5), "v": random.choice([1, 2, 7, -3, None, "x"])} for _ in range(12)]
        produce("numbers", *batch)
        db.numbers.insert_many(batch)
        assert results(db, "groups") == list(db.numbers.aggregate([*pipeline, {"$sort": {"_id": 1}}]))


def bad_records_are_quarantined_and_retried(db):
    db.rates.insert_many([{"_id": "a", "rate": 2}, {"_id": "b", "rate": 0}])
    join = {"$lookup": {"from": "rates", "localField": "unit", "foreignField": "_id", "as": "rates"}}
    total = {"$sum": {"$divide": ["$n", {"$first": "$rates.rate"}]}}
    project(db, "total", "amounts", [join, {"$group": {"_id": None, "total": total}}])
    good = {"unit": "a", "n": 2}
    produce("amounts", good, "not JSON", good, {"unit": "b", "n": 50}, good, good)
    assert results(db, "total") == [{"_id": None, "total": 4}]
    described = caught_up(db, "total")
    assert (described["records"], described["quarantined"]) == (6, 2)
    until(lambda: values(described["quarantine"]) == ["not JSON", '{"unit": "b", "n": 50}'])
    db.rates.update_one({"_id": "b"}, {"$set": {"rate": 5}})
    for _ in range(2):
        cli("projection", "retry", "shop.total")
        assert results(db, "total") == [{"_id": None, "total": 14}]


def costly_records():
    """One record needs too much memory for an expression, and another for its transaction."""
    db = NODES[0].client.shop
    numbers = {"$set": {"n": {"$range": [0, "$n"]}}}
    project(db, "numbers", "counts", [numbers, {"$unwind": "$n"}, {"$project": {"_id": "$n"}}])
    produce("counts", {"n": 1}, {"n": 2_000_000_000}, {"n": 20_000}, {"n": 2})
    until(lambda: db.numbers.count_documents({}) == 2)
    described = caught_up(db, "numbers")
    assert (described["records"], described["quarantined"], described["error"]) == (4, 2, None)


def late_records_are_dropped(db):
    window = {"field": "at", "seconds": 60, "graceSeconds": 30, "late": "drop"}
    project(db, "minutes", "clicks", [{"$group": {"_id": "$_window.start", "n": {"$sum": 1}}}], window=window)
    produce("clicks", *({"at": 1000 * it} for it in [0, 59, 70, 5, 90, 6]), {"at": "1970-01-01T00:01:01Z"})
    assert results(db, "minutes") == [{"_id": datetime(1970, 1, 1, 0, it), "n": 3} for it in range(2)]
    assert caught_up(db, "minutes")["late"] == 1


def a_collection_is_followed_and_changes_are_emitted(db):
    cli("topic", "create", "open-orders", "--partitions", "1")
    db.orders.insert_many({"_id": n, "open": True, "n": n} for n in range(3))
    pipeline = [{"$match": {"open": True}}, {"$project": {"n": 1}}]
    db.command("createProjection", "open", source={"collection": "orders"}, pipeline=pipeline, emit="open-orders")
    assert results(db, "open") == [{"_id": n, "n": n} for n in range(3)]
    db.orders.update_one({"_id": 0}, {"$set": {"open": False}})
    db.orders.delete_one({"_id": 1})
    db.orders.update_one({"_id": 2}, {"$set": {"n": 9}})
    assert results(db, "open") == [{"_id": 2, "n": 9}]
    until(lambda: values("open-orders")[3:] == ["", "", '{"_id":2,"n":9}'])


def versions_are_swapped_and_rolled_back(db):
    count = lambda step: [{"$group": {"_id": 0, "n": {"$sum": step}}}]
    assert [project(db, "count", "ticks", count(1)) for _ in range(2)] == [1, 1]
    produce("ticks", *[{}] * 5)
    assert results(db, "count") == [{"_id": 0, "n": 5}]
    with tempfile.NamedTemporaryFile("w") as file:
        json.dump({"source": {"topic": "ticks"}, "pipeline": count(10)}, file)
        file.flush()
        cli("projection", "create", "shop.count", file.name)
    for command, expected in [("list", 5), ("swap", 50), ("rollback", 5)]:
        cli("projection", command, *["shop.count"] * (command != "list"))
        assert db.count.find_one()["n"] == expected
    cli("projection", "replay", "shop.count", "--from", "3")
    cli("projection", "swap", "shop.count")
    assert db.count.find_one()["n"] == 20
    with fails(20):
        db.command("dropProjection", "count", version=3)

    cli("projection", "pause", "shop.count")
    assert cli("projection", "describe", "shop.count").count("paused") == 3
    cli("projection", "resume", "shop.count")
    produce("ticks", {})
    assert results(db, "count") == [{"_id": 0, "n": 30}]
    cli("projection", "delete", "shop.count")
    assert not [name for name in db.list_collection_names() if name.startswith("count")]


def invalid_definitions_are_refused(db):
    for code, name, definition in [
        (26, "a", {"source": {"topic": "missing"}}),
        (2, "a", {"source": {"topic": "ticks"}, "pipeline": [{"$sort": {"n": 1}}]}),
        (2, "a", {"source": {"topic": "ticks"}, "pipelines": []}),
        (72, "a", {"source": {"topic": "ticks"}, "emit": "ticks"}),
        (48, "orders", {"source": {"topic": "ticks"}}),
    ]:
        with fails(code):
            db.command("createProjection", name, **definition)


def names_of_others_are_left_alone(db):
    db["taken.v1"].insert_one({"_id": "secret"})
    assert project(db, "taken", "ticks", [{"$group": {"_id": 0}}]) == 2
    assert results(db, "taken") == [{"_id": 0}]
    db.client.admin.command("renameCollection", "shop.taken.v2", to="other.taken.v2")
    assert db.client.other.command("listProjections")["projections"] == []
    with fails(20):
        db.client.config.projections.drop()
    with fails(20):
        db.client.config.command("convertToCapped", "projections", size=4096)
    project(db, "orphan", "brief", [])
    cli("topic", "delete", "brief", "--yes")
    with fails(96):
        db.command("alterProjection", "orphan", action="swap")


def a_renamed_source_is_not_followed(db):
    db.source.insert_one({"_id": 0})
    db.command("createProjection", "copy", source={"collection": "source"})
    assert results(db, "copy") == [{"_id": 0}]
    db.client.admin.command("renameCollection", "shop.source", to="private.source")
    assert "renamed" in db.command("listProjections", "copy")["projections"][0]["error"]
    # A worker that went on would have had several turns by the time that another has caught up.
    private = db.client.private
    private.command("createProjection", "copy", source={"collection": "source"})
    for number in range(1, 4):
        private.source.insert_one({"_id": number})
        assert len(results(private, "copy")) == number + 1
    assert list(db.copy.find()) == [{"_id": 0}]


def lifecycle():
    db = NODES[0].client.shop
    groups_equal_an_aggregation(db)
    bad_records_are_quarantined_and_retried(db)
    late_records_are_dropped(db)
    a_collection_is_followed_and_changes_are_emitted(db)
    versions_are_swapped_and_rolled_back(db)
    invalid_definitions_are_refused(db)
    names_of_others_are_left_alone(db)
    a_renamed_source_is_not_followed(db)


def kills():
    """Sums up a topic while nodes are killed. Then swaps versions while a client reads."""
    db = pymongo.MongoClient([node.address for node in NODES], heartbeatFrequencyMS=500).shop
    for topic in ["sales", "totals"]:
        cli("topic", "create", topic, "--partitions", "3")
    group = {"_id": "$item", "count": {"$sum": 1}, "sum": {"$sum": "$n"}}
    project(db, "totals", "sales", [{"$group": group}], emit="totals")
    done, sent = threading.Event(), []

    def sell():
        while not done.is_set():
            produce("sales", *({"item": random.randrange(8), "n": random.randrange(99)} for _ in range(20)), "bad")
            sent.append(20)

    count = int(os.environ.get("PROJECTION_KILLS", len(NODES)))
    with ThreadPoolExecutor() as pool:
        selling = pool.submit(sell)
        try:
            for node, action in itertools.product(itertools.islice(itertools.cycle(NODES), count), ["kill", "start"]):
                goal = len(sent) + random.randrange(2, 9)
                until(lambda: len(sent) >= goal or selling.done())
                node.request(action)
        finally:
            done.set()
            selling.result()

    log = values("sales")
    expected = [{"_id": item, "count": 0, "sum": 0} for item in range(8)]
    for sale in (json.loads(line) for line in log if line != "bad"):
        expected[sale["item"]]["count"] += 1
        expected[sale["item"]]["sum"] += sale["n"]
    assert results(db, "totals") == expected
    until(lambda: len(values("shop.totals.v1.quarantine")) == log.count("bad"))

    def emitted():
        counts = collections.defaultdict(list)
        for event in map(json.loads, values("totals")):
            counts[event["_id"]].append(event["count"])
        assert all(it == sorted(set(it)) for it in counts.values()), "an event is repeated or out of order"
        return [counts[item][-1] for item in range(8)]

    until(lambda: emitted() == [it["count"] for it in expected])

    def read():
        while not done.is_set():
            found = list(db.totals.find().sort("_id"))
            assert found in (expected, second), found
            seen.add(found == second)

    second, seen = [it | {"new": True} for it in expected], set()
    done.clear()
    with ThreadPoolExecutor() as pool:
        reading = pool.submit(read)
        try:
            until(lambda: seen or reading.done())
            project(db, "totals", "sales", [{"$group": group}, {"$set": {"new": True}}])
            db.command("alterProjection", "totals", action="swap")
            until(lambda: len(seen) == 2 or reading.done())
        finally:
            done.set()
            reading.result()
    print(f"records={len(log)},kills={count}", file=sys.stderr)


globals()[TEST]()
