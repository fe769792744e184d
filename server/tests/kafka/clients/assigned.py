"""Consumers of librdkafka that assign their own partitions, by both group protocols: they commit explicitly, automatically, and within transactions."""

import sys

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from waiting import Deadline

server = sys.argv[1]
topic = "assigned"
admin = AdminClient({"bootstrap.servers": server})
admin.create_topics([NewTopic(topic, 1, 1)])[topic].result(30)
producer = Producer({"bootstrap.servers": server})
for n in range(10):
    producer.produce(topic, value=str(n))
assert producer.flush(30) == 0


def consumer(group, protocol, **more):
    settings = {"bootstrap.servers": server, "group.id": group, "group.protocol": protocol, "auto.offset.reset": "earliest"}
    return Consumer(settings | {"enable.auto.commit": False} | more)


def committed(group, protocol):
    c = consumer(group, protocol)
    offset = c.committed([TopicPartition(topic, 0)], 30)[0].offset
    c.close()
    return offset


def read(c, count):
    c.assign([TopicPartition(topic, 0, 0)])
    deadline = Deadline()
    while count:
        message = c.poll(0.1)
        if message is not None:
            assert message.error() is None, message.error()
            count -= 1
        deadline.check(f"{count} records are missing")


for protocol in ["classic", "consumer"]:
    group = f"by-hand-{protocol}"
    c = consumer(group, protocol)
    read(c, 3)
    assert c.commit(offsets=[TopicPartition(topic, 0, 3)], asynchronous=False)[0].error is None
    assert committed(group, protocol) == 3

    # As part of a transaction.
    p = Producer({"bootstrap.servers": server, "transactional.id": group})
    p.init_transactions(30)
    p.begin_transaction()
    p.send_offsets_to_transaction([TopicPartition(topic, 0, 7)], c.consumer_group_metadata(), 30)
    p.commit_transaction(30)
    assert committed(group, protocol) == 7
    c.close()

    # By itself, when it is closed.
    group = f"by-itself-{protocol}"
    c = consumer(group, protocol, **{"enable.auto.commit": True})
    read(c, 10)
    c.close()
    assert committed(group, protocol) == 10, committed(group, protocol)
