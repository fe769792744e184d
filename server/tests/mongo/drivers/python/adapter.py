"""Runs steps with pymongo. See ../README.md for the protocol."""

import os
import sys
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

from bson import json_util
from pymongo import DeleteOne, InsertOne, MongoClient, ReturnDocument, UpdateOne
from pymongo.errors import PyMongoError


def updated(result):
    return [result.matched_count, result.modified_count, result.upserted_id]


def written(result):
    return [result.inserted_count, result.modified_count, result.deleted_count]


def run(s, **session):
    db = client[s.db]
    c = db[s.collection]
    match s.op:
        case "insertOne":
            return c.insert_one(s.document, **session).inserted_id
        case "insertMany":
            return len(c.insert_many(s.documents, s.ordered, **session).inserted_ids)
        case "find":
            cursor = c.find(s.filter, s.projection, s.skip, s.limit, sort=s.sort, **session)
            return list(cursor.batch_size(2))
        case "closeCursor":
            with c.find(s.filter, batch_size=2, **session) as cursor:
                return next(cursor)
        case "aggregate":
            return list(c.aggregate(s.pipeline, batchSize=2, **session))
        case "count":
            return c.count_documents(s.filter, **session)
        case "estimatedCount":
            return c.estimated_document_count()
        case "distinct":
            return c.distinct(s.field, s.filter, **session)
        case "updateOne":
            options = dict(upsert=s.upsert, array_filters=getattr(s, "arrayFilters", None))
            return updated(c.update_one(s.filter, s.update, **options, **session))
        case "updateMany":
            return updated(c.update_many(s.filter, s.update, **session))
        case "replaceOne":
            return updated(c.replace_one(s.filter, s.document, **session))
        case "deleteOne":
            return c.delete_one(s.filter, **session).deleted_count
        case "deleteMany":
            return c.delete_many(s.filter, **session).deleted_count
        case "findOneAndUpdate":
            options = dict(sort=s.sort, upsert=s.upsert, return_document=ReturnDocument.AFTER)
            return c.find_one_and_update(s.filter, s.update, **options, **session)
        case "findOneAndDelete":
            return c.find_one_and_delete(s.filter, **session)
        case "bulkWrite":
            models = [InsertOne(s.document), UpdateOne(s.filter, s.update), DeleteOne(s.delete)]
            return written(c.bulk_write(models, **session))
        case "clientBulkWrite":
            models = [
                InsertOne(s.document, namespace=db[s.other].full_name),
                UpdateOne(s.filter, s.update, namespace=c.full_name),
                DeleteOne(s.delete, namespace=c.full_name),
            ]
            return written(client.bulk_write(models, verbose_results=True, **session))
        case "create":
            db.create_collection(s.collection, **session)
        case "drop":
            c.drop(**session)
        case "dropDatabase":
            client.drop_database(db, **session)
        case "listCollections":
            return db.list_collection_names(**session)
        case "listDatabases":
            return client.list_database_names(**session)
        case "command":
            return db.command(s.command, **session)
        case "transaction":
            steps = [SimpleNamespace(**step) for step in s.steps]
            return session["session"].with_transaction(
                lambda _: [run(step, **session) for step in steps])
        case "abort":
            session["session"].abort_transaction()
        case "watch":
            start = dict(start_at_operation_time=getattr(s, "startAt", None),
                         resume_after=getattr(s, "resumeAfter", None))
            with c.watch(batch_size=2, **start, **session) as stream:
                return [next(stream) for _ in range(s.limit)]
        case _:
            raise ValueError(f"unknown step {s.op}")


def outcome(index, step):
    try:
        return {"value": run(SimpleNamespace(**step), session=sessions[index])}
    except PyMongoError as error:
        details = getattr(error, "details", None) or {}
        first, *_ = details.get("writeErrors") or [details]
        return {"code": first.get("code"), "message": str(error)}


with MongoClient(os.environ["URI"]) as client, ThreadPoolExecutor(16) as pool:
    sessions = defaultdict(lambda: client.start_session(causal_consistency=True))
    for line in sys.stdin:
        steps = json_util.loads(line)["steps"]
        results = list(pool.map(outcome, range(len(steps)), steps))
        print(json_util.dumps({"results": results}), flush=True)
