"""The nodes that cluster.rs has started. Arguments: TEST MEMORY HOST:PORT:PID..."""

import contextlib
import json
import os
import signal
import subprocess
import sys

import bson
import pymongo

TEST = sys.argv[1]
MEMORY_BYTES = int(sys.argv[2].removesuffix("MiB")) << 20


class Node:
    def __init__(self, node_id, argument):
        host, port, pid = argument.split(":")
        self.id, self.pid, self.address = node_id, int(pid), f"{host}:{port}"
        self.cores = [f"{host}:{int(port) + 1 + core}" for core in range(2)]
        self.client = pymongo.MongoClient(self.address)

    def request(self, action):
        """Has the test kill or start the node."""
        print(action, self.id, flush=True)
        input()

    @contextlib.contextmanager
    def paused(self):
        os.kill(self.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self.pid, signal.SIGCONT)

    def partitions(self):
        """The number of partitions in the cluster, including hidden ones."""
        status = [os.environ["PROGRAM"], "cluster", "status", "--json", "--server", self.address]
        return json.loads(subprocess.run(status, capture_output=True).stdout)["partitions"]

    def peak_memory(self):
        with open(f"/proc/{self.pid}/status") as status:
            return next(int(line.split()[1]) << 10 for line in status if "VmHWM" in line)


NODES = [Node(number + 1, argument) for number, argument in enumerate(sys.argv[3:])]


def cli(*args, input=None):
    command = [os.environ["PROGRAM"], *args, "--server", ",".join(it.address for it in NODES)]
    return subprocess.run(command, input=input, capture_output=True, check=True, text=True).stdout


def values(topic):
    return cli("replay", topic).splitlines()


def largest_document(key):
    """A document of exactly 16 MiB that does not compress."""
    document = {"_id": key, "n": 0, "data": b""}
    return document | {"data": os.urandom((16 << 20) - len(bson.encode(document)))}
