"""Mixed work with quiet periods on three nodes with 512 MiB of memory and 2 GiB of disk each.

Arguments: PROGRAM DIRECTORY MINUTES. It mounts file systems, so it runs as root under `unshare -m`.
The work writes more than the disks hold. It fails at any error that the clients do not retry, at a
wrong result, if a node exceeds its memory, or if the disks still grow in the last third of the run.
"""

import contextlib
import itertools
import os
import random
import subprocess
import sys
import tempfile
import threading
import time
import traceback

import confluent_kafka as kafka
import pymongo

PROGRAM, DIRECTORY, SECONDS = sys.argv[1], sys.argv[2], 60 * float(sys.argv[3])
MEMORY_MIB, DISK_MIB = 512, 2048
# Each period ends with a quiet third.
PERIOD_SECONDS = min(360, SECONDS / 3)
PORTS = [27400, 27500, 27600]
SERVERS = ",".join(f"127.0.0.1:{port}" for port in PORTS)
ACCOUNTS, BALANCE, CUSTOMERS = 20, 100, 5000

client = pymongo.MongoClient(f"mongodb://{SERVERS}", connect=False)
db = client.shop


def cli(*args):
    subprocess.run([PROGRAM, "--server", SERVERS, *args], check=True, stdout=subprocess.DEVNULL)


def start_node(stack, root, port):
    disk = f"{root}/{port}"
    os.mkdir(disk)
    image = f"truncate -s {DISK_MIB}M {disk}.img && mkfs.ext4 -q -m 0 {disk}.img"
    subprocess.run(f"{image} && mount -o loop {disk}.img {disk}", shell=True, check=True)
    stack.callback(subprocess.run, ["umount", disk])
    serve = [PROGRAM, "serve", "--no-pin", "--data", f"{disk}/data", "--cores", "1"]
    serve += ["--listen", f"127.0.0.1:{port}", "--http", "off", "--memory", f"{MEMORY_MIB}MiB"]
    serve += ["--join", f"127.0.0.1:{PORTS[0]}"] if port != PORTS[0] else []
    node = stack.enter_context(subprocess.Popen(serve, stdout=subprocess.DEVNULL))
    stack.callback(node.kill)
    return node, disk


def memory_mib(node, field):
    with open(f"/proc/{node.pid}/status") as status:
        return next(int(line.split()[1]) >> 10 for line in status if line.startswith(field))


def used_mib(disk):
    space = os.statvfs(disk)
    return (space.f_blocks - space.f_bfree) * space.f_frsize >> 20


# Each workload is a generator. It does one round of work, and yields the pause before the next.


def hot_updates():
    db.hot.insert_many({"_id": key, "n": 0, "data": os.urandom(20_000)} for key in range(100))
    for count in itertools.count(1):
        assert db.hot.update_many({}, {"$inc": {"n": 1}}).modified_count == 100
        assert db.hot.find_one(random.randrange(100))["n"] == count
        yield 1


def transfers():
    db.accounts.insert_many({"_id": key, "balance": BALANCE} for key in range(ACCOUNTS))

    def transfer(session):
        for key, amount in zip(random.sample(range(ACCOUNTS), 2), (-1, 1)):
            db.accounts.update_one({"_id": key}, {"$inc": {"balance": amount}}, session=session)

    while True:
        with client.start_session() as session:
            session.with_transaction(transfer)
        assert sum(account["balance"] for account in db.accounts.find()) == ACCOUNTS * BALANCE
        yield 0.2


def watched_queue():
    db.create_collection("jobs")
    stream = db.jobs.watch()
    for start in itertools.count(0, 20):
        keys = list(range(start, start + 20))
        db.jobs.insert_many({"_id": key, "text": "x" * 200} for key in keys)
        assert db.jobs.delete_many({"_id": {"$gte": start}}).deleted_count == len(keys)
        events = [stream.next() for _ in 2 * keys]
        assert [event["documentKey"]["_id"] for event in events] == 2 * keys
        yield 0.5


