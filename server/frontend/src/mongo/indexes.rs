//! Commands on indexes. Every collection has exactly one, on `_id`.

use super::call::{Call, Result, check_writable, not_found};
use millpond_bson::{Document, doc};
use millpond_metadata::security::acl::Operation::Create;
use millpond_mongo::{
    command::index::{self, Dropped},
    ensure,
    reply::describe,
};
use millpond_node::documents::options_of;
use millpond_query::Code;
use millpond_runtime::Rt;

pub(super) async fn create<R: Rt>(call: &Call<'_, R>) -> Result {
    let (namespace, indexes) = (call.namespace()?, index::create_indexes(call.request)?);
    check_writable(&namespace)?;
    let existing = call.documents().collection(&namespace).await?;
    let options = existing.as_deref().map(options_of).unwrap_or_default();
    indexes.iter().try_for_each(|index| index.check_collation(&options))?;
    if existing.is_none() {
        call.authorize(&[Create], &namespace)?;
        call.documents().create(&namespace, &options).await?;
    }
    let reply = doc! {
        "numIndexesBefore": 1,
        "numIndexesAfter": 1,
        "createdCollectionAutomatically": existing.is_none(),
        "note": "all indexes already exist",
    };
    Ok(reply.into())
}

pub(super) async fn drop<R: Rt>(call: &Call<'_, R>) -> Result {
    let (namespace, dropped) = (call.namespace()?, index::drop_indexes(call.request)?);
    call.documents().collection(&namespace).await?.ok_or_else(|| not_found(&namespace))?;
    ensure!(dropped != Dropped::Id, Code::INVALID_OPTIONS, "the index on _id cannot be dropped");
    ensure!(dropped != Dropped::Unknown, Code::INDEX_NOT_FOUND, "index not found");
    Ok(doc! {"nIndexesWas": 1}.into())
}

pub(super) async fn list<R: Rt>(call: &Call<'_, R>) -> Result {
    let (namespace, cursor) = (call.namespace()?, index::list_indexes(call.request)?);
    let documents = call.documents();
    let collection =
        documents.collection(&namespace).await?.ok_or_else(|| not_found(&namespace))?;
    let indexes = vec![describe::id_index(&options_of(&collection))];
    let query = documents.list(namespace.to_string(), indexes.into(), &Document::new()).await?;
    call.open(query, cursor).await
}
