"""The three regions that mod.rs has started. Arguments: HTTP,HTTP,... HOST:PORT:PID..."""

import os
import signal
import socket
import struct
import sys
import urllib.error
import urllib.request

import region
from waiting import until

HTTP = sys.argv[1].split(",")
NODES = [argument.rsplit(":", 1) for argument in sys.argv[2:]]
SIZE = len(NODES) // 3


class Region(region.Region):
    def __init__(self, index, name):
        self.nodes = range(index * SIZE, (index + 1) * SIZE)
        super().__init__(name, [NODES[node][0] for node in self.nodes])
        self.first_pids = [int(NODES[node][1]) for node in self.nodes]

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
    region.join(REGIONS)


def wait_healthy():
    region.wait_healthy(REGIONS)


def converged(what, read):
    """Waits until `read` returns the same in all regions, and returns that."""

    def agreed():
        first, *others = [read(each) for each in REGIONS]
        return [first] if all(other == first for other in others) else None

    return until(agreed, f"all regions agree on {what}")[0]