def queries():
    db.customers.create_index("mail", unique=True)
    customer = lambda key: {"mail": key, "city": key % 50, "text": os.urandom(300)}
    db.customers.insert_many(map(customer, range(CUSTOMERS)))
    while True:
        by_mail = {"mail": random.randrange(CUSTOMERS)}
        assert db.customers.find(by_mail).explain()["executionStats"]["totalDocsExamined"] == 1
        db.customers.update_one(by_mail, {"$inc": {"visits": 1}}, upsert=True)
        cursors = [db.customers.find().sort("text") for _ in range(4)]
        assert all(next(cursor) for cursor in cursors)
        assert all(len(list(cursor)) == CUSTOMERS - 1 for cursor in cursors)
        yield 3


def replaced_collections():
    cities = [{"$group": {"_id": "$city", "all": {"$push": "$text"}}}, {"$out": "new_report"}]
    db.source.insert_many({"city": key % 50, "text": os.urandom(300)} for key in range(2000))
    while True:
        db.source.aggregate(cities)
        db.new_report.rename("report", dropTarget=True)
        assert db.report.count_documents({}) == 50
        if random.random() < 0.3:
            db.report.drop()
        yield 10


def records():
    cli("topic", "create", "clicks", "--partitions", "1", "--set", f"retention.bytes={64 << 20}")
    settings = {"bootstrap.servers": SERVERS, "log_level": 3}
    producer = kafka.Producer(settings | {"enable.idempotence": True})
    consumer = kafka.Consumer(settings | {"group.id": "soak", "auto.offset.reset": "earliest"})
    consumer.subscribe(["clicks"])
    for start in itertools.count(0, 200):
        keys = [b"%d" % key for key in range(start, start + 200)]
        for key in keys:
            producer.produce("clicks", os.urandom(1000), key)
        assert producer.flush(120) == 0
        assert [record.key() for record in consumer.consume(len(keys), 120)] == keys
        yield 1


def work(workload, began, rounds, failures):
    try:
        for pause in workload():
            rounds[workload.__name__] += 1
            time.sleep(pause)
            if (phase := (time.monotonic() - began) % PERIOD_SECONDS) > PERIOD_SECONDS * 2 / 3:
                time.sleep(PERIOD_SECONDS - phase)
            if time.monotonic() - began > SECONDS:
                return
    except Exception:
        failures.append(f"{workload.__name__}: {traceback.format_exc()}")
        print(failures[-1], flush=True)


def run(nodes):
    workloads = [hot_updates, transfers, watched_queue, queries, replaced_collections, records]
    began, rounds, failures = time.monotonic(), {it.__name__: 0 for it in workloads}, []
    threads = [threading.Thread(target=work, args=[it, began, rounds, failures]) for it in workloads]
    for thread in threads:
        thread.start()
    used = []
    while any(thread.is_alive() for thread in threads):
        time.sleep(min(60, SECONDS / 12))
        used.append(max(used_mib(disk) for _, disk in nodes))
        resident = [memory_mib(node, "VmRSS") for node, _ in nodes]
        print(f"{time.monotonic() - began:5.0f} s: disk {used[-1]} MiB, memory {resident} MiB", flush=True)
    peak, last_third = max(memory_mib(node, "VmHWM") for node, _ in nodes), len(used) * 2 // 3
    growth = max(used[last_third:]) - max(used[:last_third], default=0)
    print(f"rounds {rounds}; peak memory {peak} MiB; growth in the last third {growth} MiB")
    assert not failures and peak <= MEMORY_MIB and growth <= DISK_MIB // 20


with contextlib.ExitStack() as stack:
    root = stack.enter_context(tempfile.TemporaryDirectory(dir=DIRECTORY))
    nodes = [start_node(stack, root, port) for port in PORTS]
    cli("cluster", "health", "--nodes", "3", "--wait", "60s")
    with client:
        run(nodes)
