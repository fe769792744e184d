"""Stages, accumulators and expressions. `queries` runs generated pipelines too."""

from datetime import datetime

from bson import Decimal128, Int64

SALES = [
    {"shop": "a", "n": 1, "price": 2.5, "tags": ["x", "y"], "next": 1},
    {"shop": "b", "n": Int64(4), "price": Decimal128("1.10"), "tags": [], "next": 2},
    {"shop": "a", "n": 2, "price": None, "tags": "x", "next": 0},
    {"shop": "c", "n": 7},
    {"shop": "b", "n": 4, "price": 3, "tags": ["z"]},
]
BY_ID = {"$sort": {"_id": 1}}
DAY = datetime(2024, 3, 31, 0, 30)


def stages(t):
    t.given(*SALES)
    t.given({"_id": "a", "city": "Oslo"}, {"_id": "b"}, collection="shops")
    join = {"from": "shops", "localField": "shop", "foreignField": "_id", "as": "j"}
    graph = {"from": "c", "startWith": "$next", "connectFromField": "next", "connectToField": "_id"}
    reached = {"$project": {"j": {"$sortArray": {"input": "$j._id", "sortBy": 1}}}}
    for name, pipeline in {
        "$unwind": [{"$unwind": {"path": "$tags", "includeArrayIndex": "at"}}],
        "$lookup": [{"$lookup": join}],
        "$lookup of a missing collection": [{"$lookup": join | {"from": "missing"}}],
        "$graphLookup": [{"$graphLookup": graph | {"as": "j"}}, reached],
        "$unionWith": [{"$unionWith": {"coll": "shops", "pipeline": [BY_ID]}}],
        "$bucket": [{"$bucket": {"groupBy": "$n", "boundaries": [0, 2, 5], "default": "more"}}],
        "$bucket without a default": [{"$bucket": {"groupBy": "$n", "boundaries": [0, 2]}}],
        "$bucketAuto": [{"$bucketAuto": {"groupBy": "$_id", "buckets": 2}}],
        "$facet": [{"$facet": {"n": [{"$count": "n"}], "last": [{"$skip": 4}]}}],
        "$replaceWith": [{"$replaceWith": {"s": "$shop", "p": "$price"}}],
        "$replaceWith a number": [{"$replaceWith": "$n"}],
        "$redact": [{"$redact": {"$cond": [{"$gt": ["$n", 2]}, "$$KEEP", "$$PRUNE"]}}],
        "$fill": [{"$fill": {"sortBy": {"_id": 1}, "output": {"price": {"method": "locf"}}}}],
        "$densify": [{"$densify": {"field": "_id", "range": {"step": 2, "bounds": [4, 9]}}}],
        "$count of nothing": [{"$match": {"n": 0}}, {"$count": "n"}],
        "$limit of zero": [{"$limit": 0}],
        "unknown stage": [{"$unknown": {}}],
        "$out before the end": [{"$out": "out"}, {"$limit": 1}],
    }.items():
        t.aggregate(name, BY_ID, *pipeline)


def accumulators(t):
    t.given(*SALES)
    for operator, argument in {
        **dict.fromkeys(["$sum", "$avg", "$min", "$max", "$first", "$last", "$push"], "$price"),
        "$stdDevPop": "$n",
        "$count": {},
        "$mergeObjects": {"p": "$price"},
        "$topN": {"n": 1, "sortBy": {"_id": -1}, "output": "$tags"},
        "$maxN": {"n": 2, "input": "$price"},
        "$median": {"input": "$n", "method": "approximate"},
    }.items():
        t.aggregate(operator, BY_ID, {"$group": {"_id": "$shop", "v": {operator: argument}}}, BY_ID)


def windows(t):
    t.given(*SALES)
    for name, function in {
        "$rank": {"$rank": {}},
        "$denseRank": {"$denseRank": {}},
        "range": {"$sum": "$_id", "window": {"range": [-2, 0]}},
        "range up to current": {"$sum": "$_id", "window": {"range": ["unbounded", "current"]}},
        "partition": {"$avg": "$n"},
    }.items():
        t.aggregate(
            name, {"$setWindowFields": {"sortBy": {"n": 1}, "output": {"v": function}}}, BY_ID
        )


