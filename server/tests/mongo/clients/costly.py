"""Costly queries end with a result or an error, while another client of their core is served.

costly.py SERVER
"""

import select
import sys

import bson
from support import Raw, op_msg

costly, honest = Raw(sys.argv[1]), Raw(sys.argv[1])
CROSS = [{"$lookup": {"from": "plain", "pipeline": [], "as": "j"}}, {"$unwind": "$j"}]

rows = [{"_id": n, "a": n, "s": "x" * 64} for n in range(300)]
for name in ("plain", "indexed"):
    assert honest.command({"insert": name, "documents": rows})["n"] == len(rows)
index = {"key": {"a": 1}, "name": "a"}
assert honest.command({"createIndexes": "indexed", "indexes": [index]})["ok"]


def counting(stages, collection="plain", **options):
    pipeline = [*stages, {"$count": "n"}]
    return op_msg({"aggregate": collection, "pipeline": pipeline, "cursor": {}} | options)


def outcome(message):
    """Returns the count or the error of a query. The other client reads until then."""
    costly.socket.sendall(message)
    while not select.select([costly.socket], [], [], 0.01)[0]:
        found = honest.command({"find": "plain", "filter": {"_id": 7}})
        assert found["cursor"]["firstBatch"] == [rows[7]]
    reply = costly.exchange(b"")
    return reply["cursor"]["firstBatch"][0]["n"] if reply["ok"] else f"error {reply['code']}"


def sort_beyond_memory():
    sort = [*CROSS, {"$limit": 2500}, {"$set": {"text": "x" * 20_000}}, {"$sort": {"j.a": 1}}]
    assert outcome(counting(sort)) == 2500
    assert outcome(counting(sort, allowDiskUse=False)) == "error 292"


def in_with_100_000_values():
    for collection, field in (("plain", "_id"), ("indexed", "a")):
        match = {"$match": {field: {"$in": list(range(200, 100_200))}}}
        assert outcome(counting([match, {"$limit": 100}], collection)) == 100


def catastrophic_patterns():
    assert outcome(counting([{"$match": {"s": {"$not": bson.Regex("(x+x+)+y")}}}])) == 300
    assert outcome(counting([{"$match": {"s": bson.Regex(r"(x|xx)+\1[^x]")}}])) == "error 51156"


def cross_join():
    assert outcome(counting([{"$limit": 50}, *CROSS])) == 50 * 300
    assert outcome(counting(CROSS * 5, maxTimeMS=200)) == "error 50"


def endless_join_is_killed_by_the_other_client():
    def admin(command):
        return honest.exchange(op_msg(bson.encode(command | {"$db": "admin"})))

    costly.socket.sendall(counting(CROSS * 5))
    running = []
    while not running:
        running = admin({"currentOp": 1, "command.aggregate": "plain"})["inprog"]
    assert honest.command({"insert": "honest", "documents": [{}]})["n"] == 1
    assert admin({"killOp": 1, "op": running[0]["opid"]})["ok"]
    assert costly.exchange(b"")["code"] == 11601


sort_beyond_memory()
in_with_100_000_values()
catastrophic_patterns()
cross_join()
endless_join_is_killed_by_the_other_client()
