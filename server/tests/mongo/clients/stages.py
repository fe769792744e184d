"""Buckets, windows, gap filling, redaction and facets, over more than one page and batch."""

import datetime
import sys

from pymongo import MongoClient
from support import fails

COUNT = 600
START = datetime.datetime(2024, 1, 1)

db = MongoClient(sys.argv[1], directConnection=True).stages
db.loads.insert_many(
    {"_id": n, "mill": n % 3, "kg": n, "at": START + datetime.timedelta(hours=n), "note": "x" * 2000}
    for n in range(COUNT)
)
db.mills.insert_many({"_id": n, "name": name} for n, name in enumerate(["north", "south", "east"]))


def run(*stages):
    return list(db.loads.aggregate(list(stages), batchSize=50))


day = {"$sum": "$kg", "window": {"range": [-1, 0], "unit": "day"}}
output = {"day": day, "rank": {"$rank": {}}}
rows = run({"$setWindowFields": {"partitionBy": "$mill", "sortBy": {"at": 1}, "output": output}})
assert [row["_id"] for row in rows] == sorted(range(COUNT), key=lambda n: n % 3)
for row in rows:
    assert row["day"] == sum(n for n in range(row["_id"] - 24, row["_id"] + 1, 3) if n >= 0), row
    assert row["rank"] == row["_id"] // 3 + 1, row

rows = run(
    {"$match": {"mill": 0}},
    {"$densify": {"field": "at", "range": {"step": 1, "unit": "hour", "bounds": "full"}}},
    {"$fill": {"sortBy": {"at": 1}, "output": {"kg": {"method": "linear"}}}},
)
assert [round(row["kg"], 6) for row in rows] == list(range(COUNT - 2))

join = {"from": "mills", "localField": "mill", "foreignField": "_id", "as": "mill"}
[facets] = run(
    {"$redact": {"$cond": [{"$lt": ["$kg", 400]}, "$$KEEP", "$$PRUNE"]}},
    {
        "$facet": {
            "fixed": [{"$bucket": {"groupBy": "$kg", "boundaries": [0, 100], "default": "more"}}],
            "even": [{"$bucketAuto": {"groupBy": "$kg", "buckets": 2}}],
            "joined": [{"$limit": 2}, {"$lookup": join}, {"$project": {"mill.name": 1}}],
        }
    },
)
assert facets["fixed"] == [{"_id": 0, "count": 100}, {"_id": "more", "count": 300}], facets
assert [bucket["_id"]["max"] for bucket in facets["even"]] == [200, 399], facets
assert [row["mill"] for row in facets["joined"]] == [[{"name": "north"}], [{"name": "south"}]]

with fails(40600):
    run({"$facet": {"copy": [{"$out": "copy"}]}})