def outputs(t):
    t.given(*SALES)
    for name, stage in {
        "$out": {"$out": "out"},
        "$merge": {"$merge": {"into": "out", "whenMatched": [{"$set": {"m": "$$new.n"}}]}},
        "$merge that must not match": {"$merge": {"into": "out", "whenMatched": "fail"}},
        "$merge without a unique index": {"$merge": {"into": "out", "on": "n"}},
    }.items():
        t.aggregate(name, {"$match": {"_id": 1}}, stage)
        t.command(f"after {name}", {"find": "out"})
    t.given({"_id": 1, "s": "a"}, collection="cased")
    compare = {"into": "cased", "whenMatched": [{"$set": {"same": {"$eq": ["$s", "A"]}}}]}
    stages, collation = [{"$match": {"_id": 1}}, {"$merge": compare}], {"locale": "en", "strength": 2}
    t.send({"aggregate": "c", "pipeline": stages, "collation": collation, "cursor": {}})
    t.command("after $merge with a collation", {"find": "cased"})


def expressions(t):
    t.given({"a": [3, 1, 2], "s": "Grüße, Welt", "day": DAY})
    in_oslo = {"date": "$day", "timezone": "Europe/Oslo"}
    for name, expression in {
        "$add beyond 32 bits": {"$add": [2**31 - 1, 1]},
        "$multiply beyond 64 bits": {"$multiply": [2**62, 4]},
        "$add of a string": {"$add": [1, "$s"]},
        "$divide by zero": {"$divide": [1, {"$subtract": [{"$size": "$a"}, 3]}]},
        "$divide of decimals": {"$divide": [Decimal128("1"), 3]},
        "$mod": {"$mod": [-7, 2.5]},
        "$round": [{"$round": [2.5]}, {"$round": [1250, -2]}, {"$trunc": [-1.99, 1]}],
        "$pow": [{"$pow": [2, 40]}, {"$pow": [2, -1]}],
        "$concat with a missing field": {"$concat": ["$s", "$missing"]},
        "$substrCP": {"$substrCP": ["$s", 2, 3]},
        "$substrBytes within a character": {"$substrBytes": ["$s", 3, 1]},
        "$toUpper": {"$toUpper": "$s"},
        "$split": {"$split": ["$s", ", "]},
        "$regexFindAll": {"$regexFindAll": {"input": "$s", "regex": "(e)(l)?"}},
        "$toString": [{"$toString": it} for it in [1.0, 1e21, -0.0, "$day", True]],
        "$toInt of a text": {"$toInt": "$s"},
        "$toDecimal": {"$toDecimal": 0.1},
        "$reduce": {
            "$reduce": {"input": "$a", "initialValue": 0, "in": {"$add": ["$$value", "$$this"]}}
        },
        "$filter": {"$filter": {"input": "$a", "cond": {"$lt": ["$$this", 3]}, "limit": 1}},
        "$zip": {"$zip": {"inputs": ["$a", [1]], "useLongestLength": True}},
        "$arrayElemAt beyond the end": {"$arrayElemAt": ["$a", 5]},
        "$size of a string": {"$size": "$s"},
        "$switch without a match": {"$switch": {"branches": [{"case": "$missing", "then": 1}]}},
        "$dateToString": {"$dateToString": in_oslo | {"format": "%G-%V %H:%M %z"}},
        "$dateTrunc": {"$dateTrunc": in_oslo | {"unit": "week"}},
        "$dateAdd of a month": {"$dateAdd": {"startDate": "$day", "unit": "month", "amount": -1}},
        "unknown variable": "$$unknown",
        "unknown operator": {"$unknown": 1},
    }.items():
        t.aggregate(name, {"$project": {"v": expression}})
