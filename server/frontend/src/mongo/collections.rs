//! Renames, compacts and drops collections and databases.

use super::{
    call::{Call, Reply, Result, check_not_internal, check_uuid, check_writable, not_found},
    profiler,
};
use millpond_bson::doc;
use millpond_metadata::{
    catalog::{Collection, Namespace},
    security::acl::Operation::{Alter, Create, Delete, Read, Write},
};
use millpond_mongo::{
    command::{collection, options::Kind},
    ensure,
};
use millpond_query::Code;
use millpond_router::{DocumentError, SYSTEM_PROFILE, SYSTEM_VIEWS, options_of};
use millpond_runtime::{Rt, rt::timeout};
use std::time::Duration;

/// How long a drop waits for the number of indexes, which it only reports.
const INDEXES_WAIT: Duration = Duration::from_secs(3);

/// Longest namespace, in bytes.
const NAMESPACE_BYTES_MAX: usize = 255;

fn kind_of(collection: &Collection) -> Kind {
    Kind::of(&options_of(collection))
}

pub(super) async fn drop_collection(call: &Call<'_>) -> Result {
    let (namespace, documents) = (call.namespace()?, call.documents());
    let uuid = collection::drop(call.request)?;
    check_not_internal(&namespace)?;
    let found = documents.metadata().collection(&namespace).await?;
    check_uuid(&namespace, found.as_deref(), uuid)?;
    let Some(collection) = found else {
        return match namespace.collection() {
            SYSTEM_VIEWS => drop_views(call, &namespace).await,
            SYSTEM_PROFILE => profiler::clear(call, &namespace),
            _ => Ok(Reply::default()),
        };
    };
    let indexes =
        timeout(&call.frontend.core.rt, INDEXES_WAIT, documents.indexes().list_indexes(&namespace))
            .await;
    match uuid {
        Some(_) => documents.namespaces().drop_exactly(&collection).await?,
        None => drop(documents.namespaces().drop_collection(&namespace).await?),
    }
    let (Ok(Ok(indexes)), false) = (indexes, kind_of(&collection) == Kind::View) else {
        return Ok(doc! {"ns": namespace.as_str()}.into());
    };
    let count = indexes.map_or(0, |all| all.len() as i32);
    Ok(doc! {"nIndexesWas": count + 1, "ns": namespace.as_str()}.into())
}

/// Drops `system.views`, which stands for all views of its database.
async fn drop_views(call: &Call<'_>, namespace: &Namespace) -> Result {
    let mut views = call.documents().metadata().collections(namespace.database()).await?;
    views.retain(|collection| kind_of(collection) == Kind::View);
    for view in &views {
        let is_allowed = call.may(Delete, &view.namespace);
        ensure!(is_allowed, Code::UNAUTHORIZED, "not authorized to drop every view");
        call.rt().yield_if_needed().await;
    }
    for view in &views {
        call.documents().namespaces().drop_exactly(view).await?;
    }
    Ok(doc! {"ns": namespace.as_str()}.into())
}

/// Flushes the collection's stores on this node. Their compactions free space later, by themselves.
pub(super) async fn compact(call: &Call<'_>) -> Result {
    let (namespace, is_dry_run) = (call.existing()?, collection::compact(call.request)?);
    call.authorize(&[Alter], &namespace)?;
    let found = call.documents().metadata().collection(&namespace).await?;
    if kind_of(&*found.ok_or_else(|| not_found(&namespace))?) == Kind::View {
        return Err(DocumentError::of_view(&namespace));
    }
    if is_dry_run {
        return Ok(doc! {"estimatedBytesFreed": 0}.into());
    }
    call.documents().namespaces().compact(&namespace).await?;
    Ok(doc! {"bytesFreed": 0}.into())
}

pub(super) async fn drop_database(call: &Call<'_>) -> Result {
    let (database, documents) = (call.database()?, call.documents());
    collection::drop_database(call.request)?;
    let is_internal = ["admin", "config"].contains(&database);
    ensure!(!is_internal, Code::ILLEGAL_OPERATION, "the database {database} cannot be dropped");
    let check = |collection: &Collection| {
        ensure!(
            call.may(Delete, &collection.namespace),
            Code::UNAUTHORIZED,
            "not authorized: dropDatabase needs the right 'delete' on every collection"
        );
        Ok(())
    };
    documents.namespaces().drop_database(database, check).await?;
    Ok(Reply::default())
}

pub(super) async fn rename(call: &Call<'_>) -> Result {
    let rename = collection::rename(call.request)?;
    let (from, to) = (renamed(rename.from)?, renamed(rename.to)?);
    // Without `Read`, a client could move a collection to a name that it may read.
    call.authorize(&[Read, Delete], &from)?;
    call.authorize(
        if rename.drop_target { &[Create, Write, Delete] } else { &[Create, Write] },
        &to,
    )?;
    ensure!(
        ![&from, &to].iter().any(|name| name.collection().starts_with("system.")),
        Code::ILLEGAL_OPERATION,
        "a rename cannot involve a system collection"
    );
    check_not_internal(&from)?;
    check_writable(&to)?;
    let is_oplog = to.as_str().starts_with("local.oplog.");
    ensure!(!is_oplog, Code::ILLEGAL_OPERATION, "the name {to} is reserved");
    let is_within = rename.target_uuid.is_none() || from.database() == to.database();
    ensure!(is_within, Code::INVALID_OPTIONS, "a UUID as 'dropTarget' requires one database");
    let source = call.documents().metadata().collection(&from).await?;
    let target = call.documents().metadata().collection(&to).await?;
    check_uuid(&from, source.as_deref(), rename.uuid)?;
    check_uuid(&to, target.as_deref(), rename.target_uuid)?;
    if kind_of(&*source.ok_or_else(|| not_found(&from))?) != Kind::Collection {
        return Err(DocumentError::of_view(&from));
    }
    let is_replaceable = target.is_none_or(|target| kind_of(&target) == Kind::Collection);
    ensure!(is_replaceable, Code::NAMESPACE_EXISTS, "{to} is a view or a time series");
    call.documents().namespaces().rename(&from, &to, rename.drop_target).await?;
    Ok(Reply::default())
}

/// Parses a name of a rename, which has its own code for two of the rules.
fn renamed(name: &str) -> Result<Namespace> {
    let is_legal = name.len() <= NAMESPACE_BYTES_MAX && !name.contains('$');
    ensure!(is_legal, Code::ILLEGAL_OPERATION, "a namespace has at most 255 bytes, and no `$`");
    Ok(Namespace::parse(name)?)
}
