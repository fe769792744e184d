"""A bit flips in a document on a single node. Arguments: address, HTTP address, data, program."""

import random
import subprocess
import sys
import urllib.request
from pathlib import Path

import pymongo
from support import fails
from waiting import until

ADDRESS, HTTP, DATA, MILLPOND = sys.argv[1:]
orders = pymongo.MongoClient(ADDRESS).shop.orders


def body(number):
    return random.Random(number).randbytes(20_000)


def metric(name):
    lines = urllib.request.urlopen(f"http://{HTTP}/metrics").read().decode().splitlines()
    return sum(int(line.split()[-1]) for line in lines if line.startswith(f"millpond_{name}{{"))


def health():
    command = [MILLPOND, "cluster", "health", "--wait", "0s", "--server", ADDRESS]
    return subprocess.run(command, capture_output=True, text=True)


def flip():
    """Flips a bit of the document 7, if that is in a segment."""
    for path in Path(DATA).glob("core-*/groups/*/*.seg"):
        if (at := path.read_bytes().find(body(7)[:64])) >= 0:
            with open(path, "r+b") as file:
                file.seek(at)
                return file.write(bytes([body(7)[0] ^ 1]))


orders.insert_many({"_id": number, "body": body(number)} for number in range(500))
orders.database.command("compact", "orders")
until(flip)
until(lambda: metric("partitions_damaged") == metric("damage_found_total") == 1)
assert "shop.orders-0 has damaged data on node 1" in health().stderr
# The restart empties the caches.
print("restart", flush=True)
input()
with fails(301):
    orders.find_one({"_id": 7})
with fails(301):
    orders.replace_one({"_id": 7}, {})
assert health().returncode == 1
rest = [it for side in ["$lt", "$gt"] for it in orders.find({"_id": {side: 7}})]
assert len(rest) == 499
orders.drop()
orders.insert_many(rest)
orders.database.command("purgeCollection", orders.name)
until(lambda: health().returncode == metric("partitions_damaged") == 0)
until(lambda: metric("verification_passes_total") and metric("verified_bytes_total"))
