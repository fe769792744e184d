"""Migrates a real Kafka under writes and kills by the guide.

    from_kafka.py PROGRAM PORT JARS KILLS
"""

import random
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from contextlib import contextmanager
from pathlib import Path

from common import Runner, guide, shell
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding, AclBindingFilter, AclOperation, AclPermissionType, AdminClient, ConfigResource,
    NewPartitions, NewTopic, ResourcePatternType, ResourceType,
)
from launcher import Server
from waiting import Deadline, until

PROGRAM, PORT, JARS, KILLS = sys.argv[1], int(sys.argv[2]), sys.argv[3], int(sys.argv[4])
GUIDE, BROKERS = "move-from-kafka.md", f"127.0.0.1:{PORT + 4}"
LOGIN = {
    "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-256",
    "sasl.username": "admin", "sasl.password": "secret",
}
KAFKA, MILLPOND = {"bootstrap.servers": BROKERS} | LOGIN, {"bootstrap.servers": f"127.0.0.1:{PORT}"}
TOPICS = {
    "orders": (3, {"retention.ms": "86400000", "min.insync.replicas": "1"}),
    "payments": (2, {"message.timestamp.type": "LogAppendTime"}),
    "prices": (1, {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01"}),
    "trimmed": (1, {}),
}
ACL = AclBinding(
    ResourceType.TOPIC, "ord", ResourcePatternType.PREFIXED, "User:billing", "*",
    AclOperation.READ, AclPermissionType.ALLOW,
)


@contextmanager
def kafka(directory):
    (config := Path(directory) / "kafka.properties").write_text(f"""
        process.roles=broker,controller
        node.id=1
        controller.quorum.voters=1@127.0.0.1:{PORT + 5}
        listeners=SASL_PLAINTEXT://{BROKERS},CONTROLLER://127.0.0.1:{PORT + 5},INTERNAL://127.0.0.1:{PORT + 6}
        listener.security.protocol.map=SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT,INTERNAL:PLAINTEXT
        controller.listener.names=CONTROLLER
        inter.broker.listener.name=INTERNAL
        sasl.enabled.mechanisms=SCRAM-SHA-256
        listener.name.sasl_plaintext.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
        authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
        super.users=User:admin;User:ANONYMOUS
        log.dirs={directory}/kafka
        log.retention.hours=1000
        log.cleaner.backoff.ms=500
        log.cleaner.dedupe.buffer.size=4194304
        group.initial.rebalance.delay.ms=0
        offsets.topic.num.partitions=2
        offsets.topic.replication.factor=1
        transaction.state.log.num.partitions=1
        transaction.state.log.replication.factor=1
        transaction.state.log.min.isr=1
    """)
    java = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx512m", "-cp", f"{JARS}/*"]
    user = "SCRAM-SHA-256=[name=admin,password=secret]"
    formatter = ["kafka.tools.StorageTool", "format", "-t", "MkU3OEVBNTcwNTJENDM2Qk", "-c", config, "-S", user]
    with open(Path(directory) / "kafka.log", "w") as log:
        subprocess.run(java + formatter, check=True, stdout=log, stderr=log)
        process = subprocess.Popen([*java, "kafka.Kafka", config], stdout=log, stderr=log)
    try:
        admin = AdminClient(KAFKA | {"log_level": 0})
        admin.list_topics(timeout=90)
        yield admin
    finally:
        process.kill()
        process.wait()


def done(futures):
    return [future.result() for future in futures.values()]


class Worker(threading.Thread):
    """Repeats a step until it is stopped."""

    def __init__(self, step):
        super().__init__(daemon=True)
        self.step, self.stops, self.failure = step, False, None
        self.start()

    def run(self):
        try:
            while not self.stops:
                self.step()
        except BaseException as error:
            self.failure = error

    def stop(self):
        self.stops = True
        self.join()
        assert self.failure is None, self.failure


def producing(rng):
    plain = Producer(KAFKA | {"compression.type": "lz4", "enable.idempotence": True})
    atomic = [Producer(KAFKA | {"transactional.id": f"t{n}", "compression.type": "zstd"}) for n in range(2)]
    for producer in atomic:
        producer.init_transactions()

    def step():
        for producer in atomic:
            producer.begin_transaction()
        for producer in atomic * 2:
            producer.produce("payments", uuid.uuid4().hex, partition=rng.randrange(2))
            producer.flush()
        for _ in range(10):
            plain.produce("orders", uuid.uuid4().hex, key=str(rng.random()), headers={"h": b"1", "none": None})
            plain.produce("prices", None if rng.random() < 0.1 else uuid.uuid4().hex, key=str(rng.randrange(40)))
        plain.flush()
        for producer in atomic:
            producer.abort_transaction() if rng.random() < 0.3 else producer.commit_transaction()
        time.sleep(0.2)

    return step


class Group:
    """Notes each record that it consumes, and commits after each batch. Without a position it fails."""

    def __init__(self, name, topic):
        self.name, self.topic, self.seen = name, topic, []

    def start(self, cluster, reset):
        settings = {"group.id": self.name, "enable.auto.commit": False, "auto.offset.reset": reset}
        self.consumer = Consumer(cluster | settings)
        self.consumer.subscribe([self.topic])
        self.worker = Worker(self.step)

    def step(self):
        messages = self.consumer.consume(20, 0.3)
        assert not any(it.error() for it in messages), [it.error() for it in messages]
        self.seen += [(it.partition(), it.offset()) for it in messages]
        if messages:
            self.consumer.commit(asynchronous=False)

    def stop(self):
        self.worker.stop()
        self.consumer.close()

    def finish(self):
        expected = sorted(it[:2] for it in read(MILLPOND, self.topic))
        until(lambda: len(self.seen) >= len(expected) or self.worker.failure, f"{self.name} has skipped records")
        self.stop()
        assert sorted(self.seen) == expected, f"{self.name} has skipped or repeated records"


def read(cluster, topic):
    """Returns all committed records."""
    reader = Consumer(cluster | {"group.id": "none", "enable.auto.commit": False, "enable.partition.eof": True})
    unread, found, deadline = set(reader.list_topics(topic).topics[topic].partitions), [], Deadline()
    reader.assign([TopicPartition(topic, partition, -2) for partition in unread])
    while unread:
        deadline.check(f"{topic} does not end")
        for it in reader.consume(1000, 0.2):
            if it.error():
                assert it.error().code() == KafkaError._PARTITION_EOF, it.error()
                unread.discard(it.partition())
            else:
                found.append((it.partition(), it.offset(), it.key(), it.value(), it.timestamp(), it.headers()))
    reader.close()
    return sorted(found, key=lambda it: it[:2])


def produce(cluster, topic, **settings):
    """Returns the error, or the offset."""
    producer, results = Producer(cluster | settings), []
    producer.produce(topic, b"new", key=b"k", partition=0, on_delivery=lambda error, it: results.append(error or it.offset()))
    producer.flush()
    return results[0]


def ends(cluster, topic):
    reader = Consumer(cluster | {"group.id": "none"})
    partitions = sorted(reader.list_topics(topic).topics[topic].partitions)
    found = [reader.get_watermark_offsets(TopicPartition(topic, it)) for it in partitions]
    reader.close()
    return found


def fill(admin):
    done(admin.create_topics([NewTopic(name, count, config=config) for name, (count, config) in TOPICS.items()]))
    done(admin.create_acls([ACL]))
    producer = Producer(KAFKA | {"linger.ms": 200})
    for _ in range(30_000):
        producer.produce("trimmed", b"x" * 300)
    producer.flush()
    done(admin.delete_records([TopicPartition("trimmed", 0, 1234)]))


def refusals(server):
    shell(server, "millpond topic create trimmed")
    assert "trimmed: Millpond has a topic" in shell(server, guide(GUIDE, "Check what can move"), 1, BROKERS=BROKERS)
    shell(server, "millpond topic delete trimmed --yes; sed s/secret/wrong/ source.properties > wrong.properties")
    assert "check the user and the password" in shell(server, f"millpond migrate kafka {BROKERS} --config wrong.properties", 1)
    assert "check the address" in shell(server, "millpond migrate kafka 127.0.0.1:1", 69)
    assert "user billing" in shell(server, guide(GUIDE, "Check what can move"), BROKERS=BROKERS)


def short_lived_tombstones_are_refused(server, admin):
    done(admin.create_topics([NewTopic("hasty", 1, config={"cleanup.policy": "compact", "delete.retention.ms": "2000"})]))
    until(lambda: "hasty" in admin.list_topics().topics)
    assert "hasty: its copy may keep deleted keys" in shell(server, guide(GUIDE, "Check what can move"), 1, BROKERS=BROKERS)
    done(admin.delete_topics(["hasty"]))
    until(lambda: "hasty" not in admin.list_topics().topics)


def wait_needs_the_last_position(server):
    settings, at = {"group.id": "careful"}, lambda offset: [TopicPartition("orders", 0, offset)]
    theirs, ours = Consumer(KAFKA | settings), Consumer(MILLPOND | settings)
    # The open transaction hides the offset of the one before, until it times out.
    producer = Producer(KAFKA | {"transactional.id": "careful", "transaction.timeout.ms": 5000})
    producer.init_transactions()
    for offset in [5, 6]:
        producer.begin_transaction()
        producer.send_offsets_to_transaction(at(offset), theirs.consumer_group_metadata())
        if offset == 5:
            producer.commit_transaction()
    shell(server, "millpond migrate wait")
    assert ours.committed(at(0))[0].offset == 5
    ours.commit(offsets=at(2), asynchronous=False)
    assert "would read 3 records again" in shell(server, "millpond migrate wait", 1)
    shell(server, "millpond group delete careful; millpond migrate wait")
    assert ours.committed(at(0))[0].offset == 5


def move(server, admin, rng):
    producers, early, late = Worker(producing(rng)), Group("early", "payments"), Group("late", "orders")
    for group in [early, late]:
        group.start(KAFKA, "earliest")
    with Runner(server, "kafka", guide(GUIDE, "Copy and follow"), BROKERS=BROKERS) as runner:
        for round in range(KILLS - 1):
            time.sleep(2 * rng.random())
            runner.kill()
            if round == 1:
                done(admin.create_topics([NewTopic("later", 1)]) | admin.create_partitions([NewPartitions("trimmed", 2)]))
                until(lambda: produce(KAFKA, "later") == 0)
            runner.start()
            if round == KILLS // 2:
                early.stop()
                shell(server, guide(GUIDE, "Move the consumers"))
                early.start(MILLPOND, "error")
        shell(server, guide(GUIDE, "Move the consumers"))
        wait_needs_the_last_position(server)
        assert produce(MILLPOND, "orders").code() == KafkaError.INVALID_RECORD
        aborting = Producer(MILLPOND | {"transactional.id": "too early", "log_level": 0})
        aborting.init_transactions()
        aborting.begin_transaction()
        aborting.produce("orders", b"x", partition=0)
        aborting.flush()
        aborting.abort_transaction()
        assert "still grows" in shell(server, "millpond migrate cutover", 1)
        late.stop()
        producers.stop()
        runner.cut_over_under_kills(guide(GUIDE, "Cut over"), rng, kills=1)
    late.start(MILLPOND, "error")
    return early, late


def compare():
    for topic in [*TOPICS, "later"]:
        theirs, ours = read(KAFKA, topic), read(MILLPOND, topic)
        if topic == "prices":
            assert len(theirs) < theirs[-1][1], "the source has not compacted its topic"
            theirs, ours = ({it[2]: it for it in all} for all in (theirs, ours))
            theirs, ours = ({key: it for key, it in all.items() if it[3]} for all in (theirs, ours))
        assert ours == theirs and ours, f"{topic} differs"
        assert ends(MILLPOND, topic) == ends(KAFKA, topic), topic
        assert produce(MILLPOND, topic) == ends(KAFKA, topic)[0][1]
    admin = AdminClient(MILLPOND)
    for topic, (_, config) in TOPICS.items():
        [found] = done(admin.describe_configs([ConfigResource(ResourceType.TOPIC, topic)]))
        expected = {"retention.ms": "3600000000", "import.only": "false"} | config
        assert {name: found[name].value for name in expected} == expected, (topic, {name: found[name].value for name in expected})
    anything = AclBindingFilter(ResourceType.ANY, None, ResourcePatternType.ANY, None, None, AclOperation.ANY, AclPermissionType.ANY)
    assert admin.describe_acls(anything).result() == [ACL]


with tempfile.TemporaryDirectory() as directory, kafka(directory) as admin:
    with Server(PROGRAM, directory, PORT, cores=2) as server:
        (server.directory / "source.properties").write_text("".join(f"{k}={v}\n" for k, v in LOGIN.items()))
        fill(admin)
        refusals(server)
        short_lived_tombstones_are_refused(server, admin)
        groups = move(server, admin, random.Random(0))
        compare()
        for group in groups:
            group.finish()
