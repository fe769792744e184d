"""Server processes that require a login, each behind a proxy."""

import json
import random
import socket
import subprocess

from launcher import Server
from proxy import Proxy

USER, PASSWORD = "ann", "correct-horse"
SECURITY = f"""--authenticate --super-user {USER} --tls-optional --tls-node-ca certificates/ca.pem
    --tls-cert certificates/127.0.0.1.pem --tls-key certificates/127.0.0.1.key.pem"""


def free_port():
    """Returns the first of four free ports below the ephemeral range."""
    while True:
        port = random.randrange(10000, 30000, 4)
        try:
            for offset in range(4):
                socket.create_server(("127.0.0.1", port + offset)).close()
            return port
        except OSError:
            continue


class Node(Server):
    def __init__(self, cluster):
        self.port = free_port()
        join = ["--join", cluster.nodes[0].address] if cluster.nodes else []
        super().__init__(cluster.binary, cluster.home, self.port, *SECURITY.split(), *join)
        self.proxy = Proxy(self.port, cluster.requests)
        self.start()


class Cluster:
    def __init__(self, binary, home):
        self.binary, self.home = binary, home
        self.nodes, self.requests = [], []

    def start(self, size):
        self.command("certificate authority")
        self.command("certificate node 127.0.0.1")
        for _ in range(size):
            self.nodes.append(Node(self))
            self.await_health()
        self.admin(f"user create {USER} --iterations 4096", PASSWORD)

    def close(self):
        for node in self.nodes:
            node.kill()

    def command(self, line, stdin=""):
        done = subprocess.run([self.binary, *line.split()], cwd=self.home, input=stdin,
                              capture_output=True, text=True, timeout=120)
        assert done.returncode == 0, done
        return done.stdout

    def admin(self, line, stdin=""):
        servers = ",".join(node.address for node in self.nodes)
        return self.command(f"""{line} --json --server {servers} --tls-ca certificates/ca.pem
            --tls-identity certificates/127.0.0.1.pem,certificates/127.0.0.1.key.pem""", stdin)

    def await_health(self):
        self.admin(f"cluster health --wait 60s --nodes {len(self.nodes)}")

    def leader(self, topic):
        (partition,) = json.loads(self.admin(f"topic describe {topic}"))["partitions"]
        core_port = int(partition["address"].split(":")[1])
        return next(node for node in self.nodes if node.port + 1 == core_port)

    def uri(self, *options, password=PASSWORD):
        """Returns a connection string that spreads requests over all nodes."""
        hosts = ",".join(f"127.0.0.1:{node.proxy.port}" for node in self.nodes)
        query = "&".join(["localThresholdMS=10000", *options])
        return f"mongodb://{USER}:{password}@{hosts}/?{query}"
