"""Measures the recall@10 of $vectorSearch against neighbours that this program computes itself.

Usage: recall.py HOST:PORT [VECTORS [DIMENSIONS [QUERIES]]]

The vectors are independent and normally distributed. That is the hard case for quantisation: the
nearest neighbours are hardly nearer than the next ones. The exit code is 1 below a recall of 0.95.
"""

import heapq
import math
import random
import sys
from array import array
from operator import mul

import pymongo
from pymongo.operations import SearchIndexModel

LIMIT, CANDIDATES, GROUPS, RECALL_MIN = 10, 20, 100, 0.95
GIVEN = [int(argument) for argument in sys.argv[2:]]
VECTORS, DIMENSIONS, QUERIES = GIVEN + [100_000, 256, 20][len(GIVEN) :]
generator = random.Random(1)


def unit_vector():
    values = [generator.gauss(0, 1) for _ in range(DIMENSIONS)]
    length = math.hypot(*values)
    return array("f", (value / length for value in values))


def recall(collection, vectors, is_filtered):
    found = expected = 0
    for group in range(QUERIES):
        query = unit_vector().tolist()
        search = {"index": "vectors", "path": "vector", "queryVector": query}
        search |= {"limit": LIMIT, "numCandidates": CANDIDATES}
        ids = range(VECTORS)
        if is_filtered:
            search["filter"] = {"group": group % GROUPS}
            ids = ids[group % GROUPS :: GROUPS]
        nearest = heapq.nlargest(LIMIT, ids, key=lambda id: sum(map(mul, query, vectors[id])))
        results = collection.aggregate([{"$vectorSearch": search}, {"$project": {"_id": 1}}])
        found += len({result["_id"] for result in results}.intersection(nearest))
        expected += len(nearest)
    return found / expected


def main():
    collection = pymongo.MongoClient(sys.argv[1]).test.recall
    collection.drop()
    vectors = [unit_vector() for _ in range(VECTORS)]
    for first in range(0, VECTORS, 1000):
        collection.insert_many(
            {"_id": id, "group": id % GROUPS, "vector": vectors[id].tolist()}
            for id in range(first, min(first + 1000, VECTORS))
        )
    fields = [
        {"type": "vector", "path": "vector", "numDimensions": DIMENSIONS, "similarity": "cosine"},
        {"type": "filter", "path": "group"},
    ]
    collection.create_search_index(SearchIndexModel({"fields": fields}, "vectors", "vectorSearch"))
    plain, filtered = recall(collection, vectors, False), recall(collection, vectors, True)
    print(
        f"{VECTORS} vectors of {DIMENSIONS} dimensions, {CANDIDATES} candidates: recall@{LIMIT} is"
        f" {plain:.3f}, and {filtered:.3f} with a filter that keeps 1 %"
    )
    collection.drop()
    sys.exit(min(plain, filtered) < RECALL_MIN)


main()
