"""The log of slow commands, the profiler, $queryStats, and the guide to them."""

import json
import re
import shlex
from pathlib import Path

import bson
from nodes import NODES, cli
from support import Raw, fails
from waiting import until

GUIDE = (Path(__file__).parents[4] / "docs/slow-queries.md").read_text()
CLIENT = NODES[0].client


def blocks(language):
    return re.findall(f"```{language}\n(.*?)```", GUIDE, re.DOTALL)


def shapes(namespace):
    listed = map(json.loads, cli("slow-queries", "--json", "-n", "1000").splitlines())
    return [it for it in listed if it["namespace"] == namespace]


def profiled(db, action):
    """Returns the entries of the commands that `action` sends."""
    db.system.profile.drop()
    assert db.command("profile", 2)["was"] == 0
    action()
    assert db.command("profile", 0)["was"] == 2
    return list(db.system.profile.find())


def work(entry):
    return entry["planSummary"], entry["keysExamined"], entry["docsExamined"]


def the_guide_finds_the_index(db):
    db.orders.insert_many({"customer": n % 20, "total": 51 + n, "placed": n} for n in range(2000))

    def latest(customer):
        return list(db.orders.find({"customer": customer, "total": {"$gt": 50}}).sort("placed", -1).limit(10))

    db.command("profile", 0, slowms=0)
    results = [latest(customer) for customer in range(3)]
    db.command("profile", 0, slowms=1_000_000)
    printed = cli(*shlex.split(blocks("sh")[0])[1:])
    assert re.sub(r"[\d,]+ ms", "", printed) == re.sub(r"\d+ ms", "", blocks("text")[0]), printed
    key = json.loads(re.search(r"createIndex\((.*)\)", GUIDE)[1])
    assert list(shapes("shop.orders")[0]["proposed_index"].items()) == list(key.items())
    db.orders.create_index(list(key.items()))
    (entry,) = profiled(db, lambda: latest(7))
    shown = "{{ docsExamined: {docsExamined}, planSummary: '{planSummary}', nreturned: {nreturned} }}\n"
    assert shown.format(**entry) == blocks("text")[1], entry
    assert [it["proposed_index"] for it in shapes("shop.orders")] == [None]
    assert [latest(customer) for customer in range(3)] == results


def only_a_selective_summary_gets_a_proposal(db):
    db.sales.insert_many({"few": n % 2, "many": n % 100} for n in range(1000))
    db.command("profile", 0, slowms=0)
    assert (db.sales.count_documents({"few": 1}), db.sales.count_documents({"many": 1})) == (500, 10)
    db.command("profile", 0, slowms=1_000_000)
    assert [it["proposed_index"] for it in shapes("shop.sales") if it["proposed_index"]] == [{"many": 1}]


def get_more_has_its_origin_at_any_node(db):
    first, last = Raw(NODES[0].address), Raw(NODES[-1].address)
    find = {"find": "items", "filter": {"a": 1}, "batchSize": 2}
    cursor = bson.Int64(first.command(find)["cursor"]["id"])
    other = NODES[-1].client.test
    until(other.items.find_one)
    (more,) = profiled(other, lambda: last.command({"getMore": cursor, "collection": "items"}))
    assert (more["op"], more["planSummary"], more["nreturned"]) == ("getmore", "COLLSCAN", 98), more
    assert 290 <= more["docsExamined"] < 300 and more["originatingCommand"]["filter"] == {"a": 1}
    assert more["queryShape"] == {"command": "find", "filter": {"a": "?number"}}


def commands_report_their_work(db):
    def in_transaction():
        with CLIENT.start_session() as session, session.start_transaction():
            db.items.update_many({"b": {"$lt": 5}}, {"$set": {"c": 2}}, session=session)

    join = [{"$match": {"_id": 1}}, {"$lookup": {"from": "items", "pipeline": [], "as": "all"}}]
    for action, expected, results in [
        (lambda: db.items.find_one(5), ("IDHACK", 0, 1), {"nreturned": 1}),
        (lambda: db.items.find_one({"b": 5}), ("IXSCAN { b: 1 }", 1, 1), {"nreturned": 1}),
        (lambda: db.command("count", "items", query={"a": 1}), ("COLLSCAN", 0, 300), {"nreturned": 1}),
        (lambda: db.items.distinct("a"), ("COLLSCAN", 0, 300), {"nreturned": 3}),
        (lambda: list(db.items.aggregate(join)), ("IDHACK", 0, 301), {"nreturned": 1}),
        (lambda: db.items.update_one({"_id": 1}, {"$set": {"c": 1}}), ("IDHACK", 0, 1), {"nMatched": 1}),
        (lambda: db.items.update_many({"a": 1}, {"$set": {"c": 1}}), ("COLLSCAN", 0, 300), {"nMatched": 100}),
        (in_transaction, ("IXSCAN { b: 1 }", 5, 5), {"nMatched": 5}),
        (lambda: db.items.find_one_and_delete({"a": 9}, sort=[("c", 1)]), ("COLLSCAN", 0, 300), {"nMatched": 0}),
        (lambda: db.spread.find_one({"a": 9}), ("COLLSCAN", 0, 300), {"nreturned": 0}),
        (lambda: db.spread.delete_many({"a": 2}), ("COLLSCAN", 0, 300), {"ndeleted": 100}),
    ]:
        (entry,) = profiled(db, action)
        assert work(entry) == expected and entry | results == entry, (expected, entry)
    assert entry["command"]["q"] == {"a": 2} and entry["queryShape"]["q"] == {"a": "?number"}


