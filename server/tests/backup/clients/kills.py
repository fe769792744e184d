"""Backs up three nodes to MinIO while both are killed, and restores random times into another node.

    kills.py PROGRAM PORT MINIO

Transfers change two accounts and append an event. Kafka's transactions write a value to two partitions
and commit it as an offset. Each restore must have a whole prefix of both, and it must be that of its time.
"""

import itertools
import os
import random
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

from common import committed, consumer, read, reported, shell
from confluent_kafka import KafkaException, Producer, TopicPartition
from launcher import Server
from pymongo import MongoClient
from pymongo.errors import PyMongoError
from waiting import until

PROGRAM, PORT, MINIO = sys.argv[1], int(sys.argv[2]), sys.argv[3]
KILLS, RESTORES, ACCOUNTS = 20, 4, 8
# By how much a commit time can differ from this program's clock, in milliseconds.
SKEW_MS = 300
S3 = f"127.0.0.1:{PORT + 12}"
REPOSITORY = f"'s3://backups/prod?endpoint=http://{S3}' --key-file backup.key"
os.environ |= {"AWS_ACCESS_KEY_ID": "millpond", "AWS_SECRET_ACCESS_KEY": "millpond-test"}


class Minio:
    def __init__(self, directory):
        self.data = Path(directory) / "minio"
        (self.data / "backups").mkdir(parents=True)

    def start(self):
        settings = {"MINIO_ROOT_USER": "millpond", "MINIO_ROOT_PASSWORD": "millpond-test"}
        settings |= {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off", "HOME": str(self.data.parent)}
        command = [MINIO, "server", self.data, "--address", S3, "--quiet"]
        self.process = subprocess.Popen(command, env=os.environ | settings, stdout=subprocess.DEVNULL)
        until(self.is_ready, "MinIO does not start")

    def is_ready(self):
        try:
            with closing(HTTPConnection(S3, timeout=5)) as link:
                link.request("GET", "/minio/health/cluster")
                return link.getresponse().status == 200
        except OSError:
            return False

    def kill(self):
        self.process.kill()
        self.process.wait()


class Workload:
    """Notes for each value when its commit was requested and, if it was, acknowledged."""

    def __init__(self, servers):
        self.servers, self.is_running, self.errors = servers, True, []
        self.transfers, self.values, self.ids = {}, {}, itertools.count(1)
        self.threads = [threading.Thread(target=self.run, args=[it], daemon=True) for it in [self.transfer] * 3 + [self.produce]]
        for thread in self.threads:
            thread.start()

    def run(self, work):
        try:
            work()
        except BaseException as error:
            self.errors.append(error)

    def commit(self, log, value, action):
        log[value] = (time.time() * 1000, None)
        action()
        log[value] = (log[value][0], time.time() * 1000)
        time.sleep(random.random() / 30)

    def transfer(self):
        client = MongoClient(self.servers.split(","), timeoutMS=5000, heartbeatFrequencyMS=500)
        while self.is_running:
            id = next(self.ids)
            try:
                with client.start_session() as session:
                    session.start_transaction()
                    for account, amount in zip(random.sample(range(ACCOUNTS), 2), [-1, 1]):
                        change = {"$inc": {"balance": amount}, "$push": {"ids": id}}
                        client.bank.accounts.update_one({"_id": account}, change, session=session)
                    client["_topics"].ledger.insert_one({"value": str(id)}, session=session)
                    self.commit(self.transfers, id, session.commit_transaction)
            except PyMongoError:
                time.sleep(0.05)

    def produce(self):
        group = consumer(self.servers, "copier").consumer_group_metadata()
        while self.is_running:
            settings = {"transactional.id": "copier", "reconnect.backoff.max.ms": 200, "log_level": 0}
            producer = Producer({"bootstrap.servers": self.servers} | settings)
            try:
                producer.init_transactions(5)
                while self.is_running:
                    value = next(self.ids)
                    producer.begin_transaction()
                    for partition in range(2):
                        producer.produce("pairs", str(value), partition=partition)
                    producer.send_offsets_to_transaction([TopicPartition("ledger", 0, value)], group, 5)
                    if value % 5:
                        self.commit(self.values, value, lambda: producer.commit_transaction(5))
                    else:
                        producer.flush(5)
                        producer.abort_transaction(5)
            except KafkaException:
                time.sleep(0.05)

    def await_progress(self):
        counts = lambda: [sum(end is not None for _, end in list(it.values())) for it in [self.transfers, self.values]]
        before = counts()
        until(lambda: all(a > b + 5 for a, b in zip(counts(), before)), "no commit", lambda: self.errors)

    def stop(self):
        self.is_running = False
        for thread in self.threads:
            thread.join()
        assert not self.errors, self.errors


def check_time(found, log, time_ms):
    assert found <= log.keys(), f"never committed: {found - log.keys()}"
    for value, (requested_ms, acknowledged_ms) in log.items():
        if value in found:
            assert requested_ms <= time_ms + SKEW_MS, f"{value} is later than {time_ms}"
        else:
            assert acknowledged_ms is None or acknowledged_ms > time_ms - SKEW_MS, f"{value} is lost at {time_ms}"


def check(server, workload, final, time_ms):
    accounts = list(MongoClient(server.address).bank.accounts.find().sort("_id"))
    assert len(accounts) == ACCOUNTS and sum(it["balance"] for it in accounts) == 0
    assert all(it["ids"] == last["ids"][: len(it["ids"])] for it, last in zip(accounts, final))
    events = sorted(int(value) for _, value in read(server.address, "ledger"))
    assert sorted(id for it in accounts for id in it["ids"]) == sorted(2 * events)
    check_time(set(events), workload.transfers, time_ms)
    first, second = ([int(value) for _, value in read(server.address, "pairs", n)] for n in range(2))
    assert first == second == sorted(set(first))
    assert max(committed(server.address, "copier", "ledger"), 0) == max(first, default=0)
    check_time(set(first), workload.values, time_ms)
    print(f"{time_ms}: {len(events)} transfers, {len(first)} of Kafka's transactions")


def back_up(stack, directory, minio):
    """Returns the workload, the final accounts and the restorable times."""
    nodes = []
    for number in range(3):
        join = ["--join", nodes[0].address] if nodes else []
        nodes.append(stack.enter_context(Server(PROGRAM, directory, PORT + 3 * number, *join, memory="512MiB")))
    servers = ",".join(it.address for it in nodes)
    run = lambda script: shell(nodes[0], script, MILLPOND_SERVER=servers)
    run("millpond cluster health --wait 60s; millpond topic create ledger; millpond topic create pairs -p 2")
    client = MongoClient(servers.split(","))
    client.admin.command("shardCollection", "bank.accounts", key={"_id": "hashed"}, numInitialChunks=3)
    client.bank.accounts.insert_many({"_id": n, "balance": 0, "ids": []} for n in range(ACCOUNTS))
    run(f"millpond backup enable {REPOSITORY}")
    workload = Workload(servers)
    for number in range(KILLS):
        victim = minio if number % 3 == 2 else random.choice(nodes)
        workload.await_progress()
        victim.kill()
        time.sleep(2 * random.random())
        victim.start()
    workload.await_progress()
    workload.stop()
    client.bank.notes.insert_one({"_id": "last"})
    client.bank.notes.drop()
    run("millpond backup flush; millpond backup drill; millpond restore bank.notes")
    assert list(client.bank.notes.find()) == [{"_id": "last"}]
    run("millpond backup flush")
    verified = reported(nodes[0], f"millpond backup verify {REPOSITORY}")
    return workload, list(client.bank.accounts.find().sort("_id")), verified["firstMs"], verified["lastMs"]


with tempfile.TemporaryDirectory() as directory, ExitStack() as outer:
    minio = Minio(directory)
    minio.start()
    outer.callback(minio.kill)
    with ExitStack() as stack:
        workload, final, first_ms, last_ms = back_up(stack, directory, minio)
    for time_ms in [last_ms] + [random.randint(first_ms, last_ms) for _ in range(RESTORES - 1)]:
        with Server(PROGRAM, directory, PORT + 9) as server:
            shell(server, f"millpond restore --from {REPOSITORY} --at {time_ms} --no-wait")
            time.sleep(random.random() / 5)
            server.kill()
            server.start()
            shell(server, "millpond restore status --wait")
            check(server, workload, final, time_ms)
        shutil.rmtree(server.data)
