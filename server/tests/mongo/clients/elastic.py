"""Splits, merges and moves of shards, with real drivers. Each test of cluster.rs runs one function."""

import json
import os
import random
import re
import shlex
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timezone
from pathlib import Path
from urllib.request import urlopen

import pymongo
from bson import Int64, MaxKey, MinKey, ObjectId, json_util
from confluent_kafka import Consumer, KafkaError, TopicPartition
from nodes import NODES, TEST, cli
from pymongo import ReadPreference, ReturnDocument
from pymongo.errors import AutoReconnect, PyMongoError
from support import fails
from waiting import until

CLIENT = pymongo.MongoClient([node.address for node in NODES], heartbeatFrequencyMS=500)
ADMIN = CLIENT.admin
KAFKA = {
    "bootstrap.servers": ",".join(node.address for node in NODES),
    "auto.offset.reset": "earliest",
    "log_level": 0,
}


def serving(collection):
    chunks = ADMIN.command("listChunks", collection.full_name)["chunks"]
    return [it for it in chunks if it["state"] == "serving"]


def consumed(topic, start=0):
    """Returns the records from an offset to the end."""
    consumer = Consumer(KAFKA | {"group.id": "table", "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, 0, start)])
    records = []
    while not (record := consumer.poll(30)).error():
        records.append(record)
    assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
    consumer.close()
    return records


def table(records):
    last = {json_util.loads(it.key()): it.value() and json_util.loads(it.value()) for it in records}
    return {key: value for key, value in last.items() if value}


def by_id(collection):
    return {it["_id"]: it for it in collection.find()}


def commands():
    """A split collection answers as a whole one does."""
    whole, split = CLIENT.shop.whole, CLIENT.shop.split
    for it in whole, split:
        it.insert_many({"_id": n, "k": n * 37 % 500, "g": n % 7, "text": f"w{n % 9}"} for n in range(500))
        it.create_index("k")
        it.create_index([("text", "text")])
    CLIENT.shop.command("createProjection", "totals", source={"collection": "split"}, pipeline=[{"$match": {"g": 1}}])
    before = CLIENT.shop.command("find", "split", readConcern={"level": "snapshot"}, limit=1)
    stream, cursor = split.watch(), split.find().sort("k").batch_size(10)
    next(cursor)

    ADMIN.command("split", "shop.split", middle={"_id": 100})
    cli("collection", "split", "shop.split", "--shard", "2")
    cli("collection", "move", "shop.split", "--shard", "1", "--core", "1")
    cli("collection", "move", "shop.split", "--shard", "3", "--node", "3", "--core", "0")
    listed = [json.loads(it) for it in cli("collection", "shards", "shop.split", "--json").splitlines()]
    listed = [it for it in listed if it["state"] == "serving"]
    assert [it["count"] for it in listed] == [100, 200, 200], listed
    assert [it["min"]["_id"] for it in serving(split)] == [MinKey(), 100, 300]
    assert [it["k"] for it in cursor] == list(range(1, 500))
    until(lambda: serving(split)[1]["leader"] == 3)

    def run(it):
        return [
            it.update_many({"g": 3}, {"$inc": {"n": 1}}).raw_result["nModified"],
            it.update_one({"k": 37}, {"$set": {"one": 1}}, upsert=True).upserted_id,
            it.update_one({"k": -1}, {"$setOnInsert": {"_id": -5}}, upsert=True).upserted_id,
            it.update_many({"k": -2}, {"$setOnInsert": {"_id": 250.5}}, upsert=True).upserted_id,
            type(it.update_one({"k": -3}, {"$set": {"new": 1}}, upsert=True).upserted_id),
            it.delete_one({"new": 1}).deleted_count,
            it.database.command("insert", it.name, documents=[{"new": 2}])["n"],
            it.delete_many({"_id": {"$gte": ObjectId("0" * 24)}}).deleted_count,
            it.find_one_and_update({}, {"$set": {"top": 1}}, sort=[("k", -1)], return_document=True),
            it.database.command("insert", it.name, documents=[{"_id": n} for n in (-1, 600, 7, 601)])["n"],
            list(it.find({"g": 2}).sort("k", -1).skip(3).limit(20)),
            list(it.find({"_id": {"$gt": 90, "$lt": 310}}, {"k": 1})),
            list(it.aggregate([{"$group": {"_id": "$g", "n": {"$sum": "$k"}}}, {"$sort": {"_id": 1}}])),
            it.count_documents({"$text": {"$search": "w3"}}),
            sorted(it.distinct("g")),
            list(it.find().hint("k_1").min([("k", 40)]).limit(9)),
            it.find_one_and_update({"g": 1}, {"$set": {"last": 1}}, hint=[("$natural", -1)]),
            it.update_many({}, [{"$set": {"now": "$$NOW"}}]).matched_count and len(it.distinct("now")),
            it.update_many({}, {"$unset": {"now": 1}}).modified_count,
            it.estimated_document_count(),
            [index["name"] for index in it.list_indexes()],
            list(it.find()),
        ]

    assert run(split) == run(whole)
    past = {"level": "snapshot", "atClusterTime": before["cursor"]["atClusterTime"]}
    old = CLIENT.shop.command("find", "split", filter={"g": 3}, readConcern=past)["cursor"]["firstBatch"]
    assert len(old) == 71 and not any("n" in it for it in old)
    assert [next(stream)["updateDescription"]["updatedFields"] for _ in range(71)] == [{"n": 1}] * 71
    until(lambda: by_id(CLIENT.shop.totals) == {it["_id"]: it for it in split.find({"g": 1})})

    # The topic still has one partition, without a record for a copy.
    records, consumer = consumed("shop.split"), Consumer(KAFKA | {"group.id": "times"})
    assert [it.value() for it in records[:500]] == [it.value() for it in consumed("shop.whole")[:500]]
    assert len(records) == len(consumed("shop.whole")) and table(records) == by_id(split)
    assert list(consumer.list_topics("shop.split").topics["shop.split"].partitions) == [0]
    for record in records[500], records[-1]:
        at = consumer.offsets_for_times([TopicPartition("shop.split", 0, record.timestamp()[1])], 30)
        assert at[0].offset == next(it for it in records if it.timestamp() >= record.timestamp()).offset()

    CLIENT.shop.split.rename("renamed")
    ADMIN.command("mergeChunks", "shop.renamed", bounds=[{"_id": MinKey()}, {"_id": MaxKey()}])
    assert by_id(CLIENT.shop.renamed) == by_id(whole) and len(serving(CLIENT.shop.renamed)) == 1
    assert table(consumed("shop.renamed")) == by_id(whole)

    CLIENT.shop.create_collection("capped", capped=True, size=4096)
    with fails(20):
        ADMIN.command("split", "shop.capped", middle={"_id": 100})
    partitions = NODES[0].partitions()
    CLIENT.shop.renamed.drop()
    cli("collection", "purge", "shop.renamed", "--yes", "--force")
    assert NODES[0].partitions() == partitions - 8


def total(metric):
    pages = (urlopen(f"http://{it}/metrics").read().decode() for it in os.environ["HTTP"].split(","))
    lines = (line for page in pages for line in page.splitlines())
    return sum(float(line.split()[-1]) for line in lines if line.startswith(f"millpond_{metric}_total"))


def features():
    for check in unique_indexes, ordered_inserts, shard_keys, large_documents, followers, guide, balancer:
        check()


def unique_indexes():
    users = CLIENT.site.users
    users.insert_many({"_id": n, "mail": f"{n}@x", "nick": n % 999} for n in range(1000))
    users.create_index("mail", unique=True)
    for middle in 300, 600:
        ADMIN.command("split", "site.users", middle={"_id": middle})
    with fails(11000):
        users.create_index("nick", unique=True)
    assert set(users.index_information()) == {"_id_", "mail_1"}
    users.create_index("nick", sparse=True)
    CLIENT.site.command("collMod", "users", index={"name": "nick_1", "prepareUnique": True})
    with fails(359):
        CLIENT.site.command("collMod", "users", index={"name": "nick_1", "unique": True})
    users.delete_one({"_id": 999})
    CLIENT.site.command("collMod", "users", index={"name": "nick_1", "unique": True})
    assert users.update_many({}, {"$inc": {"nick": -1}}).modified_count == 999
    with fails(11000):
        users.update_one({"_id": 1}, {"$set": {"nick": 700}})
    batch = [{"_id": 2000 + n, "mail": mail} for n, mail in enumerate(["a", "5@x", "b", "a"])]
    errors = CLIENT.site.command("insert", "users", documents=batch, ordered=False)["writeErrors"]
    assert [(it["index"], it["keyValue"]) for it in errors] == [(1, {"mail": "5@x"}), (3, {"mail": "a"})]
    with CLIENT.start_session() as tx, tx.start_transaction():
        users.update_one({"_id": 2}, {"$set": {"mail": "free"}}, session=tx)
        users.update_one({"_id": 800}, {"$set": {"mail": "2@x"}}, session=tx)

    def compete(id):
        taken = 0
        for round in range(50):
            taken += CLIENT.site.command("insert", "users", documents=[{"_id": id + round + 0.5, "mail": round}])["n"]
        return taken

    with ThreadPoolExecutor(3) as pool:
        assert sum(pool.map(compete, (0, 300, 600))) == 50
    ADMIN.command("mergeChunks", "site.users", bounds=[{"_id": MinKey()}, {"_id": MaxKey()}])
    assert len(users.distinct("mail")) == users.count_documents({}) == 1051


def ordered_inserts():
    ADMIN.command("shardCollection", "site.visits", key={"_id": "hashed"}, numInitialChunks=8)
    visits = CLIENT.site.visits
    with visits.watch() as stream:
        visits.insert_many({"_id": n} for n in range(1000))
        events = [next(stream) for _ in range(1000)]
    assert [it["documentKey"]["_id"] for it in events] == list(range(1000)) and "lsid" not in events[0]
    assert len({it["clusterTime"] for it in events}) == 1, "they were not committed at once"
    batch = [{"_id": n} for n in [*range(1000, 1020), 7, 2000]]
    with CLIENT.start_session() as session:
        for number, documents in (1, batch[:15]), (1, batch[:15]), (2, batch[15:]):
            reply = CLIENT.site.command("insert", "visits", documents=documents, txnNumber=Int64(number), session=session)
            assert reply["n"] == (15 if number == 1 else 5), reply
    assert visits.count_documents({}) == 1020


def shard_keys():
    sales = CLIENT.site.sales
    sales.insert_many({"_id": n, "shop": n % 20, "day": n // 20, "item": f"i{n % 7}"} for n in range(1000))
    all, stream = by_id(sales), sales.watch()
    before = CLIENT.site.command("find", "sales", readConcern={"level": "snapshot"}, limit=1)["cursor"]["atClusterTime"]
    keys = {"shop": 1, "day": 1}, {"item": "hashed"}, {"_id": 1}
    for command, key in zip(["shardCollection", "reshardCollection", "reshardCollection"], keys):
        ADMIN.command(command, "site.sales", key=key, numInitialChunks=4)
        assert by_id(sales) == all and len(serving(sales)) == 4
        assert CLIENT.config.collections.find_one({"_id": "site.sales"})["key"] == key
        for filter, count in ({"shop": 5}, 50), ({"shop": {"$gt": 4, "$lte": 10}}, 300), ({"item": "i0"}, 143):
            assert sales.count_documents(filter) == count
        assert sales.update_one({"_id": 77}, {"$inc": {"n": 1}}).modified_count == 1
        assert next(stream)["documentKey"]["_id"] == 77
        all = by_id(sales)
        past = {"level": "snapshot", "atClusterTime": before}
        old = CLIENT.site.command("find", "sales", filter={"_id": 77}, readConcern=past)["cursor"]["firstBatch"]
        assert old == [{"_id": 77, "shop": 17, "day": 3, "item": "i0"}]
    assert len(consumed("site.sales")) == 1003
    ADMIN.command("reshardCollection", "site.sales", key={"day": 1}, numInitialChunks=6)
    assert len({it["leader"] for it in serving(sales)}) == 3
    for n in 0, 999, 1, 998:
        with CLIENT.start_session() as tx, tx.start_transaction():
            moved = sales.find_one_and_delete({"_id": n}, session=tx)
            sales.insert_one(moved | {"day": 49 - moved["day"]}, session=tx)
    assert table(consumed("site.sales")) == by_id(sales)
    sales.insert_one({"shop": [1], "day": 0})
    with fails(61):
        ADMIN.command("reshardCollection", "site.sales", key={"shop": 1})


def large_documents():
    files = CLIENT.site.files
    files.insert_many({"_id": n, "bytes": bytes(1 << 20)} for n in range(12))
    for middle in range(1, 12):
        ADMIN.command("split", "site.files", middle={"_id": middle})
    assert [it["_id"] for it in files.find(batch_size=1)] == list(range(12))


def followers():
    before = total("follower_reads")
    for mode in ReadPreference.SECONDARY, ReadPreference.NEAREST:
        notes = CLIENT.site.get_collection("notes", read_preference=mode)
        with CLIENT.start_session(causal_consistency=True) as session:
            for n in range(50):
                notes.replace_one({"_id": 1}, {"n": n}, upsert=True, session=session)
                assert notes.find_one(session=session)["n"] == n
    until(lambda: total("follower_reads") - before >= 25)


def guide():
    orders, text = CLIENT.shop.orders, (Path(__file__).parents[4] / "docs/grow-and-shrink.md").read_text()
    orders.insert_many({"_id": n} for n in range(1000))
    for line in "".join(re.findall(r"```sh\n(.*?)```", text, re.DOTALL)).splitlines():
        cli(*shlex.split(line)[1:])
    assert [(it["number"], it["count"]) for it in serving(orders)] == [(3, 1000)]
    assert ADMIN.command("balancerStatus")["splitBytes"] == 2 << 30


def balancer():
    assert "paused" in cli("cluster", "balance", "pause")
    cli("cluster", "balance", "set", "--split-size", "1GiB", "--copy-rate", "10MiB", "--busy", "60")
    status = json.loads(cli("cluster", "balance", "plan", "--json"))
    assert [status[it] for it in ("mode", "splitBytes", "copyBytesPerSecond", "busyPercent")] == ["off", 1 << 30, 10 << 20, 60]
    ADMIN.command("addShardToZone", "node2", zone="east")
    ADMIN.command("updateZoneKeyRange", "site.users", min={"_id": 500}, max={"_id": MaxKey()}, zone="east")
    ADMIN.command("split", "site.users", middle={"_id": 500})
    assert [(it.get("zone"), it["replicas"][0]) for it in serving(CLIENT.site.users)][1] == ("east", 2)
    assert [it["tags"] for it in ADMIN.command("listShards")["shards"]] == [[], ["east"], []]


def kills():
    """Hands shards over under writes, transactions, a stream, a consumer group and kills."""
    handovers, kills = (int(os.environ.get(it, n)) for it, n in [("HANDOVERS", 6), ("HANDOVER_KILLS", 2)])
    accounts, done, acknowledged, states = CLIENT.bank.accounts, threading.Event(), [], []
    repository = tempfile.TemporaryDirectory()
    key = ["--key-file", f"{repository.name}/key"]
    cli("backup", "enable", f"{repository.name}/backup", *key)
    stream = accounts.watch(max_await_time_ms=100)
    accounts.insert_many({"_id": n, "k": n, "n": 0, "balance": 100} for n in range(200))
    accounts.create_index("k")

    def count():
        while not done.is_set():
            n = random.randrange(200)
            filter = {random.choice(["_id", "k"]): n}
            try:
                after = accounts.find_one_and_update(filter, {"$inc": {"n": 1}}, return_document=ReturnDocument.AFTER)
                acknowledged.append((n, after["n"]))
            except AutoReconnect:
                # The driver retries only once, and may choose the killed node again.
                acknowledged.append((n, None))
            time.sleep(0.005)

    def transfer(tx):
        for n, amount in zip(random.sample(range(200), 2), (-3, 3)):
            accounts.update_one({"_id": n}, {"$inc": {"n": 1, "balance": amount}}, session=tx)

    def pay():
        with CLIENT.start_session() as tx:
            while not done.is_set():
                tx.with_transaction(transfer)
                time.sleep(0.01)

    events, records = [], []

    def watch():
        while not (done.is_set() and states and len(events) >= states[-1][0]):
            if event := stream.try_next():
                fields = event.get("fullDocument") or event["updateDescription"]["updatedFields"]
                events.append((event["documentKey"]["_id"], fields["n"], event["clusterTime"]))

    def consume():
        consumer = Consumer(KAFKA | {"group.id": "audit", "session.timeout.ms": 45000})
        consumer.subscribe(["bank.accounts"])
        while not (done.is_set() and states and len(records) >= states[-1][0]):
            if (record := consumer.poll(0.1)) and not record.error():
                records.append(record)
        consumer.close()

    def hand_over():
        shards = serving(accounts)
        at = random.randrange(len(shards))
        shard, last = shards[at], shards[min(at + 1, len(shards) - 1)]
        if random.random() < 0.2:
            ADMIN.command("moveChunk", "bank.accounts", chunk=shard["number"], core=1 - shard["core"])
        elif shard == last and len(shards) < 5 or len(shards) < 3:
            ADMIN.command("split", "bank.accounts", chunk=max(shards, key=lambda it: it.get("count", 0))["number"])
        else:
            pair = shards[at - 1 : at + 1] if shard == last else [shard, last]
            ADMIN.command("mergeChunks", "bank.accounts", chunks=[it["number"] for it in pair])

    def operate():
        while len(completed) < handovers or not killed.is_set():
            try:
                hand_over()
                completed.append(time.time())
            except PyMongoError as error:
                failures.append(error)
                assert len(failures) < 50 * (kills + 1), failures
                time.sleep(0.1)

    completed, failures, killed = [], [], threading.Event()
    with ThreadPoolExecutor(6) as pool:
        writers = [pool.submit(job) for job in (count, count, pay)]
        followers, operator = [pool.submit(watch), pool.submit(consume)], pool.submit(operate)
        try:
            for number in range(kills):
                until(lambda: operator.done() or len(completed) > handovers * number // kills)
                time.sleep(random.random() / 5)
                node = random.choice(NODES)
                node.request("kill")
                progress = len(acknowledged)
                until(lambda: len(acknowledged) > progress + 20 or any(it.done() for it in writers))
                node.request("start")
        finally:
            killed.set()
            operator.exception()
            done.set()
            states.append((1 << 60, None))
            [it.exception() for it in writers]
            last = by_id(accounts)
            states.append((sum(it["n"] + 1 for it in last.values()), last))
        [it.result(120) for it in writers + followers + [operator]]

    assert sum(it["balance"] for it in last.values()) == 20_000 and table(records) == last
    returned = [it for it in acknowledged if it[1]]
    assert len(set(returned)) == len(returned), "an acknowledged write was lost"
    values = [json.loads(it.value()) for it in records]
    for n, account in last.items():
        expected = list(range(account["n"] + 1))
        assert [it["n"] for it in values if it["_id"] == n] == expected
        assert [it[1] for it in events if it[0] == n] == expected
    # Each change is a write that was sent once, or a half of a transaction.
    balances, counted = {}, []
    for it in values:
        if balances.get(it["_id"]) == it["balance"]:
            counted.append((it["_id"], it["n"]))
        balances[it["_id"]] = it["balance"]
    assert set(returned) <= set(counted) and len(counted) <= len(acknowledged), "a write was repeated"
    assert [it.offset() for it in records] == sorted({it.offset() for it in records})

    cli("backup", "flush")
    moments = [completed[len(completed) // 2], random.choice(completed) - random.random() / 20]
    for number, moment in enumerate(int(it * 1000) for it in moments):
        restored, at = CLIENT.bank[f"restored{number}"], datetime.fromtimestamp(moment / 1000, timezone.utc)
        cli("restore", "bank.accounts", "--as", restored.full_name, "--at", at.isoformat(timespec="milliseconds"))
        ms = lambda time: time.time * 1000 + (time.inc >> 22)
        expected = {n: version for n, version, time in events if ms(time) <= moment}
        assert {it["_id"]: it["n"] for it in restored.find()} == expected
        restored.update_many({}, {"$set": {"later": True}})
        assert table(consumed(restored.full_name)) == by_id(restored)
    cli("backup", "drill")
    cli("backup", "disable")
    print(f"{len(completed)} handovers, {len(failures)} failed, {len(values)} changes", file=sys.stderr)


globals()[TEST]()
