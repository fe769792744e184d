//! `applyOps`, by which `mongorestore` replays an oplog and keeps UUIDs. Each entry becomes an ordinary
//! write or command, with the rights that this needs. As in MongoDB, they are not atomic.

use super::{
    buckets,
    call::{Call, Reply, Result, check_writable, compute},
    collections, indexes, options,
};
use millpond_bson::{Document, DocumentBuilder, DocumentRef, ValueRef, doc};
use millpond_metadata::{
    catalog::{Catalog, Namespace},
    security::acl::Operation::{Alter, AlterConfigs, Create, Delete, Read, Write},
};
use millpond_mongo::{
    command::{
        oplog::{self, Entry},
        write,
    },
    ensure,
    reply::with_fields,
};
use millpond_query::{Code, Error};
use millpond_router::DocumentError;
use millpond_runtime::Rt;

pub(super) async fn apply(call: &Call<'_>) -> Result {
    let entries = oplog::apply_ops(call.request)?;
    for entry in &entries {
        match entry.operation {
            "n" => {}
            "c" => command(call, *entry).await?,
            _ => change(call, *entry).await?,
        }
        call.rt().yield_if_needed().await;
    }
    Ok(doc! {"applied": entries.len() as i32, "results": vec![true; entries.len()]}.into())
}

async fn change(
    call: &Call<'_>,
    Entry { operation, namespace, object, key, .. }: Entry<'_>,
) -> Result<()> {
    let namespace = Namespace::parse(namespace)?;
    call.authorize(&[Read, Write], &namespace)?;
    check_replayable(namespace.collection())?;
    check_writable(&namespace)?;
    let id = key.filter(|_| operation == "u").unwrap_or(object).get("_id");
    let id = id.ok_or_else(|| Error::new(Code::NO_SUCH_KEY, "an entry of the oplog has no _id"))?;
    let (filter, name) = (doc! {"_id": {"$eq": id}}, namespace.collection());
    let execute = async |command: Document| {
        let run = async |call: &Call<'_>| {
            let parse = match call.request.name() {
                "insert" => write::insert,
                "delete" => write::delete,
                _ => write::update,
            };
            let write = call.parse(parse).await?.into_write();
            let mut written = call
                .documents()
                .writes()
                .write(&namespace, write, call.may(Create, &namespace))
                .await?;
            let outcome = written.outcomes.pop().unwrap_or_default();
            outcome.error.map_or(Ok(()), |error| Err(*error))?;
            Ok(Reply::from(doc! {"n": outcome.count as i64}))
        };
        let reply = call.nested(namespace.database(), with_fields(&command), run).await?;
        Ok::<_, DocumentError>(reply.fields.finish() != doc! {"n": 0_i64})
    };
    let update = |filter: &Document, new: DocumentRef<'_>| {
        let statement = doc! {"q": filter, "u": new, "upsert": operation == "i"};
        doc! {"update": name, "updates": [statement], "bypassEmptyTsReplacement": true}
    };
    let is_series = buckets::option_of(call, &namespace).await?.is_some();
    let delete = doc! {"delete": name, "deletes": [{"q": &filter, "limit": i32::from(!is_series)}]};
    let is_whole = object.contains_key("_id");
    let diff = object.get("$v").and(object.get("diff")).filter(|_| !is_whole);
    match (operation, diff.and_then(ValueRef::as_document)) {
        ("d", _) => execute(delete).await.map(drop),
        // Neither a measurement nor a document with a field `$name` can be written by a replacement.
        ("i" | "u", None)
            if is_series
                || is_whole && object.iter().any(|it| it.0.as_bytes().starts_with(b"$")) =>
        {
            let insert =
                doc! {"insert": name, "documents": [object], "bypassEmptyTsReplacement": true};
            if execute(delete).await? || operation == "i" {
                execute(insert).await?;
            }
            Ok(())
        }
        ("u", Some(diff)) => loop {
            let found = call.documents().queries().read_stored(&namespace, filter.clone()).await?;
            let Some(old) = found.into_iter().next() else { return Ok(()) };
            // Another client may write between the read and the replacement.
            let unchanged =
                doc! {"_id": {"$eq": id}, "$expr": {"$eq": ["$$ROOT", {"$literal": &old}]}};
            let (diff, bytes) = (diff.to_document(), old.byte_len() + diff.byte_len());
            let new = compute(call.rt(), bytes, move || oplog::apply_diff(old.view(), diff.view()))
                .await??;
            if execute(update(&unchanged, new.view())).await? {
                return Ok(());
            }
        },
        ("i" | "u", _) => {
            // Before MongoDB 5.0, `$v` stands beside the operators of an update.
            let new: Document = object.iter().filter(|it| it.0 != "$v").collect();
            execute(update(&filter, new.view())).await.map(drop)
        }
        _ => Err(Error::bad_value("the 'op' of an entry must be i, u, d, c or n").into()),
    }
}

