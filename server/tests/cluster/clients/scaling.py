"""Replays a day of load in three minutes. The cluster must grow before the peak, and shrink after it.

    scaling.py PROGRAM DIRECTORY FIRST_PORT

The three weeks before that day are imported, with the loads that this machine shows for its rates.
"""

import random
import statistics
import subprocess
import sys
import time
from datetime import datetime, timezone
from pathlib import Path
from threading import Event, Thread

from confluent_kafka import Consumer, Producer, TopicPartition
from launcher import Server
from pymongo import MongoClient
from waiting import Deadline, until

PROGRAM, DIRECTORY, FIRST_PORT = sys.argv[1], Path(sys.argv[2]), int(sys.argv[3])
DAY, PARTITIONS, NODES_MAX = 192, 12, 6
HOUR = DAY / 24
PEAK_HOURS = range(8, 14)
# Records a second.
LOW, HIGH = 10, 400

servers, requests = [], DIRECTORY / "requests"


def start_node():
    join = ["--join", servers[0].address] if servers else []
    port = FIRST_PORT + 2 * len(servers)
    servers.append(Server(PROGRAM, DIRECTORY, port, "--enable-test-commands", *join, memory="256MiB"))
    servers[-1].start()


def cli(*args):
    command = [PROGRAM, *args, "--server", servers[0].address]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


class Writer(Thread):
    """Produces numbers at a rate that can be changed."""

    def __init__(self):
        super().__init__(daemon=True)
        self.rate, self.sent, self.errors, self.ending = LOW, 0, [], Event()
        settings = {"bootstrap.servers": servers[0].address, "enable.idempotence": True}
        self.producer = Producer(settings | {"linger.ms": 0, "log_level": 0})

    def run(self):
        report, due = lambda error, _: error and self.errors.append(error), time.monotonic()
        while not self.ending.wait(due - time.monotonic()):
            partition = self.sent % PARTITIONS
            self.producer.produce("events", str(self.sent), partition=partition, on_delivery=report)
            self.producer.poll(0)
            self.sent, due = self.sent + 1, due + 1 / self.rate

    def check(self):
        self.ending.set()
        self.join()
        assert self.producer.flush(60) == 0 and not self.errors, self.errors
        consumer = Consumer({"bootstrap.servers": servers[0].address, "group.id": "check"})
        consumer.assign([TopicPartition("events", number, 0) for number in range(PARTITIONS)])
        found, deadline = [], Deadline()
        while len(found) < self.sent:
            found += [int(it.value()) for it in consumer.consume(10_000, 1)]
            deadline.check(f"{len(found)} of {self.sent} records")
        assert sorted(found) == list(range(self.sent))


def measure(client, writer, rate):
    """Returns the load at a rate: the median of the next samples."""
    writer.rate, after = rate, {"_id": {"$gt": datetime.now(timezone.utc)}}
    until(lambda: client.config.load.count_documents(after) >= 8, "there are too few samples")
    return statistics.median(it["load"] for it in client.config.load.find(after))


def import_history(client, midnight, low, high):
    def sample(step):
        load = high if step // 2 % 24 in PEAK_HOURS else low
        at = datetime.fromtimestamp(midnight + (step + 0.5) * HOUR / 2, timezone.utc)
        return {"_id": at, "load": load * random.uniform(0.9, 1.1)}

    client.config.load.delete_many({})
    client.config.load.insert_many(map(sample, range(-21 * 48, 0)))


def serve_requests(lines):
    """Plays the provider of machines for `cluster scale run`."""
    for action, number in map(str.split, lines.readlines()):
        if action == "add":
            for _ in range(int(number)):
                start_node()
        else:
            next(it for it in servers if it.address.endswith(number)).kill()


def replay(writer, midnight, runner):
    """Returns the nodes at the start of each hour. The day lasts until three are left."""
    nodes, deadline = [], Deadline(2 * DAY)
    running = lambda: sum(not server.has_exited() for server in servers)
    with open(requests) as lines:
        while len(nodes) < 20 or running() > 3:
            hour = int((time.time() - midnight) / HOUR)
            writer.rate = HIGH if hour in PEAK_HOURS else LOW
            nodes += [running()] * (hour + 1 - len(nodes))
            serve_requests(lines)
            assert runner.poll() is None, "`cluster scale run` has ended"
            deadline.check(nodes)
            time.sleep(0.02)
    return nodes


def main():
    for _ in range(3):
        start_node()
    cli("topic", "create", "events", "--partitions", str(PARTITIONS))
    cli("cluster", "health", "--nodes", "3", "--wait", "1m")
    client, writer = MongoClient(servers[0].address, tz_aware=True), Writer()
    client.admin.command("configureScaling", dayMs=DAY * 1000)
    writer.start()
    high, low = measure(client, writer, HIGH), measure(client, writer, LOW)
    midnight = time.time()
    import_history(client, midnight, low, high)
    # The peak needs four nodes and a spare one.
    target = f"{100 * high / 3.3:.2f}"
    cli("cluster", "scale", "set", "--mode", "on", "--max", str(NODES_MAX), "--target", target)
    requests.touch()
    add, remove = f"echo add $NODES_MISSING >> {requests}", f"echo remove $NODE_PORT >> {requests}"
    command = [PROGRAM, "cluster", "scale", "run", "--add", add, "--remove", remove]
    runner = subprocess.Popen([*command, "--server", servers[0].address])
    try:
        nodes = replay(writer, midnight, runner)
    finally:
        runner.kill()
        print(cli("cluster", "scale", "history"), file=sys.stderr)
    print(f"loads of {low:.3f} and {high:.3f} cores; nodes by hour: {nodes}", file=sys.stderr)
    assert min(nodes[:6]) == 3 and nodes[PEAK_HOURS[0]] >= 5, nodes
    assert min(nodes[hour] for hour in PEAK_HOURS) >= 4, nodes
    peak = datetime.fromtimestamp(midnight + PEAK_HOURS[0] * HOUR, timezone.utc)
    grown = {"_id": {"$lt": peak}, "nodesWanted": {"$gte": 5}, "reason": "the forecast"}
    assert client.config.scaling.find_one(grown)["inputs"]["loadNow"] < (low + high) / 2
    cli("cluster", "health", "--wait", "1m")
    writer.check()


try:
    main()
finally:
    for server in servers:
        server.kill()
