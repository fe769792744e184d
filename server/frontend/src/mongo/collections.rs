//! Creates, renames and drops collections and databases.

use super::call::{Call, Reply, Result, check_writable, not_found};
use millpond_bson::doc;
use millpond_metadata::{
    catalog::Namespace,
    security::acl::Operation::{Create, Delete, Read, Write},
};
use millpond_mongo::{command::collection, ensure};
use millpond_node::documents::options_of;
use millpond_query::Code;
use millpond_runtime::Rt;

pub(super) async fn create<R: Rt>(call: &Call<'_, R>) -> Result {
    let (namespace, options) = (call.namespace()?, collection::create(call.request)?);
    check_writable(&namespace)?;
    let created = call.documents().create(&namespace, &options).await?;
    ensure!(
        options_of(&created.collection) == options,
        Code::NAMESPACE_EXISTS,
        "collection {namespace} already exists with other options"
    );
    Ok(Reply::default())
}

pub(super) async fn coll_mod<R: Rt>(call: &Call<'_, R>) -> Result {
    let namespace = call.namespace()?;
    collection::coll_mod(call.request)?;
    call.documents().collection(&namespace).await?.ok_or_else(|| not_found(&namespace))?;
    Ok(Reply::default())
}

pub(super) async fn drop_collection<R: Rt>(call: &Call<'_, R>) -> Result {
    let namespace = call.namespace()?;
    collection::drop(call.request)?;
    if !call.documents().drop_collection(&namespace).await? {
        return Ok(Reply::default());
    }
    Ok(doc! {"nIndexesWas": 1, "ns": namespace.as_str()}.into())
}

pub(super) async fn drop_database<R: Rt>(call: &Call<'_, R>) -> Result {
    let (database, documents) = (call.database()?, call.documents());
    collection::drop_database(call.request)?;
    ensure!(database != "admin", Code::ILLEGAL_OPERATION, "the database admin cannot be dropped");
    if !call.frontend.core.config.security.authorize {
        documents.drop_database(database).await?;
        return Ok(Reply::default());
    }
    let collections = documents.collections(database).await?;
    for collection in &collections {
        ensure!(
            call.may(Delete, &collection.namespace),
            Code::UNAUTHORIZED,
            "not authorized: dropDatabase needs the right 'delete' on every collection"
        );
        call.rt().yield_if_needed().await;
    }
    // One by one, so that a collection created since the check stays.
    for collection in &collections {
        documents.drop_collection(&collection.namespace).await?;
    }
    Ok(Reply::default())
}

pub(super) async fn rename<R: Rt>(call: &Call<'_, R>) -> Result {
    let rename = collection::rename(call.request)?;
    let (from, to) = (Namespace::parse(rename.from)?, Namespace::parse(rename.to)?);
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
    call.documents().rename(&from, &to, rename.drop_target).await?;
    Ok(Reply::default())
}
