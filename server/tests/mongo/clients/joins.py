"""Joins, outputs, and sorts and groups that use temporary files.

joins.py SERVER DATA_DIRECTORY
"""

import pathlib
import sys

from pymongo import MongoClient
from support import fails

server, data = sys.argv[1:]
client = MongoClient(server)
client.drop_database("joins")
db = client.joins
db.mills.insert_many({"_id": n, "river": n % 3, "upstream": n - 1} for n in range(30))
db.sacks.insert_many({"_id": n, "mill": n % 40, "kg": n} for n in range(200))
SACKS = {"$lookup": {"from": "sacks", "localField": "_id", "foreignField": "mill", "as": "sacks"}}


def ids(documents):
    return [document["_id"] for document in documents]


def all_forms_of_lookup_agree():
    match = {"$match": {"$expr": {"$eq": ["$mill", "$$mill"]}}}
    correlated = {"from": "sacks", "let": {"mill": "$_id"}, "pipeline": [match], "as": "sacks"}
    both = SACKS["$lookup"] | {"pipeline": [{"$project": {"_id": 1}}]}
    for stage in (SACKS, {"$lookup": correlated}, {"$lookup": both}):
        found = [ids(mill["sacks"]) for mill in db.mills.aggregate([stage], batchSize=7)]
        assert found == [list(range(mill, 200, 40)) for mill in range(30)]


def lookup_uses_an_index():
    db.sacks.create_index("mill")
    all_forms_of_lookup_agree()
    [index] = db.sacks.aggregate([{"$indexStats": {}}, {"$match": {"name": "mill_1"}}])
    # A join without stages searches for several mills at once.
    assert 2 * 30 < index["accesses"]["ops"] < 3 * 30, index


def condition_guards_the_use_of_a_variable():
    size = {"$cond": [{"$isArray": "$$v"}, {"$size": "$$v"}, "$$v"]}
    match = {"$match": {"mill": 1, "$expr": {"$eq": ["$kg", size]}}}
    stage = {"from": "sacks", "let": {"v": "$v"}, "pipeline": [match], "as": "sacks"}
    found = db.aggregate([{"$documents": [{"v": [0]}, {"v": 41}]}, {"$lookup": stage}])
    assert [ids(result["sacks"]) for result in found] == [[1], [41]]


def merge_matches_by_a_unique_index():
    def merge(results, **options):
        db.aggregate([{"$documents": results}, {"$merge": {"into": "totals", "on": "k"} | options}])

    with fails(51183):
        merge([])
    for field in ("k", "other"):
        db.totals.create_index(field, unique=True)
    db.totals.insert_one({"_id": 1, "k": "a", "other": 1})
    merge([{"k": "a", "other": 2}, {"_id": 2, "k": "b", "other": 3}], whenMatched="replace")
    for mode in ("merge", "keepExisting"):
        with fails(11000):
            merge([{"k": "c", "other": 3}], whenMatched=mode)
    merge([{"k": "b", "other": 4}], whenMatched="keepExisting")
    expected = [{"_id": 1, "k": "a", "other": 2}, {"_id": 2, "k": "b", "other": 3}]
    assert list(db.totals.find()) == expected


def merge_does_not_read_its_own_results():
    db.own.insert_many({"a": n} for n in range(2500))
    db.own.create_index("a")
    move = [{"$match": {"a": {"$gte": 0, "$lt": 30_000}}}, {"$set": {"a": {"$add": ["$a", 10_000]}}}]
    db.own.aggregate([*move, {"$merge": "own"}])
    assert db.own.count_documents({"a": {"$gte": 10_000, "$lt": 20_000}}) == 2500
    db.command("create", "own_view", viewOn="own")
    copy = [{"$unionWith": "own_view"}, {"$limit": 6000}, {"$unset": "_id"}, {"$merge": "own"}]
    db.nothing.aggregate(copy)
    assert db.own.count_documents({}) == 5000


def out_creates_a_time_series():
    def out(field):
        target = {"db": db.name, "coll": "levels", "timeseries": {"timeField": field}}
        db.aggregate([{"$documents": [{field: "$$NOW"}]}, {"$out": target}])

    for _ in range(2):
        out("at")
    assert db.levels.options()["timeseries"]["granularity"] == "seconds"
    assert db.levels.count_documents({}) == 1
    with fails(7406103):
        out("other")


def graph_and_union_nest():
    graph = {"from": "mills", "startWith": "$upstream", "as": "above", "maxDepth": 2}
    graph |= {"connectFromField": "upstream", "connectToField": "_id"}
    inner = [{"$match": {"_id": 9}}, {"$graphLookup": graph}, {"$unwind": "$above"}]
    union = {"coll": "mills", "pipeline": [*inner, {"$replaceWith": "$above"}]}
    assert ids(db.aggregate([{"$documents": [{"_id": 0}]}, {"$unionWith": union}])) == [0, 8, 7, 6]


def subqueries_read_the_snapshot():
    with client.start_session(snapshot=True) as session:
        cursor = db.mills.aggregate([{"$unionWith": "sacks"}], batchSize=1, session=session)
        db.sacks.insert_one({"_id": "late"})
        assert len(list(cursor)) == 230
    db.sacks.delete_one({"_id": "late"})


def cross_join_ends_at_its_deadline():
    cross = [{"$lookup": {"from": "sacks", "pipeline": [], "as": "s"}}, {"$unwind": "$s"}]
    with fails(50):
        db.mills.aggregate([*cross * 6, {"$count": "n"}], maxTimeMS=100)


def large_sorts_and_groups_spill():
    db.wide.insert_one({"n": list(range(1500)), "text": "x" * 20_000})
    copies = [{"$unwind": "$n"}]
    sort = [*copies, {"$sort": {"n": -1}}, {"$project": {"_id": "$n"}}]
    group = [*copies, {"$group": {"_id": "$n", "t": {"$push": "$text"}}}, {"$project": {"_id": 1}}]
    for stages, expected in ((sort, range(1499, -1, -1)), (group, range(1500))):
        cursor = db.wide.aggregate(stages)
        assert any(pathlib.Path(data, "tmp").iterdir())
        assert ids(cursor) == list(expected)
        with fails(292):
            db.wide.aggregate(stages, allowDiskUse=False)
    # A task removes the files. Each command gives it time to run.
    assert any(
        db.command("ping") and not any(pathlib.Path(data, "tmp").iterdir()) for _ in range(20_000)
    )


all_forms_of_lookup_agree()
lookup_uses_an_index()
condition_guards_the_use_of_a_variable()
merge_matches_by_a_unique_index()
merge_does_not_read_its_own_results()
out_creates_a_time_series()
graph_and_union_nest()
subqueries_read_the_snapshot()
cross_join_ends_at_its_deadline()
large_sorts_and_groups_spill()
