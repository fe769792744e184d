//! Lists, brings back and purges dropped collections. These commands are Millpond's own.
//!
//! ```text
//!   {listDroppedCollections: 1}                         of the database; on admin, of all
//!   {undropCollection: NAME, id: N, to: "DB.NAME"}      without an id, the newest of that name
//!   {purgeCollection: NAME, id: N, force: false}        without an id, all of that name
//! ```

use super::call::{Call, Reply, Result, check_writable};
use millpond_bson::{Value, doc};
use millpond_metadata::{
    catalog::Namespace,
    security::acl::Operation::{Create, Describe, Write},
};
use millpond_mongo::{command::collection, ensure};
use millpond_query::Code;
use millpond_router::Dropped;

pub(super) async fn list(call: &Call<'_>) -> Result {
    collection::list_dropped(call.request)?;
    let (database, mut all) = (call.database()?, call.documents().namespaces().dropped().await?);
    all.retain(|it| {
        ["admin", it.namespace.database()].contains(&database) && call.may(Describe, &it.namespace)
    });
    let describe = |it: &Dropped| {
        doc! {
            "ns": it.namespace.as_str(),
            "id": it.id() as i64,
            "droppedAt": Value::DateTime(it.dropped_ms),
            "keptUntil": Value::DateTime(it.kept_until_ms),
        }
    };
    Ok(doc! {"collections": Vec::from_iter(all.iter().map(describe))}.into())
}

pub(super) async fn undrop(call: &Call<'_>) -> Result {
    let (namespace, undrop) = (call.namespace()?, collection::undrop(call.request)?);
    let to = undrop.to.map_or(Ok(namespace.clone()), Namespace::parse)?;
    call.authorize(&[Create, Write], &to)?;
    check_writable(&to)?;
    let all = find(call, &namespace, undrop.id).await?;
    let newest = &all[all.len() - 1];
    call.documents().namespaces().undrop(newest, &to).await?;
    Ok(doc! {"ns": to.as_str(), "droppedAt": Value::DateTime(newest.dropped_ms)}.into())
}

pub(super) async fn purge(call: &Call<'_>) -> Result {
    let purge = collection::purge(call.request)?;
    let all = find(call, &call.namespace()?, purge.id).await?;
    if !purge.force {
        call.documents().namespaces().check_retries_ended(&all)?;
    }
    call.documents().namespaces().purge(&all, purge.force).await?;
    Ok(Reply::from(doc! {"n": all.len() as i32}))
}

/// Returns the dropped collections that had a name, the oldest first. There is at least one.
async fn find(call: &Call<'_>, name: &Namespace, id: Option<u64>) -> Result<Vec<Dropped>> {
    let mut all = call.documents().namespaces().dropped().await?;
    all.retain(|it| it.namespace == *name && id.is_none_or(|id| id == it.id()));
    ensure!(
        !all.is_empty(),
        Code::NAMESPACE_NOT_FOUND,
        "no such dropped collection is kept: {name}"
    );
    Ok(all)
}
