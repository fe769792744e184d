"""The three regions that mod.rs has started. Arguments: HTTP,HTTP,... HOST:PORT:PID..."""

import json
import os
import signal
import socket
import struct
import subprocess
import sys
import urllib.error
import urllib.request

import confluent_kafka as kafka
import pymongo
from waiting import until

HTTP = sys.argv[1].split(",")
NODES = [argument.rsplit(":", 1) for argument in sys.argv[2:]]
SIZE = len(NODES) // 3


class Region:
    def __init__(self, index, name):
        self.name = name
        self.nodes = range(index * SIZE, (index + 1) * SIZE)
        self.servers = ",".join(NODES[node][0] for node in self.nodes)
        self.mongo = pymongo.MongoClient(self.servers.split(","), heartbeatFrequencyMS=500)
        self.first_pids = [int(NODES[node][1]) for node in self.nodes]

    def __repr__(self):
        return self.name

    def run(self, *args, input=None):
        command = [os.environ["PROGRAM"], *args, "--server", self.servers]
        return subprocess.run(command, input=input, capture_output=True, text=True)

    def cli(self, *args, input=None):
        done = self.run(*args, input=input)
        assert done.returncode == 0, (self, args, done.stdout, done.stderr)
        return done.stdout

    def json(self, *args):
        return [json.loads(line) for line in self.cli(*args, "--json").splitlines()]

    def refuses(self, reason, *args):
        done = self.run(*args)
        assert done.returncode != 0 and reason in done.stderr, (args, done.stdout, done.stderr)

    def homes(self):
        topics = self.mongo.admin.command("regionStatus")["topics"]
        return {topic["name"]: topic["home"] for topic in topics}

    def get(self, path):
        """Returns the status and the body of an HTTP request to the first node."""
        try:
            with urllib.request.urlopen(f"http://{HTTP[self.nodes[0]]}{path}") as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def kill(self):
        """Kills all nodes at once. They must not have been restarted."""
        for pid in self.first_pids:
            os.kill(pid, signal.SIGKILL)
        self.request("kill", self.nodes)

    def start(self):
        self.request("launch", self.nodes[:-1])
        self.request("start", self.nodes[-1:])

    def request(self, action, nodes):
        for node in nodes:
            print(action, node + 1, flush=True)
            input()

    def producer(self, **settings):
        quiet = {"log_level": 0, "enable.idempotence": True, "linger.ms": 1}
        return kafka.Producer({"bootstrap.servers": self.servers} | quiet | settings)

    def consumer(self, group):
        settings = {"auto.offset.reset": "earliest", "enable.auto.commit": False, "log_level": 0}
        settings |= {"enable.partition.eof": True, "fetch.wait.max.ms": 50}
        return kafka.Consumer({"bootstrap.servers": self.servers, "group.id": group} | settings)

    def records(self, topic):
        """Returns the (partition, offset, value) of all records."""
        consumer = self.consumer("reader")
        left = set(consumer.list_topics(topic, 30).topics[topic].partitions)
        consumer.assign([kafka.TopicPartition(topic, n, kafka.OFFSET_BEGINNING) for n in left])
        found = []
        while left:
            message = consumer.poll(60)
            assert message is not None, (self, topic, left)
            if not message.error():
                found.append((message.partition(), message.offset(), message.value().decode()))
            elif message.error().code() == kafka.KafkaError._PARTITION_EOF:
                left.discard(message.partition())
        consumer.close()
        return sorted(found)

    def batches(self, topic, offset):
        """Fetches partition 0 from the first node with version 4, without a wait. Returns the high
        watermark, and the base offset and the number of records of each batch."""
        name = struct.pack(">h", len(topic)) + topic.encode()
        request = struct.pack(">hhih iiiib i", 1, 4, 0, -1, -1, 0, 0, 1 << 20, 0, 1) + name
        request += struct.pack(">iiqi", 1, 0, offset, 1 << 20)
        with socket.create_connection(self.servers.split(",")[0].split(":")) as connection:
            connection.sendall(struct.pack(">i", len(request)) + request)
            stream = connection.makefile("rb")
            rest = stream.read(int.from_bytes(stream.read(4), "big"))[12 + len(name) + 10 :]
        end, rest, found = int.from_bytes(rest[:8], "big"), rest[24:], []
        while rest:
            base, length, count = struct.unpack_from(">qi45xi", rest)
            found.append((base, count))
            rest = rest[12 + length :]
        return end, found

    def documents(self, collection):
        return list(self.mongo.shop[collection].find(sort=[("_id", 1)]))


REGIONS = [Region(index, name) for index, name in enumerate(["eu", "us", "asia"])]


def join():
    for region in REGIONS:
        REGIONS[0].cli("region", "add", region.name, "--at", region.servers)


def wait_healthy():
    for region in REGIONS:
        until(lambda: region.json("region", "list"), "it is a region")
        region.cli("region", "status", "--wait", "60s", "--max-lag", "2s")


def converged(what, read):
    """Waits until `read` returns the same in all regions, and returns that."""

    def agreed():
        first, *others = [read(region) for region in REGIONS]
        return [first] if all(other == first for other in others) else None

    return until(agreed, f"all regions agree on {what}")[0]
