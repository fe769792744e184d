"""Three regions of three nodes, each region in a network namespace of its own.

Importing this runs the program again in new namespaces for network and processes, so all nodes end
with it. Its own namespace routes between the regions, and its clients always reach each of them.
"""

import os
import signal
import subprocess
import sys
import tempfile

if os.getpid() != 1:
    spaces = ["--net", "--pid", "--mount-proc", "--kill-child"]
    rights = ["--map-root-user"] * (os.getuid() != 0)
    os.execvp("unshare", ["unshare", *rights, *spaces, sys.executable, "-B", *sys.argv])

from region import Region  # noqa: E402
from waiting import until  # noqa: E402

DATA = tempfile.TemporaryDirectory()
NAMES = ["eu", "us", "asia"]


def run(line, prefix=()):
    subprocess.run([*prefix, *line.split()], check=True)


class Site(Region):
    """A region whose nodes this program starts."""

    def __init__(self, number):
        self.hosts = [f"10.0.{number}.{node}" for node in (1, 2, 3)]
        super().__init__(NAMES[number], [f"{host}:7400" for host in self.hosts])
        self.processes = []
        holder = subprocess.Popen(["unshare", "--net", "sleep", "infinity"])
        space = f"/proc/{holder.pid}/ns/net"
        until(lambda: os.readlink(space) != os.readlink("/proc/1/ns/net"), "the namespace exists")
        self.inside, router = ["nsenter", f"--net={space}"], f"10.0.{number}.254"
        run(f"ip link add {self.name} type veth peer name eth0 netns {holder.pid}")
        run(f"ip addr add {router}/24 dev {self.name}")
        run(f"ip link set {self.name} up")
        lines = [f"addr add {host}/24 dev eth0" for host in self.hosts]
        for line in [
            *lines,
            "link set lo up",
            "link set eth0 up",
            f"route add default via {router}",
        ]:
            run(f"ip {line}", self.inside)
        run(f"init --quiet --data {DATA.name}/{self.hosts[0]}", [os.environ["PROGRAM"]])
        self.forward(True)

    def forward(self, is_on):
        """Lets the packets of this region reach the others, or drops them silently."""
        with open(f"/proc/sys/net/ipv4/conf/{self.name}/forwarding", "w") as setting:
            setting.write(str(int(is_on)))

    def start(self):
        self.processes = []
        for host in self.hosts:
            line = f"serve --listen {host}:7400 --data {DATA.name}/{host} --http {host}:7480"
            line += " --cores 1 --no-pin --memory 512MiB --insecure --simulate-region-delay 40ms"
            line += f" --join {self.hosts[0]}:7400" * (host != self.hosts[0])
            with open(f"{os.environ.get('LOGS', DATA.name)}/{host}.log", "a") as log:
                command = [*self.inside, os.environ["PROGRAM"], *line.split()]
                self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))

    def signal(self, number):
        for process in self.processes:
            process.send_signal(number)

    def hit(self, fault):
        """Begins a fault, and returns the function that ends it."""
        if fault == "cut off":
            self.forward(False)
            return lambda: self.forward(True)
        if fault == "paused":
            self.signal(signal.SIGSTOP)
            return lambda: self.signal(signal.SIGCONT)
        self.signal(signal.SIGKILL)
        [process.wait() for process in self.processes]
        return self.start

    def is_complete(self):
        return self.run("cluster", "status").stdout.count(":7400") == 3


run("ip link set lo up")
REGIONS = [Site(number) for number in range(3)]
for each in REGIONS:
    each.start()
