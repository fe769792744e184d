"""Writes through Kafka's and MongoDB's protocol without a pause, and checks the result at the end.

For each line of input, it prints `written` once further writes of both kinds were acknowledged. At
the end of the input, every write must have succeeded, and must be there exactly once.
"""

import itertools
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from threading import Event

from confluent_kafka import Consumer, Producer, TopicPartition
from pymongo import MongoClient
from waiting import Deadline, until

SERVERS, TOPIC, PARTITIONS = sys.argv[1], "events", 3
# Enough writes to reach each partition and, almost certainly, each shard.
STEP = 12
# Leaves CPU time to the nodes.
PAUSE_SECONDS = 0.005

client = MongoClient(f"mongodb://{SERVERS}", heartbeatFrequencyMS=500)
client.admin.command("shardCollection", "shop.orders", key={"_id": "hashed"})
orders, totals = client.shop.orders, client.shop.totals
totals.insert_one({"_id": "orders", "count": 0})
producer = Producer({"bootstrap.servers": SERVERS, "enable.idempotence": True, "linger.ms": 0})
ending, acknowledged = Event(), {"kafka": 0, "mongo": 0}


def produce(number):
    errors = []
    on_delivery = lambda error, _: errors.append(error)
    producer.produce(TOPIC, str(number), partition=number % PARTITIONS, on_delivery=on_delivery)
    producer.flush(60)
    assert errors == [None], errors


def insert(number):
    orders.insert_one({"_id": number})
    totals.update_one({"_id": "orders"}, {"$inc": {"count": 1}})


def keep_writing(protocol, write):
    for number in itertools.takewhile(lambda _: not ending.is_set(), itertools.count()):
        write(number)
        acknowledged[protocol] += 1
        time.sleep(PAUSE_SECONDS)


with ThreadPoolExecutor() as pool:
    writers = [pool.submit(keep_writing, *it) for it in [("kafka", produce), ("mongo", insert)]]
    try:
        for _ in sys.stdin:
            before = dict(acknowledged)
            until(
                lambda: all(acknowledged[it] >= before[it] + STEP for it in before),
                lambda: f"writes stall at {acknowledged}",
                lambda: [it.exception() for it in writers if it.done()],
            )
            print("written", flush=True)
    finally:
        ending.set()
    for writer in writers:
        writer.result()

assert [it["_id"] for it in orders.find().sort("_id")] == list(range(acknowledged["mongo"]))
assert totals.find_one()["count"] == acknowledged["mongo"]

settings = {"bootstrap.servers": SERVERS, "group.id": "check", "enable.partition.eof": True}
reader, found, ended, deadline = Consumer(settings), [], set(), Deadline()
reader.assign([TopicPartition(TOPIC, n, 0) for n in range(PARTITIONS)])
while len(ended) < PARTITIONS or len(found) < acknowledged["kafka"]:
    deadline.check(lambda: f"{len(found)} records of {acknowledged}")
    if (record := reader.poll(0.1)) is None:
        continue
    if record.error():
        assert record.error().name() == "_PARTITION_EOF", record.error()
        ended.add(record.partition())
    else:
        found.append(int(record.value()))
assert sorted(found) == list(range(acknowledged["kafka"]))
reader.close()
