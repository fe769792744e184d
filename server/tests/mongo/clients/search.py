"""Text search, vector search and their fusion, while the documents change."""

import sys

import pymongo
from bson.binary import Binary, BinaryVectorDtype
from pymongo.operations import SearchIndexModel
from support import fails

DATABASE = pymongo.MongoClient(sys.argv[1]).test
TEXT_SCORE = {"$meta": "textScore"}


def ids(documents):
    return [document["_id"] for document in documents]


def text(search):
    return {"$text": {"$search": search}}


def vector_index(similarity):
    vector = {"type": "vector", "path": "v", "numDimensions": 2, "similarity": similarity}
    return {"fields": [vector, {"type": "filter", "path": "kind"}]}


def nearest(vector, **options):
    search = {"index": "near", "path": "v", "queryVector": vector, "limit": 2, "numCandidates": 2}
    return {"$vectorSearch": search | options}


def text_search(drinks):
    with fails(27):
        drinks.find_one(text("coffee"))
    drinks.create_index([("name", "text"), ("note", "text")], weights={"name": 10})
    ranked = drinks.find(text("coffees"), {"score": TEXT_SCORE}).sort("score", TEXT_SCORE)
    assert [(found["_id"], found["score"]) for found in ranked] == [(2, 10), (1, 7.5), (3, 0.75)]
    assert ids(drinks.find(text('coffee -iced -"than coffee"'))) == [2]
    assert drinks.count_documents(text("coffee tea iced")) == 4
    best = [{"$sort": {"score": TEXT_SCORE}}, {"$limit": 1}]
    pipeline = [{"$match": text("coffee")}, {"$sort": {"name": 1}}, {"$facet": {"best": best}}]
    assert ids(drinks.aggregate(pipeline).next()["best"]) == [2]
    with fails(40218):
        drinks.find_one({}, {"score": TEXT_SCORE})
    with fails(17262):
        drinks.insert_one({"name": "raktajino", "language": "klingon"})

    assert drinks.update_many(text("iced"), {"$set": {"name": "Cold brew"}}).modified_count == 1
    assert ids(drinks.find(text("iced"))) == []
    assert ids(drinks.find(text("brewing"))) == [1]
    plan = drinks.find(text("brewing")).explain()
    assert plan["executionStats"]["totalDocsExamined"] == 1, plan


def vector_search(drinks):
    assert ids(drinks.aggregate([nearest([1, 0])])) == []
    drinks.create_search_index(SearchIndexModel(vector_index("cosine"), "near", "vectorSearch"))
    assert [index["queryable"] for index in drinks.list_search_indexes("near")] == [True]
    assert len(drinks.index_information()) == 2
    score = {"$project": {"score": {"$meta": "vectorSearchScore"}}}
    assert drinks.aggregate([nearest([1, 0]), score]).next() == {"_id": 1, "score": 1}
    assert ids(drinks.aggregate([nearest([1, 0], filter={"kind": "tea"})])) == [3, 4]
    assert ids(drinks.aggregate([nearest([0, 1], exact=True, numCandidates=None)])) == [3, 2]
    with fails(8):
        drinks.aggregate([nearest([1, 0], filter={"name": "Tea"})])

    packed = Binary.from_vector([0.5, 0.1], BinaryVectorDtype.FLOAT32)
    drinks.update_one({"_id": 4}, {"$set": {"v": packed}})
    assert ids(drinks.aggregate([nearest(packed)])) == [4, 1]
    drinks.update_search_index("near", vector_index("euclidean"))
    assert ids(drinks.aggregate([nearest([1, 0])])) == [4, 2]


def rank_fusion(drinks):
    by_text = [{"$match": text("coffee")}, {"$sort": {"score": TEXT_SCORE}}]
    inputs = {"pipelines": {"text": by_text, "vector": [nearest([1, 0])]}}
    pipeline = [{"$rankFusion": {"input": inputs}}, {"$project": {"score": {"$meta": "score"}}}]
    scores = [(found["_id"], found["score"]) for found in drinks.aggregate(pipeline)]
    assert scores == [(2, 1 / 61 + 1 / 62), (4, 1 / 61), (3, 1 / 62)], scores


def main():
    drinks = DATABASE.drinks
    drinks.drop()
    drinks.insert_many(
        [
            {"_id": 1, "name": "Iced coffee", "kind": "coffee", "v": [9, 0]},
            {"_id": 2, "name": "Coffee", "kind": "coffee", "v": [1, 1]},
            {"_id": 3, "name": "Tea", "note": "milder than coffee", "kind": "tea", "v": [0, 1]},
            {"_id": 4, "name": "Green tea", "kind": "tea", "v": [-1, 0]},
        ]
    )
    text_search(drinks)
    vector_search(drinks)
    rank_fusion(drinks)
    drinks.drop_indexes()
    assert len(list(drinks.list_search_indexes())) == 1
    drinks.drop_search_index("near")
    assert list(drinks.list_search_indexes()) == []


main()
