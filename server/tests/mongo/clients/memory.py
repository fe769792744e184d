"""One node with many collections, the largest documents, huge sorts and unread cursors."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

from nodes import MEMORY_BYTES, NODES, largest_document
from support import Raw

COLLECTIONS = int(os.environ.get("COLLECTIONS", 200))
OUT_OF_MEMORY = (146, 292)
[NODE] = NODES
DB = NODE.client.test


def concurrently(work, items, threads):
    with ThreadPoolExecutor(threads) as pool:
        return list(pool.map(work, items))


def many_collections():
    many = NODE.client.many
    concurrently(lambda number: many[f"c{number}"].insert_one({}), range(COLLECTIONS), 16)
    assert len(many.list_collection_names()) == COLLECTIONS


def large_documents():
    concurrently(lambda key: DB.large.insert_one(largest_document(key)), range(4), 4)
    # Together these responses exceed the node's memory.
    readers = MEMORY_BYTES // (16 << 20) + 8
    keys = [number % 4 for number in range(readers)]
    assert concurrently(lambda key: DB.large.find_one(key)["_id"], keys, readers) == keys


def huge_sorts():
    DB.medium.insert_many({"_id": key, "data": os.urandom(100_000)} for key in range(50))
    copies = [{"$set": {"copy": {"$range": [0, 1000]}}}, {"$unwind": "$copy"}]
    stages = [{"$sort": {"copy": 1}}, {"$group": {"_id": "$copy", "all": {"$push": "$data"}}}]

    def run(stage):
        command = {"aggregate": "medium", "pipeline": [*copies, stage], "cursor": {}}
        command["allowDiskUse"] = False
        assert Raw(NODE.address).command(command).get("code") in OUT_OF_MEMORY

    concurrently(run, stages * 8, 16)


def spilled_sorts():
    stages = [{"$set": {"copy": {"$range": [0, 8]}}}, {"$unwind": "$copy"}, {"$sort": {"copy": 1}}]

    def run(_):
        assert DB.medium.aggregate([*stages, {"$count": "n"}]).next() == {"n": 400}

    concurrently(run, range(4), 4)


def unread_cursors():
    sorted_find = {"find": "medium", "sort": {"other": 1}, "batchSize": 1, "allowDiskUse": False}
    for raw in map(Raw, NODE.cores):
        # Together their results exceed the node's memory.
        replies = [raw.command(sorted_find) for _ in range(MEMORY_BYTES // 5_000_000 + 1)]
        assert all(reply["ok"] for reply in replies), [it for it in replies if not it["ok"]][0]
        cursors = [reply["cursor"]["id"] for reply in replies]
        rest = raw.command({"getMore": cursors.pop(), "collection": "medium", "batchSize": 10})
        assert [it["_id"] for it in rest["cursor"]["nextBatch"]] == list(range(1, 11))
        raw.command({"killCursors": "medium", "cursors": cursors})


peaks = []
for load in (many_collections, huge_sorts, spilled_sorts, unread_cursors, large_documents):
    load()
    peaks.append(f"{load.__name__} {NODE.peak_memory() >> 20} MiB")
    print("peak memory after", ", ".join(peaks), file=sys.stderr)
    assert NODE.peak_memory() <= MEMORY_BYTES
