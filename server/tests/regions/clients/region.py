"""The clients of one region, and its command line."""

import json
import os
import subprocess

import confluent_kafka as kafka
import pymongo
from waiting import until


class Region:
    def __init__(self, name, servers):
        self.name, self.servers = name, ",".join(servers)
        self.mongo = pymongo.MongoClient(servers, heartbeatFrequencyMS=500)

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


def join(regions):
    for region in regions:
        regions[0].cli("region", "add", region.name, "--at", region.servers)


def wait_healthy(regions):
    for region in regions:
        until(lambda: region.run("region", "list", "--json").stdout, "it is a region")
        region.cli("region", "status", "--wait", "60s", "--max-lag", "2s")
