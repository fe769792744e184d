"""The keys and documents that typical queries examine."""

ORDERS = [{"customer": n % 50, "at": n, "state": n % 3, "tags": [n % 40, 99]} for n in range(1000)]


def _find(filter, **options):
    return {"find": "c", "filter": filter} | options


def queries(t):
    t.given(*ORDERS)
    for key in [{"customer": 1, "at": -1}, {"at": 1}, {"tags": 1}]:
        t.c.create_index(list(key.items()))
    newest = {"sort": {"at": -1}, "limit": 5}
    t.work("range of ids", _find({"_id": {"$gte": 990}}))
    t.work("equality", _find({"customer": 7}))
    t.work("range", _find({"at": {"$gte": 100, "$lt": 130}}))
    t.work("equality, sort and limit", _find({"customer": 7}, **newest))
    t.work("covered", _find({"customer": 7}, projection={"_id": 0, "at": 1}))
    t.work("element of an array", _find({"tags": 7}))
    t.work("$or of two indexes", _find({"$or": [{"customer": 7}, {"at": 8}]}))
    t.work("no index", _find({"state": 1}))
    t.work("$in, sort and limit", _find({"customer": {"$in": list(range(10))}}, **newest))
    t.work("$all, common value first", _find({"tags": {"$all": [99, 7]}}))
    t.work("$expr with a range", _find({"$expr": {"$lt": ["$at", 10]}}))
    t.work("distinct", {"distinct": "c", "key": "customer"})
    join = {"from": "c", "localField": "state", "foreignField": "customer", "as": "others"}
    stages = [{"$match": {"customer": 7}}, {"$lookup": join}]
    t.work("$lookup", {"aggregate": "c", "pipeline": stages, "cursor": {}})
