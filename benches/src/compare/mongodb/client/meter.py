"""Measures reads and writes on the servers of one system."""

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from servers import CLIENTS

# Servers are quiet if they use less than this share of a CPU for QUIET_S.
QUIET_SHARE = 0.1
QUIET_S = 0.2
SETTLE_MAX_S = 60
# A repeated read reports the cheapest of this many rounds, of at least ROUND_S each. The others may
# include background work.
ROUNDS = 3
ROUND_S = 0.5


@dataclass
class Measured:
    cpu_s: float  # of all nodes, for one operation
    per_s: float
    client_share: float  # of one CPU
    results: list  # must all be equal, and equal to those of the other systems
    engine: str = None


def in_parallel(operation, count, clients=CLIENTS):
    """Returns `operation(0)` to `operation(count - 1)`. Each client has one request in flight."""
    results = [None] * count

    def client(first):
        for number in range(first, count, clients):
            results[number] = operation(number)

    pool = ThreadPoolExecutor(clients)
    try:
        list(pool.map(client, range(clients)))
    finally:
        pool.shutdown(wait=False)
    return results


class Meter:
    def __init__(self, servers, data):
        self.servers, self.data, self.prepared = servers, data, set()

    @property
    def db(self):
        return self.servers.client.bench

    def need(self, *steps):
        """Runs those steps that have not run on these servers yet."""
        for step in steps:
            if step not in self.prepared:
                step(self)
                self.prepared.add(step)

    def settle(self):
        """Waits until the servers are quiet, and returns their CPU time until then."""
        deadline = time.monotonic() + SETTLE_MAX_S
        while True:
            before = self.servers.cpu_s()
            time.sleep(QUIET_S)
            if self.servers.cpu_s() - before < QUIET_SHARE * QUIET_S or time.monotonic() > deadline:
                return before

    def time(self, action, operations, at_least_s=0):
        """Runs `action`, which has this many operations, once or until the time has passed."""
        cpu, client, began = self.servers.cpu_s(), time.process_time(), time.monotonic()
        results = [action()]
        while time.monotonic() - began < at_least_s:
            results.append(action())
        seconds, client = time.monotonic() - began, time.process_time() - client
        count = operations * len(results)
        cpu = self.servers.cpu_s() - cpu
        return Measured(cpu / count, count / seconds, client / seconds, results)

    def write(self, action, operations, outcome):
        """Measures `action` with the background work that follows it. `outcome` is its result."""
        self.settle()
        cpu = self.servers.cpu_s()
        measured = self.time(action, operations)
        measured.cpu_s = (self.settle() - cpu) / operations
        measured.results = [outcome()]
        return [measured]

    def read(self, query, operations=1, cold=None):
        """Measures the repeated `query` on the best engine.

        With `cold`, the name of a collection, its first run after a restart precedes that.
        """
        self.settle()
        engine = self.best_engine(query)
        if cold:
            self.servers.restart()
            # Opens the collection, and waits for its leader.
            self.db[cold].find_one({"_id": 0})
            self.settle()
        if engine:
            self.servers.use_engine(engine)
        try:
            first = self.time(query, operations)
            rounds = [self.time(query, operations, ROUND_S) for _ in range(ROUNDS)]
        finally:
            if engine:
                self.servers.use_engine(None)
        repeated = min(rounds, key=lambda measured: measured.cpu_s)
        first.engine = repeated.engine = engine
        return [first, repeated] if cold else [repeated]

    def best_engine(self, query):
        if not self.servers.engines:
            return None

        def cost(engine):
            self.servers.use_engine(engine)
            return self.time(query, 1, ROUND_S).cpu_s

        # Fills the cache, so that the first engine has no disadvantage.
        cost(self.servers.engines[0])
        return min(self.servers.engines, key=cost)
