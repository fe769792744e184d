"""Transactions. Each test of cluster.rs runs one function."""

import json
import os
import random
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import bson
import pymongo
from nodes import NODES, TEST, cli, values
from pymongo.errors import PyMongoError
from support import fails
from waiting import until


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
    # The Java driver would refuse the session's next transaction.
    assert "atClusterTime" not in db.command("find", "counters", session=reader)["cursor"]
    assert "atClusterTime" not in db.command("distinct", "counters", key="n", session=reader)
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


def locks_of_a_dead_client_are_released_early(db):
    db.held.insert_many([{"_id": 1}, {"_id": 2}])
    patient = begin(db.client)
    db.held.delete_one({"_id": 2}, session=patient)
    dies = f"""import os, pymongo
client = pymongo.MongoClient({NODES[0].address!r})
session = client.start_session()
session.start_transaction()
client.{db.name}.held.delete_one({{"_id": 1}}, session=session)
os._exit(0)"""
    subprocess.run([sys.executable, "-c", dies], check=True)
    assert db.held.update_one({"_id": 1}, {"$set": {"free": True}}).modified_count == 1
    # This transaction is older. Had the update waited for the other to expire, it would have too.
    patient.commit_transaction()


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


def a_first_array_is_matched_once(db):
    db.arrays.create_index("m")
    with db.client.start_session() as tx, tx.start_transaction():
        db.arrays.insert_one({"_id": 1, "m": [1, 9], "n": 0}, session=tx)
        db.arrays.update_many({"m": {"$gte": 1}}, {"$inc": {"n": 1}}, session=tx)
        assert ids(db.arrays.find({"m": {"$gt": 5, "$lt": 2}}, session=tx)) == [1]
    assert db.arrays.find_one()["n"] == 1


def a_waiting_write_holds_no_locks(db):
    db.swaps.create_index("u", unique=True)
    db.swaps.insert_many({"_id": n, "u": n} for n in range(2))
    tx = begin(db.client)
    db.swaps.update_one({"_id": 0}, {"$set": {"u": 9}}, session=tx)
    with ThreadPoolExecutor() as pool:
        plain = pool.submit(db.swaps.insert_one, {"_id": 7, "u": 0})
        until(lambda: db.client.admin.command("currentOp", op="insert")["inprog"])
        db.swaps.update_one({"_id": 1}, {"$set": {"u": 0}}, session=tx)
        tx.commit_transaction()
        with fails(11000):
            plain.result()


def a_waiting_upsert_delays_no_other_and_updates_the_new_owner(db):
    db.counts.create_index("k", unique=True)
    db.counts.insert_many({"k": k, "n": 0} for k in range(3))
    tx, count, by_key = begin(db.client), {"$inc": {"n": 1}}, [("k", 1)]
    db.counts.update_one({"k": 0}, count, session=tx)
    db.counts.insert_one({"k": 5, "n": 1}, session=tx)
    with ThreadPoolExecutor() as pool:
        waiting = [pool.submit(db.counts.update_one, {"k": k}, count, upsert=True) for k in (0, 5)]
        waiting.append(pool.submit(db.counts.find_one_and_update, {}, count, sort=by_key))
        on_counts = {"ns": db.counts.full_name}
        until(lambda: len(db.client.admin.command("currentOp", **on_counts)["inprog"]) == 3)
        db.counts.update_one({"k": 7}, count, upsert=True)
        db.counts.find_one_and_update({"k": 2}, count, sort=by_key)
        tx.commit_transaction()
        [it.result() for it in waiting]
    assert {it["k"]: it["n"] for it in db.counts.find()} == {0: 3, 1: 0, 2: 1, 5: 2, 7: 1}


def a_snapshot_has_one_owner_of_a_unique_key(db):
    db.owners.create_index("mail", unique=True)
    db.owners.insert_one({"_id": 1, "mail": "a"})
    reader, blind = begin(db.client), begin(db.client)
    assert db.owners.find_one(session=reader)
    db.other.insert_one({}, session=blind)
    db.owners.delete_one({"_id": 1})
    db.owners.insert_one({"_id": 3, "mail": "a"}, session=blind)
    assert ids(db.owners.find({"mail": "a"}, session=blind)) == [3]
    blind.abort_transaction()
    with fails(112):
        db.owners.insert_one({"_id": 2, "mail": "a"}, session=reader)


def a_deleted_document_stays_deleted(db):
    db.brief.insert_one({"_id": 0})
    db.other.insert_many({"_id": n, "n": 0} for n in range(2))
    tx = begin(db.client)
    db.other.update_one({"_id": 0}, {"$inc": {"n": 1}}, session=tx)
    db.brief.insert_one({"_id": 1})
    db.other.update_one({"_id": 1}, {"$inc": {"n": 1}})
    db.brief.delete_one({"_id": 1})
    db.brief.update_one({"_id": 1}, {"$set": {"n": 1}}, session=tx)
    db.other.update_one({"_id": 1}, {"$inc": {"n": 1}}, session=tx)
    assert ids(db.brief.find(session=tx)) == [0]
    tx.commit_transaction()


