"""bank.py FAILOVERS: two banks with their ledgers, one in home mode and one in quorum mode, while
their home is killed, paused and cut off. Every fourth fault follows the one before at once.

Prints the time until writes work again, and the span of the transfers that became conflicts.
"""

import collections
import itertools
import json
import random
import statistics
import sys
import threading
import time

import pymongo
from network import REGIONS
from region import join, wait_healthy
from waiting import until

MODES = ["home", "quorum"]
FAULTS = ["killed", "cut off", "paused"]
ACCOUNTS, BALANCE = 20, 1000
IDS = itertools.count()
Ack = collections.namedtuple("Ack", "id region sent received")
Outage = collections.namedtuple("Outage", "fault region began resumed")
acks, audits = {mode: [] for mode in MODES}, collections.Counter()
errors, is_running = [], True


def transfer(region, mode):
    bank, id, sent = region.mongo[mode], next(IDS), time.monotonic()
    payer, payee = random.sample(range(ACCOUNTS), 2)
    event = {"id": id, "payer": payer, "payee": payee, "amount": random.randrange(1, 10)}
    with pymongo.timeout(1.5), region.mongo.start_session() as session:
        with session.start_transaction():
            for account, sign in [(payer, -1), (payee, 1)]:
                change = {"$inc": {"balance": sign * event["amount"]}}
                bank.accounts.update_one({"_id": account}, change, session=session)
            bank.transfers.insert_one({"_id": id} | event, session=session)
            ledger = region.mongo["_topics"][f"{mode}.ledger"]
            ledger.insert_one({"key": str(payer), "value": json.dumps(event)}, session=session)
    acks[mode].append(Ack(id, region, sent, time.monotonic()))


def audit(region, mode):
    """Checks that the balances of a snapshot follow from its transfers, and returns those."""
    with pymongo.timeout(3), region.mongo.start_session(snapshot=True) as session:
        accounts = list(region.mongo[mode].accounts.find(session=session))
        transfers = list(region.mongo[mode].transfers.find({}, {"_id": 0}, session=session))
    expected = dict.fromkeys(range(ACCOUNTS), BALANCE)
    for it in transfers:
        expected[it["payer"]] -= it["amount"]
        expected[it["payee"]] += it["amount"]
    assert {it["_id"]: it["balance"] for it in accounts} == expected, (region, mode)
    audits[region] += 1
    return sorted(transfers, key=lambda it: it["id"])


def repeat(step, region, mode, pause):
    while is_running:
        try:
            step(region, mode)
        except pymongo.errors.PyMongoError:
            time.sleep(0.1)
        except AssertionError as error:
            return errors.append(error)
        time.sleep(pause)


def start_clients():
    jobs = itertools.product([(transfer, 0.03), (audit, 0.5)], REGIONS, MODES)
    arguments = [(step, region, mode, pause) for (step, pause), region, mode in jobs]
    threads = [threading.Thread(target=repeat, args=it, daemon=True) for it in arguments]
    [thread.start() for thread in threads]
    return threads


def next_acks(after, is_wanted=lambda region: True):
    """Waits for a transfer of each mode that is sent after a time."""

    def first(mode):
        new = itertools.takewhile(lambda it: it.received > after, reversed(acks[mode]))
        return [it for it in new if it.sent > after and is_wanted(it.region)][-1:]

    return [until(lambda: first(mode), f"a transfer in {mode}", errors.copy)[0] for mode in MODES]


def fail_over(fault):
    home = next_acks(time.monotonic())[0].region
    began, end = time.monotonic(), home.hit(fault)
    resumed = max(it.received for it in next_acks(began, lambda region: region is not home))
    end()
    print(f"{home} {fault}: writes work after {resumed - began:.1f} s", file=sys.stderr)
    return Outage(fault, home, began, resumed)


def state(region, mode):
    """Returns the ids of the transfers, if the ledger and the projection agree with them."""
    transfers, spent = audit(region, mode), collections.Counter()
    events = [json.loads(value) for _, _, value in region.records(f"{mode}.ledger")]
    for it in transfers:
        spent[it["payer"]] += it["amount"]
    projected = {it["_id"]: it["sum"] for it in region.mongo[mode].spent.find()}
    if sorted(events, key=lambda it: it["id"]) == transfers and projected == spent:
        return frozenset(it["id"] for it in transfers)


