"""Validators, views, capped collections and time series, across a kill of the node."""

import datetime
import sys

import pymongo
from pymongo.errors import WriteError
from support import fails

client = pymongo.MongoClient(sys.argv[1])
shop = client.shop


def ids(cursor):
    return [document["_id"] for document in cursor]


def validators_check_every_kind_of_write():
    schema = {"required": ["age"], "properties": {"age": {"minimum": 0}}}
    people = shop.create_collection("people", validator={"$jsonSchema": schema})
    people.insert_one({"_id": 1, "age": 1})
    try:
        people.insert_one({"_id": 2})
        raise AssertionError("the insert is invalid")
    except WriteError as error:
        [rule] = error.details["errInfo"]["details"]["schemaRulesNotSatisfied"]
        assert (error.code, rule["missingProperties"]) == (121, ["age"])
    with fails(121):
        people.update_one({"_id": 1}, {"$inc": {"age": -2}})
    with fails(121):
        people.update_one({"_id": 3}, {"$set": {"age": -1}}, upsert=True)
    for stage in ({"$out": "people"}, {"$merge": "people"}):
        with fails(121):
            shop.aggregate([{"$documents": [{"_id": 4}]}, stage])
    people.insert_one({"_id": 5}, bypass_document_validation=True)
    shop.command("collMod", "people", validationLevel="moderate")
    people.update_one({"_id": 5}, {"$set": {"age": -1}})
    shop.command("collMod", "people", validationAction="warn")
    people.insert_one({"_id": 6})
    shop.command("collMod", "people", validationAction="error")
    assert list(people.find()) == [{"_id": 1, "age": 1}, {"_id": 5, "age": -1}, {"_id": 6}]


def views_read_their_source():
    shop.items.insert_many({"_id": n, "odd": n % 2} for n in range(300))
    odd = shop.create_collection("odd", viewOn="items", pipeline=[{"$match": {"odd": 1}}])
    bare = shop.create_collection("bare", viewOn="odd", pipeline=[{"$unset": "odd"}])
    assert list(bare.find().sort("_id", -1).skip(1).limit(1)) == [{"_id": 297}]
    assert len(list(bare.find())) == odd.estimated_document_count() == 150
    assert odd.distinct("odd") == [1]
    assert ids(shop.system.views.find().sort("_id")) == ["shop.bare", "shop.odd"]
    with fails(166):
        odd.delete_many({})
    with fails(167):
        odd.find_one(collation={"locale": "fr"})
    with fails(5):
        shop.command("collMod", "odd", viewOn="bare")
    shop.command("collMod", "odd", pipeline=[{"$match": {"_id": 7}}])
    assert ids(bare.find()) == [7]


def capped_collections_keep_the_newest():
    log = shop.create_collection("log", capped=True, size=1 << 20, max=3)
    log.insert_many({"_id": n} for n in (9, 2, 7, 1, 8))
    log.update_one({"_id": 7}, {"$set": {"text": "x" * 5000}})
    assert ids(log.find()) == [7, 1, 8]
    assert ids(log.find().sort("$natural", -1)) == [8, 1, 7]
    assert ids(log.find().sort("_id")) == [1, 7, 8]
    tail = log.find(cursor_type=pymongo.CursorType.TAILABLE)
    assert ids(tail) == [7, 1, 8] and tail.alive
    log.insert_one({"_id": 0})
    assert ids(tail) == [0]
    log.insert_many({"_id": n} for n in (6, 5, 4))
    # pymongo closes a cursor that has lost its position.
    assert ids(tail) == [] and not tail.alive
    shop.command("convertToCapped", "items", size=46)
    assert ids(shop.items.find()) == [298, 299]


def measurements_need_a_time():
    weather = shop.create_collection("weather", timeseries={"timeField": "at"})
    weather.insert_one({"at": datetime.datetime(2020, 1, 1)})
    with fails(2):
        weather.insert_one({"at": "noon"})
    assert shop.list_collection_names(filter={"type": "timeseries"}) == ["weather"]


def options_and_order_survive_a_kill():
    with fails(121):
        shop.people.insert_one({})
    shop.log.insert_one({"_id": 3})
    assert ids(shop.log.find()) == [5, 4, 3]


validators_check_every_kind_of_write()
views_read_their_source()
capped_collections_keep_the_newest()
measurements_need_a_time()
print("written", flush=True)
input()
options_and_order_survive_a_kill()
