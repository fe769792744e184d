"""The compared servers: their processes, their memory limit and their CPU time."""

import contextlib
import os
import shutil
import subprocess
import time
from pathlib import Path

from pymongo import MongoClient
from pymongo.errors import PyMongoError

CLIENTS = 8
START_TIMEOUT_S = 120


class Failure(Exception):
    """A server has exited, or has not become ready."""


def succeeds(*command):
    try:
        return subprocess.run(command, capture_output=True).returncode == 0
    except OSError:
        return False


@contextlib.contextmanager
def memory_limit(limit_bytes):
    """Yields the start of a command line that limits a process together with its page cache.

    The list is empty if this machine allows no limit.
    """
    # Version 2 of cgroups, which systemd manages. A limit that has no effect is not an error there.
    scope = ["systemd-run", "--quiet", "--scope", *(["--user"] if os.geteuid() else [])]
    scope += ["--no-ask-password", "-p", f"MemoryMax={limit_bytes}", "-p", "MemorySwapMax=0"]
    is_limited = "grep -q '[0-9]' /sys/fs/cgroup`cut -d: -f3 /proc/self/cgroup`/memory.max"
    if succeeds(*scope, "sh", "-c", is_limited):
        yield scope
        return
    # Version 1. The group is a child of ours, so the limits of this process still apply.
    try:
        own = Path("/proc/self/cgroup").read_text().partition(":memory:")[2].partition("\n")[0]
        parent = Path(f"/sys/fs/cgroup/memory{own}")
        group = parent / f"millpond-bench-{os.getpid()}-{time.monotonic_ns()}"
        group.mkdir()
    except OSError:
        yield []
        return
    try:
        (group / "memory.limit_in_bytes").write_text(str(limit_bytes))
        (group / "memory.swappiness").write_text("0")
        yield ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs")]
    finally:
        group.rmdir()


class Servers:
    """The nodes of one system. Leaving the context kills them and removes their data."""

    # Settings of the query engine, of which each read gets the best.
    engines = ()

    def __init__(self, program, directory, ports, cpus, memory_bytes, limit_bytes):
        self.program, self.directory, self.ports, self.cpus = program, directory, ports, cpus
        self.memory_bytes, self.limit_bytes = memory_bytes, limit_bytes
        self.addresses = [f"127.0.0.1:{port}" for port in ports]
        self.processes, self.client = [], None

    def __enter__(self):
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(shutil.rmtree, self.directory / "data")
            for node in range(len(self.ports)):
                self.data(node).mkdir(parents=True)
            self.limits = [
                cleanup.enter_context(memory_limit(self.limit_bytes)) if self.limit_bytes else []
                for _ in self.ports
            ]
            cleanup.callback(self.stop, subprocess.Popen.kill)
            self.create()
            self.connect()
            self.cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *_):
        self.cleanup.close()

    def data(self, node):
        return self.directory / "data" / str(node)

    def launch(self, node):
        # Each of these programs replaces itself with the next, so the pid is the server's.
        command = [*self.limits[node], "setpriv", "--pdeathsig", "KILL"]
        command += ["taskset", "-c", ",".join(map(str, self.cpus)), self.program]
        with open(self.directory / f"node-{node}.log", "a") as log:
            process = subprocess.Popen(command + self.arguments(node), stdout=log, stderr=log)
        self.processes.append(process)

    def connect(self):
        self.until(self.is_ready)
        self.client = MongoClient(self.addresses, w="majority", journal=True, minPoolSize=CLIENTS)

    def stop(self, how):
        if self.client:
            self.client.close()
        for process in self.processes:
            how(process)
        for process in self.processes:
            process.wait()
        self.processes = []

    def restart(self):
        """Restarts all nodes, and removes their files from the page cache."""
        self.stop(subprocess.Popen.terminate)
        for path in filter(Path.is_file, (self.directory / "data").rglob("*")):
            with open(path, "rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        for node in range(len(self.ports)):
            self.launch(node)
        self.connect()

    def check(self):
        for node, process in enumerate(self.processes):
            if process.poll() is not None:
                log = (self.directory / f"node-{node}.log").read_text(errors="replace")
                last = log.strip().rpartition("\n")[2]
                raise Failure(f"node {node} has exited with status {process.returncode}: {last:.300}")

    def until(self, is_done):
        deadline, error = time.monotonic() + START_TIMEOUT_S, None
        while time.monotonic() < deadline:
            self.check()
            try:
                if is_done():
                    return
            except PyMongoError as caught:
                error = caught
            time.sleep(0.2)
        raise Failure(f"not ready after {START_TIMEOUT_S} s; last error: {error}")

    def cpu_s(self):
        """Returns the user and system time of all nodes, also of threads that have exited.

        The clock is that of clock_getcpuclockid(3). /proc/PID/stat has the same in steps of 10 ms.
        """
        self.check()
        return sum(time.clock_gettime(~process.pid << 3 | 2) for process in self.processes)


class Millpond(Servers):
    # The part of a memory limit that is given to --memory. Millpond uses no page cache.
    limit_share = 0.75

    def arguments(self, node):
        return [
            *("serve", "--http", "off", "--idle-poll", "0s", "--memory", str(self.memory_bytes)),
            *("--cores", ",".join(f"{cpu}-{cpu}" for cpu in self.cpus)),
            *("--listen", self.addresses[node], "--data", self.data(node)),
            *(("--join", self.addresses[0]) if node else ()),
        ]

    def create(self):
        for node in range(len(self.ports)):
            self.launch(node)
            self.until(self.is_ready)

    def is_ready(self):
        health = ("cluster", "health", "--wait", "0s", "--nodes", str(len(self.processes)))
        started = self.addresses[: len(self.processes)]
        return all(succeeds(self.program, *health, "--server", address) for address in started)


class MongoDB(Servers):
    engines = ("forceClassicEngine", "trySbeEngine")
    # The part of a memory limit that is given to WiredTiger. The page cache gets what is left.
    limit_share = 0.25

    def arguments(self, node):
        return [
            *("--replSet", "bench", "--nounixsocket", "--bind_ip", "127.0.0.1"),
            *("--port", str(self.ports[node]), "--dbpath", self.data(node)),
            *("--wiredTigerCacheSizeGB", str(max(0.25, self.memory_bytes / 2**30))),
            *("--setParameter", "shutdownTimeoutMillisForSignaledShutdown=0"),
        ]

    def command(self, node, *command):
        options = {"directConnection": True, "serverSelectionTimeoutMS": 1000}
        with MongoClient(self.addresses[node], **options) as client:
            return client.admin.command(*command)

    def create(self):
        for node in range(len(self.ports)):
            self.launch(node)
        self.until(lambda: all(self.command(node, "ping") for node in range(len(self.ports))))
        members = [{"_id": node, "host": host} for node, host in enumerate(self.addresses)]
        self.command(0, "replSetInitiate", {"_id": "bench", "members": members})

    def is_ready(self):
        states = [member["stateStr"] for member in self.command(0, "replSetGetStatus")["members"]]
        if "PRIMARY" not in states:
            # An election would otherwise begin only after ten seconds.
            self.command(0, "replSetStepUp")
            return False
        return set(states) <= {"PRIMARY", "SECONDARY"}

    def use_engine(self, engine):
        """Selects the primary's query engine; `None` is MongoDB's default."""
        setting = engine or "trySbeRestricted"
        self.client.admin.command("setParameter", internalQueryFrameworkControl=setting)
