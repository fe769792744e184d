"""Backs up and restores much more data than the memory holds, and reports the costs.

    large.py PROGRAM DIRECTORY GIB

Four fifths of the data are records, and one fifth documents with an index. It fails if the restore
differs from the original, or if a node exceeds its memory.
"""

import hashlib
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import time

from common import reported, shell
from launcher import Server
from pymongo import MongoClient

PROGRAM, DIRECTORY, BYTES = sys.argv[1], sys.argv[2], float(sys.argv[3]) * 2**30
MEMORY_MIB, PARTITIONS, ROUNDS, PORT = 512, 8, 3, 27700
REPOSITORY = "repository --key-file backup.key"
PRODUCE = f"millpond bench produce -s $MILLPOND_SERVER --partitions {PARTITIONS} --warm-up 0s"


def timed(action):
    began = time.monotonic()
    action()
    return time.monotonic() - began


def produce(server, options=""):
    """Produces at full speed for some seconds. Returns the bytes, and the bytes per second."""
    [run] = reported(server, f"{PRODUCE} --duration 5s {options}")["runs"]
    return run["acknowledged"]["bytes"], run["totals"]["bytes"] / run["seconds"]


def insert_documents(server):
    orders, words = MongoClient(server.address).shop.orders, [random.randbytes(4).hex() for _ in range(999)]
    orders.create_index("customer")
    order = lambda n: {"_id": n, "customer": n * 7919 % 50_000, "text": " ".join(random.choices(words, k=220))}
    for first in range(0, int(BYTES / 5 / 2000), 1000):
        orders.insert_many(map(order, range(first, first + 1000)))
    return orders.database.command("collStats", "orders")["size"]


def digests(server, topics):
    found, orders = {}, MongoClient(server.address).shop.orders
    for topic, partition in ((topic, n) for topic in topics for n in range(PARTITIONS)):
        command = [server.program, "replay", topic, "-p", str(partition), "--with-place", "-qs", server.address]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as replay:
            found[topic, partition] = hashlib.file_digest(replay.stdout, "sha256").digest()
        assert replay.returncode == 0
    by_index = orders.aggregate([{"$match": {"customer": {"$lt": 100}}}, {"$sort": {"_id": 1}}])
    documents = hashlib.sha256(repr(list(by_index)).encode())
    for batch in orders.find_raw_batches(batch_size=1000).sort("_id"):
        documents.update(batch)
    return found | {"documents": documents.digest(), "count": orders.estimated_document_count()}


def check_memory(server, what):
    with open(f"/proc/{server.process.pid}/status") as status:
        [peak_mib] = (int(line.split()[1]) // 1024 for line in status if line.startswith("VmHWM"))
    print(f"peak memory of the node that {what}: {peak_mib} MiB", flush=True)
    assert peak_mib <= MEMORY_MIB


def compare_throughput(server):
    """Returns the rate without a backup."""
    without, during = [], []
    for _ in range(ROUNDS):
        without.append(produce(server)[1])
        shell(server, "millpond backup enable scratch --key-file backup.key")
        during.append(produce(server)[1])
        shell(server, "millpond backup disable; rm -r scratch")
    ratios = ", ".join(f"{a / b:.2f}" for a, b in zip(during, without))
    print(f"produce rate: {statistics.median(without) / 1e6:.0f} MB/s; with a backup, times {ratios}", flush=True)
    return statistics.median(without)


with tempfile.TemporaryDirectory(dir=DIRECTORY) as directory:
    with Server(PROGRAM, directory, PORT, memory=f"{MEMORY_MIB}MiB") as server:
        produce_rate = compare_throughput(server)
        shell(server, f"millpond backup enable {REPOSITORY}")
        live = insert_documents(server)
        while live < BYTES:
            live += produce(server, "--keep")[0]
        behind = timed(lambda: shell(server, "millpond backup flush"))
        stored = reported(server, "millpond backup status")["backup"]["storedBytes"]
        print(f"{live / 2**30:.1f} GiB take {stored / live:.2f} of their size; complete {behind:.0f} s after the last write")
        listed = shell(server, "millpond topic list --output-format 'template={{topic}}'").stdout
        topics = set(listed.split()) - {"shop.orders"}
        original = digests(server, topics)
        check_memory(server, "backs up")
    shutil.rmtree(server.data)
    with Server(PROGRAM, directory, PORT, memory=f"{MEMORY_MIB}MiB") as server:
        rate = live / timed(lambda: shell(server, f"millpond restore --from {REPOSITORY}"))
        print(f"restore rate, with verification: {rate / 1e6:.0f} MB/s, {rate / produce_rate:.2f} of the produce rate")
        assert topics and digests(server, topics) == original
        check_memory(server, "restores")
