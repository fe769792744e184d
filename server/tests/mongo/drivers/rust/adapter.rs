//! Runs steps with the Rust driver. See ../README.md for the protocol.

use mongodb::{
    action::Action,
    bson::{Bson, Document, bson, doc, from_bson},
    change_stream::event::ResumeToken,
    error::{ErrorKind, WriteFailure},
    options::{
        DeleteOneModel, InsertOneModel, ReturnDocument, UpdateModifications, UpdateOneModel,
        WriteModel,
    },
    results::UpdateResult,
    sync::{Client, ClientSession, Collection, SessionCursor},
};
use std::{env, error::Error, io, iter, thread};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    let client = Client::with_uri_str(env::var("URI")?)?;
    let mut sessions = Vec::new();
    for line in io::stdin().lines() {
        let request = Document::try_from(serde_json::from_str::<serde_json::Map<_, _>>(&line?)?)?;
        let steps = documents(&request, "steps")?;
        while sessions.len() < steps.len() {
            sessions.push(client.start_session().causal_consistency(true).run()?);
        }
        let results: Vec<_> = thread::scope(|scope| {
            let threads: Vec<_> = iter::zip(&mut sessions, &steps)
                .map(|(session, step)| scope.spawn(|| outcome(run(&client, session, step))))
                .collect();
            threads.into_iter().map(|thread| thread.join().expect("no step panics")).collect()
        });
        println!("{}", bson!({ "results": results }).into_relaxed_extjson());
    }
    Ok(())
}

fn run(client: &Client, session: &mut ClientSession, step: &Document) -> Result<Bson> {
    let db = client.database(step.get_str("db")?);
    let collection = db.collection::<Document>(step.get_str("collection")?);
    let field = |name| step.get_document(name).cloned();
    let update = || from_bson::<UpdateModifications>(step.get("update").into());
    let filter = field("filter")?;
    macro_rules! send {
        ($action:expr) => {
            $action.session(&mut *session).run()?
        };
    }
    let done = |()| Bson::Null;
    Ok(match step.get_str("op")? {
        "insertOne" => send!(collection.insert_one(field("document")?)).inserted_id,
        "insertMany" => {
            let insert = collection.insert_many(documents(step, "documents")?);
            bson!(send!(insert.ordered(step.get_bool("ordered")?)).inserted_ids.len() as i64)
        }
        "find" => {
            let find = collection.find(filter).sort(field("sort")?).batch_size(2);
            let find = find.projection(field("projection")?).skip(step.get_i32("skip")? as u64);
            drain(send!(find.limit(step.get_i32("limit")?.into())), session)?
        }
        "closeCursor" => {
            send!(collection.find(filter).batch_size(2)).next(session).transpose()?.into()
        }
        "aggregate" => {
            drain(send!(collection.aggregate(documents(step, "pipeline")?).batch_size(2)), session)?
        }
        "count" => bson!(send!(collection.count_documents(filter)) as i64),
        "estimatedCount" => bson!(collection.estimated_document_count().run()? as i64),
        "distinct" => send!(collection.distinct(step.get_str("field")?, filter)).into(),
        "updateOne" => {
            let update = collection.update_one(filter, update()?).upsert(step.get_bool("upsert")?);
            let filters = documents(step, "arrayFilters").ok();
            updated(send!(update.optional(filters, |update, all| update.array_filters(all))))
        }
        "updateMany" => updated(send!(collection.update_many(filter, update()?))),
        "replaceOne" => updated(send!(collection.replace_one(filter, field("document")?))),
        "deleteOne" => bson!(send!(collection.delete_one(filter)).deleted_count as i64),
        "deleteMany" => bson!(send!(collection.delete_many(filter)).deleted_count as i64),
        "findOneAndUpdate" => {
            let find = collection.find_one_and_update(filter, update()?).sort(field("sort")?);
            let find = find.upsert(step.get_bool("upsert")?);
            send!(find.return_document(ReturnDocument::After)).into()
        }
        "findOneAndDelete" => send!(collection.find_one_and_delete(filter)).into(),
        // This driver has bulk writes on the client only.
        "bulkWrite" | "clientBulkWrite" => {
            let other = db.collection(step.get_str("other").unwrap_or(collection.name()));
            let result = send!(client.bulk_write(models(&collection, &other, step)?));
            bson!([result.inserted_count, result.modified_count, result.deleted_count])
        }
        "create" => done(send!(db.create_collection(collection.name()))),
        "drop" => done(send!(collection.drop())),
        "dropDatabase" => done(send!(db.drop())),
        "listCollections" => send!(db.list_collection_names()).into(),
        "listDatabases" => send!(client.list_database_names()).into(),
        "command" => send!(db.run_command(field("command")?)).into(),
        "transaction" => {
            let steps = documents(step, "steps")?;
            session.start_transaction().and_run(|session| {
                let values = steps.iter().map(|step| run(client, session, step));
                // The driver needs its own error type to find the labels that allow a retry.
                values.collect::<Result<_>>().map_err(|error| *error.downcast().expect("bad step"))
            })?
        }
        "abort" => done(session.abort_transaction().run()?),
        "watch" => {
            let token: Option<ResumeToken> = from_bson(step.get("resumeAfter").into())?;
            let time = step.get_timestamp("startAt").ok();
            let watch = collection.watch().resume_after(token);
            let watch = watch.optional(time, |watch, time| watch.start_at_operation_time(time));
            let events = watch.batch_size(2).run()?.with_type::<Document>();
            let events = events.take(step.get_i32("limit")? as usize);
            events.map(|event| Ok(event?)).collect::<Result<_>>()?
        }
        op => panic!("unknown step {op}"),
    })
}

fn models(
    collection: &Collection<Document>,
    other: &Collection<Document>,
    step: &Document,
) -> Result<[WriteModel; 3]> {
    let field = |name| step.get_document(name).cloned();
    let insert = InsertOneModel::builder().namespace(other.namespace());
    let update = UpdateOneModel::builder().namespace(collection.namespace());
    let delete = DeleteOneModel::builder().namespace(collection.namespace());
    Ok([
        insert.document(field("document")?).build().into(),
        update.filter(field("filter")?).update(field("update")?).build().into(),
        delete.filter(field("delete")?).build().into(),
    ])
}

fn documents(parent: &Document, name: &str) -> Result<Vec<Document>> {
    Ok(parent.get_array(name)?.iter().filter_map(Bson::as_document).cloned().collect())
}

fn drain(mut cursor: SessionCursor<Document>, session: &mut ClientSession) -> Result<Bson> {
    cursor.iter(session).map(|document| Ok(document?)).collect()
}

fn updated(result: UpdateResult) -> Bson {
    bson!([result.matched_count as i64, result.modified_count as i64, result.upserted_id])
}

fn outcome(result: Result<Bson>) -> Document {
    match result {
        Ok(value) => doc! { "value": value },
        Err(error) => doc! { "code": code(&*error), "message": error.to_string() },
    }
}

fn code(error: &(dyn Error + 'static)) -> Option<i32> {
    match &*error.downcast_ref::<mongodb::error::Error>()?.kind {
        ErrorKind::Command(error) => Some(error.code),
        ErrorKind::Write(WriteFailure::WriteError(error)) => Some(error.code),
        ErrorKind::InsertMany(error) => Some(error.write_errors.as_ref()?.first()?.code),
        ErrorKind::BulkWrite(error) => Some(error.write_errors.values().next()?.code),
        _ => None,
    }
}