def a_drop_aborts_the_transaction(db):
    db.dropped.insert_one({})
    reader, writer = begin(db.client), begin(db.client)
    assert db.dropped.find_one(session=reader)
    db.kept.insert_one({}, session=writer)
    db.dropped.insert_one({}, session=writer)
    db.dropped.drop()
    with fails(112):
        db.dropped.find_one(session=reader)
    with fails(251):
        writer.commit_transaction()

    cli("topic", "create", "deleted")
    writer = begin(db.client)
    db.kept.insert_one({}, session=writer)
    db.client["_topics"].deleted.insert_one({"value": 1}, session=writer)
    cli("topic", "delete", "deleted", "--yes")
    with fails(251):
        writer.commit_transaction()
    assert db.kept.count_documents({}) == 0


def a_stream_that_catches_up_has_whole_transactions(db):
    """Several transactions of one log entry span the end of a page."""
    with db.client.start_session() as tx:
        db.paged.insert_one({"_id": -1}, session=tx)
        start = tx.operation_time
        for first in range(0, 600, 30):
            batch = [{"_id": first + n, "text": "x" * 5000} for n in range(30)]
            tx.with_transaction(lambda _: db.paged.insert_many(batch, session=tx))
    with db.paged.watch(start_at_operation_time=start) as stream:
        for expected in range(-1, 600):
            assert stream.next()["documentKey"]["_id"] == expected


def offsets_commit_with_the_documents(db):
    cli("topic", "create", "input", "--partitions", "1")
    cli("produce", "input", input="a\nb\nc")

    def process(first, end):
        tx, offsets = begin(db.client), [{"topic": "input", "partition": 0, "first": first, "next": 2}]
        db.client.admin.command("commitOffsets", "readers", offsets=offsets, session=tx)
        db.output.insert_one({}, session=tx)
        getattr(tx, end)()

    process(0, "abort_transaction")
    process(0, "commit_transaction")
    with fails(150):
        process(1, "commit_transaction")
    assert cli("consume", "input", "--group", "readers", "--until-end") == "c\n"
    assert db.output.count_documents({}) == 1


def offsets_of_a_deleted_topic_do_not_reach_its_successor(db):
    def create():
        cli("topic", "create", "again", "--partitions", "1")
        cli("produce", "again", input="a\nb\nc")
        return json.loads(cli("topic", "describe", "again", "--json"))["topic_id"]

    def process(first, **more):
        tx = begin(db.client)
        offsets = [{"topic": "again", "partition": 0, "first": first, "next": first + 1, **more}]
        reply = db.client.admin.command("commitOffsets", "late", offsets=offsets, session=tx)
        tx.commit_transaction()
        return reply.get("ofDeletedTopics")

    old = create()
    assert process(0) is None
    cli("topic", "delete", "again", "--yes")
    new = create()
    with fails(26):
        process(1, topicId=old)
    with fails(150):
        process(0)
    assert process(1) == 1
    read = cli("consume", "again", "--group", "late", "--from-beginning", "--until-end")
    assert read == "a\nb\nc\n"
    with fails(2):
        process(3)
    assert process(3, topicId=new) is None


def an_unknown_commit_without_its_token_is_not_reported_as_aborted(db):
    with db.client.start_session() as session:
        commit = {"commitTransaction": 1, "txnNumber": bson.Int64(1 << 40), "autocommit": False}
        with fails(217):
            db.client.admin.command(commit, session=session)
        commit["recoveryToken"] = {"readOnly": True}
        with fails(251):
            db.client.admin.command(commit, session=session)


def semantics():
    db = NODES[0].client.shop
    own_changes_are_seen_through_indexes_and_cursors(db)
    conflicts_wait_or_fail(db)
    locks_of_a_dead_client_are_released_early(db)
    events_follow_the_commit(db)
    large_transactions_commit_or_are_refused(db)
    a_first_array_is_matched_once(db)
    a_waiting_write_holds_no_locks(db)
    a_deleted_document_stays_deleted(db)
    a_waiting_upsert_delays_no_other_and_updates_the_new_owner(db)
    a_snapshot_has_one_owner_of_a_unique_key(db)
    a_drop_aborts_the_transaction(db)
    offsets_commit_with_the_documents(db)
    a_stream_that_catches_up_has_whole_transactions(db)
    an_unknown_commit_without_its_token_is_not_reported_as_aborted(db)
    offsets_of_a_deleted_topic_do_not_reach_its_successor(db)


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