/// Fails for the collections in which MongoDB keeps views and time series.
fn check_replayable(collection: &str) -> Result<()> {
    let is_foreign = collection == "system.views" || collection.starts_with("system.buckets.");
    let advice = "dump while these do not change, or use `millpond migrate mongodb`";
    ensure!(
        !is_foreign,
        Code::COMMAND_NOT_SUPPORTED,
        "MongoDB's entries for views and time series cannot be replayed: {advice}"
    );
    Ok(())
}

async fn command(call: &Call<'_>, Entry { namespace, object, uuid, .. }: Entry<'_>) -> Result<()> {
    let (database, (name, subject)) = (
        namespace.split('.').next().unwrap_or_default(),
        object.first().ok_or_else(|| Error::bad_value("an entry of the oplog has no command"))?,
    );
    check_replayable(subject.as_str().filter(|_| name != "drop").unwrap_or_default())?;
    let without = |names: &[&str]| {
        let mut command = DocumentBuilder::new();
        command.extend(object.iter().filter(|it| names.iter().all(|name| it.0 != *name)));
        command
    };
    let needs = |operation| {
        call.authorize(
            &[operation],
            &Namespace::new(database, subject.as_str().unwrap_or_default())?,
        )
    };
    let result = match name.as_bytes() {
        b"create" => {
            needs(Create)?;
            let namespace = Namespace::new(database, subject.as_str().unwrap_or_default())?;
            if call.documents().metadata().collection(&namespace).await?.is_some() {
                return Ok(());
            }
            let uuid = unused(call, uuid).await?;
            let create = async |call: &Call<'_>| options::create_with_uuid(call, uuid).await;
            call.nested(database, without(&["temp", "recordIdsReplicated"]), create).await
        }
        b"createIndexes" | b"commitIndexBuild" => {
            needs(Alter)?;
            let only = [without(&["createIndexes"]).finish()];
            let mut command = with_fields(&doc! {"createIndexes": subject});
            match object.get("indexes") {
                Some(all) => command.append("indexes", all),
                None => command.append("indexes", only),
            };
            call.nested(database, command, indexes::create).await
        }
        b"dropIndexes" => {
            needs(Alter)?;
            call.nested(database, without(&[]), indexes::drop).await
        }
        b"collMod" => {
            needs(AlterConfigs)?;
            call.nested(database, without(&[]), options::coll_mod).await
        }
        b"drop" => {
            needs(Delete)?;
            call.nested(database, without(&[]), collections::drop_collection).await
        }
        b"dropDatabase" => call.nested(database, without(&[]), collections::drop_database).await,
        b"renameCollection" => {
            let mut command = without(&["dropTarget", "stayTemp"]);
            command.append("dropTarget", object.get("dropTarget").is_some_and(|it| it.is_truthy()));
            match call.nested("admin", command, collections::rename).await {
                Err(DocumentError::Failed(error)) if error.code == Code::NAMESPACE_NOT_FOUND => {
                    let message = format!(
                        "the entries that have filled {} are missing, so its rename cannot be replayed",
                        subject.as_str().unwrap_or_default()
                    );
                    return Err(Error::new(error.code, message).into());
                }
                renamed => renamed,
            }
        }
        b"startIndexBuild" | b"abortIndexBuild" => return Ok(()),
        _ => Err(Error::unsupported(format!("the command {name} in an oplog")).into()),
    };
    // A dump may have the effect of this entry, or of a later one, already.
    let replayed = [Code::NAMESPACE_EXISTS, Code::NAMESPACE_NOT_FOUND, Code::INDEX_NOT_FOUND];
    match result {
        Err(DocumentError::Failed(error)) if replayed.contains(&error.code) => Ok(()),
        result => result.map(drop),
    }
}

/// Returns a new UUID, or the given one. Resume tokens and projections need that to be unique among
/// the collections in use.
async fn unused(call: &Call<'_>, uuid: Option<[u8; 16]>) -> Result<[u8; 16]> {
    let Some(uuid) = uuid else { return Ok(call.documents().new_uuid()) };
    let is_taken = |catalog: &Catalog| {
        let mut visible = catalog.topics().filter(|it| !it.is_hidden());
        visible.any(|it| it.collection.as_ref().is_some_and(|it| it.uuid == uuid))
    };
    let is_reserved = [[0; 16], [0xff; 16]].contains(&uuid);
    let is_taken = is_reserved || call.documents().metadata().read_catalog(is_taken).await?;
    ensure!(!is_taken, Code::NAMESPACE_EXISTS, "another collection has the UUID of the new one");
    Ok(uuid)
}