def the_profile_is_a_bounded_collection(db):
    profiled(db, lambda: [db.items.find_one(n) for n in range(5)])
    latest = db.system.profile.find({"millis": {"$gte": 0}}).sort("$natural", -1).limit(2)
    assert [it["command"]["filter"]["_id"] for it in latest] == [4, 3]
    assert db.system.profile.count_documents({}) == db.system.profile.estimated_document_count() == 5
    assert db.system.profile.distinct("ns") == ["test.items"] and not CLIENT.other.system.profile.find_one()
    db.command("profile", 1)
    db.items.find_one()
    with fails(20):
        db.system.profile.drop()
    assert db.command("profile", 0)["was"] == 1 and len(list(db.system.profile.find())) == 5
    kept = profiled(db, lambda: [db.missing.find_one({f"{n:0800}": 1}) for n in range(1500)])
    assert 500 < len(kept) < 1500 and f"{1499:0800}" in kept[-1]["queryShape"]["filter"]


def statistics_add_up_by_shape(db):
    def stats():
        return list(CLIENT.admin.aggregate([{"$queryStats": {}}, {"$sort": {"metrics.totalExecMicros.sum": -1}}]))

    assert not stats()
    assert CLIENT.admin.command("setParameter", internalQueryStatsRateLimit=-1)["was"] == 0
    for value in range(3):
        list(db.items.find({"a": value}, batch_size=30))
    (entry,) = stats()
    namespace = {"db": "test", "coll": "items"}
    assert entry["key"]["queryShape"] == {"cmdNs": namespace, "command": "find", "filter": {"a": "?number"}}
    totals = [entry["metrics"][name]["sum"] for name in ("docsReturned", "docsExamined")]
    assert (entry["metrics"]["execCount"], totals) == (3, [300, 900]), entry
    for n in range(1100):
        db.missing.find_one({f"f{n}": 1})
    assert 512 <= len(stats()) <= 1024
    CLIENT.admin.command("setParameter", internalQueryStatsRateLimit=0)
    with fails(73):
        db.aggregate([{"$queryStats": {}}])


def slow_writes_and_views_are_listed(db):
    db.create_collection("view", viewOn="items", pipeline=[])
    db.command("profile", 0, slowms=0)
    db.items.delete_many({"c": "secret"})
    db.view.find_one({"c": "secret"})
    with db.spread.watch() as stream:
        stream.try_next()
    db.command("profile", 0, slowms=1_000_000)
    proposals = [[it["proposed_index"] for it in shapes(f"test.{name}")] for name in ("items", "view")]
    assert proposals == [[{"c": 1}], [None]], proposals
    assert [it["count"] for it in shapes("test.spread")] == [1]

    def lines():
        return [it for it in CLIENT.admin.command("getLog", "global")["log"] if '"delete"' in it]

    until(lines)
    assert all(part in lines()[0] for part in ("COLLSCAN", "documents_examined=300", "?string")), lines()


for node in NODES:
    node.client.admin.command("profile", 0, slowms=1_000_000)
the_guide_finds_the_index(CLIENT.shop)
only_a_selective_summary_gets_a_proposal(CLIENT.shop)
CLIENT.admin.command("shardCollection", "test.spread", key={"_id": "hashed"}, numInitialChunks=3)
for collection in (CLIENT.test.items, CLIENT.test.spread):
    collection.insert_many({"_id": n, "a": n % 3, "b": n} for n in range(300))
CLIENT.test.items.create_index("b")
get_more_has_its_origin_at_any_node(CLIENT.test)
commands_report_their_work(CLIENT.test)
the_profile_is_a_bounded_collection(CLIENT.test)
statistics_add_up_by_shape(CLIENT.test)
slow_writes_and_views_are_listed(CLIENT.test)
