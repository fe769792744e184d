"""Costly queries end with a result or an error, while another client of their core is served.

costly.py SERVER
"""

import sys

import bson
from support import Raw, op_msg
from waiting import Deadline, until

costly, honest = Raw(sys.argv[1]), Raw(sys.argv[1])
CROSS = [{"$lookup": {"from": "plain", "pipeline": [], "as": "j"}}, {"$unwind": "$j"}]
# Any query lets a read or two pass, while it waits for its shard.
READS_MIN = 5

rows = [{"_id": n, "a": n, "s": "x" * 64} for n in range(300)]
for name in ("plain", "indexed", "honest"):
    assert honest.command({"insert": name, "documents": rows})["n"] == len(rows)
index = {"key": {"a": 1}, "name": "a"}
assert honest.command({"createIndexes": "indexed", "indexes": [index]})["ok"]


def counting(stages, collection="plain", **options):
    pipeline = [*stages, {"$count": "n"}]
    return op_msg({"aggregate": collection, "pipeline": pipeline, "cursor": {}} | options)


def run(message, collection):
    """Returns the reply to a query, and the number of reads that the core served while it ran."""
    costly.socket.sendall(message)
    sightings, deadline = 0, Deadline()
    while not costly.is_readable():
        deadline.check("the query does not end")
        found = honest.command({"find": "honest", "filter": {"_id": 7}})
        assert found["cursor"]["firstBatch"] == [rows[7]]
        sightings += bool(honest.running(f"test.{collection}"))
    # Only a read between two sightings of the query is certain to have overlapped with it.
    return costly.exchange(b""), max(sightings - 1, 0)


def check(expected, stages, collection="plain", reads_min=READS_MIN, **options):
    """Asserts the count or the error of a query, and that the other client is served meanwhile.

    On a busy machine the query can end before the other client gets a turn, so it is repeated. A
    query that holds its core never passes. `reads_min=0` is for one that ends at once.
    """
    message = counting(stages, collection, **options)

    def is_served_meanwhile():
        reply, reads = run(message, collection)
        outcome = reply["cursor"]["firstBatch"] if reply["ok"] else f"error {reply['code']}"
        assert outcome == (expected if isinstance(expected, str) else [{"n": expected}]), reply
        return reads >= reads_min

    until(is_served_meanwhile, "the query keeps the other client waiting")


def sort_beyond_memory():
    sort = [*CROSS, {"$limit": 2500}, {"$set": {"text": "x" * 20_000}}, {"$sort": {"j.a": 1}}]
    check(2500, sort)
    check("error 292", sort, allowDiskUse=False, reads_min=0)


def in_with_100_000_values():
    for collection, field in (("plain", "_id"), ("indexed", "a")):
        match = {"$match": {field: {"$in": list(range(200, 100_200))}}}
        check(100, [match, {"$limit": 100}], collection)


def catastrophic_patterns():
    check(300, [{"$match": {"s": {"$not": bson.Regex("(x+x+)+y")}}}], reads_min=0)
    check("error 51156", [{"$match": {"s": bson.Regex(r"(x|xx)+\1[^x]")}}])


def cross_join():
    check(20 * 300 * 300, [{"$limit": 20}, *CROSS * 2])
    check("error 50", CROSS * 5, maxTimeMS=1000)


def endless_join_is_killed_by_the_other_client():
    costly.socket.sendall(counting(CROSS * 5))
    (query,) = until(lambda: honest.running("test.plain"), "the query does not start")
    assert honest.command({"insert": "honest", "documents": [{}]})["n"] == 1
    assert honest.admin({"killOp": 1, "op": query})["ok"]
    assert costly.exchange(b"")["code"] == 11601


sort_beyond_memory()
in_with_100_000_values()
catastrophic_patterns()
cross_join()
endless_join_is_killed_by_the_other_client()
