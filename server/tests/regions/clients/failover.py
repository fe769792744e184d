"""Every region writes to a topic and a collection of each mode, while one region is killed,
returns, and becomes the home again. Prints the recovery point and time to standard error."""

import collections
import sys
import threading
import time

import confluent_kafka as kafka
import pymongo
from regions import REGIONS, converged, join, wait_healthy
from waiting import until

eu, us, asia = REGIONS
MODES = ["home", "active", "quorum"]
BEGAN = time.monotonic()
Ack = collections.namedtuple("Ack", "value sent received")


class Writer(threading.Thread):
    """Writes distinct values one at a time, and remembers those that are acknowledged."""

    pause = 0.15

    def __init__(self, region, mode, phase):
        super().__init__(daemon=True)
        self.region, self.mode, self.phase = region, mode, phase
        self.acks, self.is_stopped, self.error = [], False, None
        self.start()

    def run(self):
        count = 0
        while not self.is_stopped:
            count += 1
            value, sent = f"{self.phase}-{self.region}-{count}", time.monotonic()
            if self.write(value):
                self.acks.append(Ack(value, sent, time.monotonic()))
            time.sleep(self.pause)

    def first_ack_after(self, moment):
        def find():
            return next((ack for ack in list(self.acks) if ack.sent > moment), None)

        return until(find, f"{self.region} writes to {self.name_of_topic()}")


class RecordWriter(Writer):
    producer = None

    def name_of_topic(self):
        return self.mode

    def write(self, value):
        if self.producer is None:
            self.producer = self.region.producer()
        errors = []
        self.producer.produce(self.mode, value, value, on_delivery=lambda e, _: errors.append(e))
        while not errors and not self.is_stopped:
            self.producer.poll(0.1)
        assert errors in ([], [None]), (self.region, self.mode, errors)
        return errors == [None]


class DocumentWriter(Writer):
    def name_of_topic(self):
        return f"shop.{self.mode}"

    def write(self, value):
        try:
            with pymongo.timeout(3):
                self.region.mongo.shop[self.mode].insert_one({"_id": value})
            return True
        except pymongo.errors.PyMongoError:
            return False


def note(step):
    """Shows how far a run has come that times out."""
    print(f"{time.monotonic() - BEGAN:.0f} s: {step}", file=sys.stderr, flush=True)


def start_writers(phase):
    kinds = (RecordWriter, DocumentWriter)
    return [kind(region, mode, phase) for kind in kinds for region in REGIONS for mode in MODES]


def stop(writers):
    assert all(writer.is_alive() for writer in writers), "a producer has failed"
    for writer in writers:
        writer.is_stopped = True
    for writer in writers:
        writer.join()


def wait_for_writes(writers, count):
    goals = [len(writer.acks) + count for writer in writers]
    for writer, goal in zip(writers, goals):
        what = f"{writer.region} writes to {writer.name_of_topic()}"
        until(lambda: len(writer.acks) >= goal, what)


def contents():
    """Returns the values of each topic and collection, once they are equal in all regions."""
    values = {}
    for mode in MODES:
        records = converged(mode, lambda region: region.records(mode))
        documents = converged(f"shop.{mode}", lambda region: region.documents(mode))
        values[mode] = [value for _, _, value in records]
        values[f"shop.{mode}"] = [document["_id"] for document in documents]
    return values


def conflicts():
    """Returns the topic and the value of each conflict."""

    def value(it):
        return it["record"]["value"].decode() if "record" in it else it["loser"]["document"]["_id"]

    converged("conflicts", lambda it: sorted(it.mongo.config.conflicts.distinct("_id")))
    return {(it["topic"], value(it)) for it in us.mongo.config.conflicts.find()}


def missing(writers, values):
    """Returns the topic and the acknowledgement of each write that is not among `values`."""
    values = {topic: set(each) for topic, each in values.items()}
    acks = [(writer.name_of_topic(), ack) for writer in writers for ack in writer.acks]
    return [(topic, ack) for topic, ack in acks if ack.value not in values[topic]]


def consume(region, count):
    """Reads and commits `count` records as a member of a group, and returns their positions."""
    consumer, read = region.consumer("billing"), []
    consumer.subscribe(["quorum"])
    while len(read) < count:
        message = consumer.poll(60)
        assert message is not None
        if not message.error():
            read.append((message.partition(), message.offset()))
    ends = {partition: offset + 1 for partition, offset in read}
    offsets = [kafka.TopicPartition("quorum", *end) for end in ends.items()]
    consumer.commit(offsets=offsets, asynchronous=False)
    consumer.close()
    return read


def committed(region):
    consumer = region.consumer("billing")
    found = consumer.committed([kafka.TopicPartition("quorum", n) for n in range(2)], 30)
    consumer.close()
    return [it.offset for it in found]


join()
for mode in MODES:
    eu.cli("topic", "create", mode, "--partitions", "2")
    eu.mongo.shop[mode].insert_one({"_id": "history"})
    for name in (mode, f"shop.{mode}"):
        eu.cli("region", "replicate", name, "--mode", mode)
wait_healthy()

note("write")
writers = start_writers("failover")
wait_for_writes(writers, 7)
read_in_eu = consume(eu, 12)
converged("the offsets of the group", committed)

note("kill eu")
# Without pauses, some writes are likely to be on their way to the other regions.
fastest = [writer for writer in writers if writer.region is eu and writer.mode == "home"]
for writer in fastest:
    writer.pause = 0
wait_for_writes(fastest, 10)
killed = time.monotonic()
eu.kill()
dead = time.monotonic()
stop([writer for writer in writers if writer.region is eu])
survivors = [writer for writer in writers if writer.region is not eu]
recovery_time = max(writer.first_ack_after(dead).received for writer in survivors) - killed
assert set(asia.homes().values()) == {"us"}, asia.homes()
us.refuses("eu is lost", "region", "status")
wait_for_writes(survivors, 3)

note("move the group")
# The group continues where it has stopped: it repeats no record and skips none.
read = sorted(read_in_eu + consume(asia, 12))
for partition in range(2):
    offsets = [offset for n, offset in read if n == partition]
    stored = [offset for n, offset, _ in asia.records("quorum") if n == partition]
    assert offsets == stored[: len(offsets)], (offsets, stored)

note("start eu")
eu.start()
wait_healthy()
note("compare")
stop(survivors)
values = contents()
lost = missing(writers, values)
assert all(topic.endswith("home") for topic, _ in lost), lost
until(lambda: {(t, ack.value) for t, ack in lost} <= conflicts(), "each lost write is a conflict")
recovery_point = max([killed - ack.received for _, ack in lost] + [0])

note("switch over")
writers = start_writers("switchover")
wait_for_writes(writers, 3)
before = time.monotonic()
asia.cli("region", "switchover", "--to", "eu")
switchover_time = time.monotonic() - before
assert set(asia.homes().values()) == {"eu"}
wait_for_writes(writers, 3)
note("compare")
stop(writers)
values = contents()
assert missing(writers, values) == []
counts = collections.Counter((topic, value) for topic, each in values.items() for value in each)
repeated = [write for write, count in counts.items() if count > 1]
assert repeated == []

print(
    f"recovery point {recovery_point * 1000:.0f} ms ({len(lost)} writes became conflicts),",
    f"recovery time {recovery_time:.1f} s, switchover {switchover_time:.1f} s",
    file=sys.stderr,
)
