"""Transactions. Each test of cluster.rs runs one function."""

import json
import os
import random
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pymongo
from nodes import NODES, TEST
from pymongo.errors import PyMongoError
from support import fails


def cli(*args):
    command = [os.environ["PROGRAM"], *args, "--server", ",".join(it.address for it in NODES)]
    return subprocess.run(command, capture_output=True, check=True, text=True).stdout


def values(topic):
    return cli("replay", topic).splitlines()


def until(condition):
    end = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < end, "timed out"
        time.sleep(0.05)


def begin(client):
    session = client.start_session()
    session.start_transaction()
    return session


def ids(cursor):
    return [it["_id"] for it in cursor]


def own_changes_are_seen_through_indexes_and_cursors(db):
    db.items.create_index("n", unique=True)
    db.items.insert_many({"_id": n, "n": 10 * n} for n in range(5))
    tx = begin(db.client)
    db.items.update_one({"_id": 0}, {"$set": {"n": 35}}, session=tx)
    db.items.delete_one({"n": 20}, session=tx)
    db.items.insert_one({"_id": 7, "n": 20}, session=tx)
    assert db.items.update_many({"n": {"$gte": 35}}, {"$inc": {"n": 100}}, session=tx).modified_count == 2
    assert ids(db.items.find(session=tx, batch_size=2)) == [0, 1, 3, 4, 7]
    assert ids(db.items.find(session=tx, batch_size=2).sort("n", -1)) == [4, 0, 3, 7, 1]
    assert db.items.distinct("n", session=tx) == [10, 20, 30, 135, 140]
    assert db.items.distinct("n") == [0, 10, 20, 30, 40]
    tx.commit_transaction()
    assert ids(db.items.find().sort("n")) == [1, 7, 3, 0, 4]

    tx = begin(db.client)
    db.items.insert_one({"_id": 8, "n": 1}, session=tx)
    with fails(11000):
        db.items.insert_one({"_id": 9, "n": 1}, session=tx)
    with fails(251):
        tx.commit_transaction()
    assert db.items.count_documents({"n": 1}) == 0


def conflicts_wait_or_fail(db):
    counters = db.counters
    counters.insert_one({"_id": 1, "n": 0})
    reader = begin(db.client)
    assert counters.find_one(session=reader)["n"] == 0
    counters.update_one({"_id": 1}, {"$inc": {"n": 1}})
    assert counters.find_one(session=reader)["n"] == 0
    with fails(112):
        counters.update_one({"_id": 1}, {"$inc": {"n": 1}}, session=reader)

    # A transaction that has read nothing continues with the newer version.
    blind = begin(db.client)
    counters.insert_one({"_id": 2}, session=blind)
    counters.update_one({"_id": 1}, {"$inc": {"n": 1}})
    counters.update_one({"_id": 1}, {"$inc": {"n": 1}}, session=blind)
    with ThreadPoolExecutor() as pool:
        plain = pool.submit(counters.update_one, {"_id": 1}, {"$mul": {"n": 10}})
        until(lambda: db.client.admin.command("currentOp", op="update")["inprog"])
        blind.commit_transaction()
        plain.result()
    assert counters.find_one({"_id": 1})["n"] == 30


def events_follow_the_commit(db):
    cli("topic", "create", "placed", "--partitions", "1")
    placed, stream = db.client["_topics"].placed, db.watch()
    for number, end in enumerate(["abort_transaction", "commit_transaction"]):
        tx = begin(db.client)
        db.orders.insert_one({"_id": number}, session=tx)
        db.audit.insert_one({"_id": number}, session=tx)
        placed.insert_one({"key": str(number), "value": {"order": number}}, session=tx)
        getattr(tx, end)()
    first, second = stream.next(), stream.next()
    assert first["documentKey"] == second["documentKey"] == {"_id": 1}
    assert first["clusterTime"] == second["clusterTime"] == tx.operation_time
    assert first["lsid"] == tx.session_id
    until(lambda: values("placed") == ['{"order":1}'])

    with db.client.start_session() as tx:
        tx.with_transaction(lambda _: placed.insert_one({"value": "alone"}, session=tx))
    until(lambda: values("placed")[1:] == ["alone"])
    with fails(20):
        placed.insert_one({"value": "outside"})
    with fails(2):
        placed.insert_one({"order": 1}, session=begin(db.client))
    with fails(26):
        db.client["_topics"].missing.insert_one({"value": 1}, session=begin(db.client))