def agreed(mode):
    def read():
        found = {state(region, mode) for region in REGIONS}
        return len(found) == 1 and found.pop()

    wait_healthy(REGIONS)
    return until(read, f"all regions agree on {mode}, with its events and its projection")


def in_conflicts(mode):
    """Returns the ids of the transfers that are conflicts. Each must be whole."""
    ids = []
    for it in REGIONS[0].mongo.config.conflicts.find({"topics": f"{mode}.accounts"}):
        *accounts, inserted = it["changes"]
        [event] = [json.loads(record["value"]) for record in it["records"]]
        moved = {it["key"]: it["after"]["balance"] - it["before"]["balance"] for it in accounts}
        assert moved == {event["payer"]: -event["amount"], event["payee"]: event["amount"]}, it
        assert (inserted["before"], inserted["after"]) == (None, {"_id": event["id"]} | event), it
        ids.append(event["id"])
    assert len(set(ids)) == len(ids), ids
    return set(ids)


def open_banks():
    eu = REGIONS[0]
    for region in REGIONS:
        until(region.is_complete, f"all nodes of {region} have joined")
    join(REGIONS)
    for mode in MODES:
        eu.mongo[mode].accounts.insert_many({"_id": n, "balance": BALANCE} for n in range(ACCOUNTS))
        eu.cli("region", "replicate", mode, "--mode", mode)
        # The database also covers what is created later.
        eu.mongo[mode].create_collection("transfers")
        eu.cli("topic", "create", f"{mode}.ledger", "--partitions", "2")
        pipeline = [{"$group": {"_id": "$payer", "sum": {"$sum": "$amount"}}}]
        source = {"topic": f"{mode}.ledger"}
        eu.mongo[mode].command("createProjection", "spent", source=source, pipeline=pipeline)
    for region in REGIONS:
        until(lambda: "quorum.spent" in region.homes(), "the projections are replicated")
    wait_healthy(REGIONS)


def summary(values):
    return f"median {statistics.median(values):.2f} s, worst {max(values):.2f} s" if values else "-"


open_banks()
clients, outages = start_clients(), []
for number in range(int(sys.argv[1])):
    if number % 4 != 3:
        wait_healthy(REGIONS)
        goal = len(acks["home"]) + 50
        until(lambda: len(acks["home"]) > goal, "transfers commit", errors.copy)
    outages.append(fail_over(FAULTS[number % 3]))
is_running = False
[client.join() for client in clients]
assert not errors and len(audits) == 3, (errors, audits)

kept, lost = {mode: agreed(mode) for mode in MODES}, {mode: in_conflicts(mode) for mode in MODES}
acknowledged = {mode: {it.id for it in acks[mode]} for mode in MODES}
assert all(kept[mode].isdisjoint(lost[mode]) for mode in MODES)
assert acknowledged["quorum"] <= kept["quorum"], acknowledged["quorum"] - kept["quorum"]
assert acknowledged["home"] <= kept["home"] | lost["home"]

[home] = [it for it in REGIONS if it.name == it.homes()["home.accounts"]]
if lost["home"]:
    other = next(it for it in REGIONS if it is not home)
    other.refuses("only in its home", "region", "conflicts", "apply", "--all")
home.cli("region", "conflicts", "apply", "--all", "--counter", "balance")
assert all(agreed(mode) == kept[mode] | lost[mode] for mode in MODES)

spans = collections.defaultdict(list)
for fault, region, began, resumed in outages:
    own = [it for it in acks["home"] if it.id in lost["home"] and it.region is region]
    times = [it.received for it in own if began - 2 < it.received < resumed]
    spans[fault == "cut off"].append(max(times + [began]) - min(times + [began]))
print(
    f"{len(outages)} failovers, {sum(map(len, acks.values()))} transfers,",
    f"{sum(map(len, lost.values()))} conflicts, {audits.total()} audits;",
    f"until writes work: {summary([it.resumed - it.began for it in outages])};",
    f"span of conflicts: {summary(spans[False])}, for a home that is cut off: {summary(spans[True])}",
    file=sys.stderr,
)
