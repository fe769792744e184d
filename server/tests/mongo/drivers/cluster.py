"""Server processes that require a login, each behind a proxy."""

import json
import random
import socket
import subprocess

from proxy import Proxy

USER, PASSWORD = "ann", "correct-horse"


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


class Node:
    def __init__(self, cluster):
        self.cluster, self.port = cluster, free_port()
        self.address = f"127.0.0.1:{self.port}"
        self.join = ["--join", cluster.nodes[0].address] if cluster.nodes else []
        self.proxy = Proxy(self.port, cluster.requests)
        self.start()

    def start(self):
        options = f"""serve --data {self.port} --listen {self.address} --http off --memory 1GiB
            --cores 1 --no-pin --authenticate --tls-optional --tls-node-ca certificates/ca.pem
            --tls-cert certificates/127.0.0.1.pem --tls-key certificates/127.0.0.1.key.pem"""
        command = [self.cluster.binary, *options.split(), *self.join]
        with open(self.cluster.home / f"{self.port}.log", "a") as log:
            self.process = subprocess.Popen(command, cwd=self.cluster.home, stdout=log, stderr=log)

    def kill(self):
        self.process.kill()
        self.process.wait()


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