def large_transactions_commit_or_are_refused(db):
    documents = [{"_id": n, "text": "x" * 5000} for n in range(1000)]
    with db.client.start_session() as tx:
        tx.with_transaction(lambda _: db.large.insert_many(documents, session=tx))
    assert list(db.large.find()) == documents
    tx = begin(db.client)
    with fails(257):
        db.larger.insert_many([{"text": "x" * (6 << 20)} for _ in range(3)], session=tx)
        tx.commit_transaction()
    assert db.larger.count_documents({}) == 0


def semantics():
    db = NODES[0].client.shop
    own_changes_are_seen_through_indexes_and_cursors(db)
    conflicts_wait_or_fail(db)
    events_follow_the_commit(db)
    large_transactions_commit_or_are_refused(db)


def bank():
    """Transfers money while nodes are killed. Documents hold the balances, a topic the transfers."""
    client = pymongo.MongoClient([node.address for node in NODES], heartbeatFrequencyMS=500)
    client.admin.command("shardCollection", "bank.accounts", key={"_id": "hashed"})
    cli("topic", "create", "ledger", "--partitions", "3")
    accounts, transfers, ledger = client.bank.accounts, client.bank.transfers, client["_topics"].ledger
    accounts.insert_many({"_id": n, "balance": 100} for n in range(20))
    done, acknowledged, snapshots = threading.Event(), [], []

    def transfer(tx, it):
        if it["amount"] % 2:
            accounts.find_one({"_id": it["from"]}, session=tx)
        accounts.update_one({"_id": it["from"]}, {"$inc": {"balance": -it["amount"]}}, session=tx)
        accounts.update_one({"_id": it["to"]}, {"$inc": {"balance": it["amount"]}}, session=tx)
        transfers.insert_one(it, session=tx)
        ledger.insert_one({"key": it["from"], "value": it}, session=tx)

    def pay():
        with client.start_session() as tx:
            while not done.is_set():
                payer, payee = random.sample(range(20), 2)
                it = {"_id": os.urandom(8).hex(), "from": payer, "to": payee, "amount": random.randrange(9)}
                # A wrong report of an abort would make this insert the transfer twice, and fail.
                tx.with_transaction(lambda _: transfer(tx, it))
                acknowledged.append(it["_id"])

    def audit():
        while not done.wait(0.05):
            try:
                with client.start_session(snapshot=True) as snapshot:
                    snapshots.append(sum(it["balance"] for it in accounts.find(session=snapshot)))
            except PyMongoError:
                pass

    end, kills = time.monotonic() + int(os.environ.get("BANK_SECONDS", 0)), 0
    with ThreadPoolExecutor(5) as pool:
        running = [pool.submit(job) for job in [pay] * 4 + [audit]]
        try:
            while kills < len(NODES) or time.monotonic() < end:
                for action in ("kill", "start"):
                    goal = len(acknowledged) + 30
                    until(lambda: len(acknowledged) >= goal or any(it.done() for it in running))
                    NODES[kills % len(NODES)].request(action)
                kills += 1
        finally:
            done.set()
            [job.result() for job in running]
    assert set(snapshots) == {2000}
    stored = {it["_id"]: it for it in transfers.find()}
    assert sorted(stored) == sorted(acknowledged)
    until(lambda: len(values("ledger")) >= len(stored))
    events = [json.loads(line) for line in values("ledger")]
    assert len(events) == len(stored) and {it["_id"]: it for it in events} == stored
    for account in accounts.find():
        sign = lambda it: (it["to"] == account["_id"]) - (it["from"] == account["_id"])
        assert account["balance"] == 100 + sum(sign(it) * it["amount"] for it in events)
    print(f"transfers={len(events)},kills={kills},snapshots={len(snapshots)}", file=sys.stderr)


globals()[TEST]()
