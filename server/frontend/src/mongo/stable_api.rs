//! `validateDBMetadata`: finds the indexes that an application with the Stable API cannot use.

use super::call::{Call, Result};
use millpond_bson::{ArrayBuilder, Document, DocumentBuilder, ValueRef, doc};
use millpond_metadata::security::acl::Operation::Describe;
use millpond_mongo::command::{collection, options::Kind};
use millpond_query::Code;
use millpond_router::options_of;
use millpond_runtime::Rt;

/// Size of the reported errors at which the search ends.
const ERRORS_BYTES_MAX: usize = 64 << 10;

pub(super) async fn validate_metadata(call: &Call<'_>) -> Result {
    let (request, documents) = (collection::validate_metadata(call.request)?, call.documents());
    let mut databases =
        if request.is_strict { documents.metadata().databases().await? } else { Vec::new() };
    databases.retain(|name| request.database.is_none_or(|only| name == only));
    let (mut errors, mut has_more) = (ArrayBuilder::new(), false);
    'search: for database in databases {
        for collection in documents.metadata().collections(&database).await? {
            call.rt().yield_if_needed().await;
            let namespace = &collection.namespace;
            if request.collection.is_some_and(|only| namespace.collection() != only)
                || Kind::of(&options_of(&collection)) == Kind::View
                || !call.may(Describe, namespace)
            {
                continue;
            }
            let indexes = documents.indexes().list_indexes(namespace).await?.unwrap_or_default();
            for index in indexes.iter().filter(|index| !is_stable(&index.spec)) {
                has_more = errors.byte_len() > ERRORS_BYTES_MAX;
                if has_more {
                    break 'search;
                }
                let name = index.spec.get("name").and_then(ValueRef::as_str).unwrap_or_default();
                errors.push(doc! {
                    "ns": namespace.as_str(),
                    "code": Code::API_STRICT_ERROR.0,
                    "codeName": Code::API_STRICT_ERROR.name().as_ref(),
                    "errmsg": format!("The index with name {name} is not allowed in API version 1."),
                });
            }
        }
    }
    let mut reply = DocumentBuilder::new();
    reply.append("apiVersionErrors", errors.finish());
    reply.append_some("hasMoreErrors", has_more.then_some(true));
    Ok(reply.into())
}

/// Whether version 1 of the API has indexes of this kind. It lacks sparse and text indexes.
fn is_stable(index: &Document) -> bool {
    let key = index.get("key").and_then(ValueRef::as_document).unwrap_or_default();
    !index.get("sparse").is_some_and(ValueRef::is_truthy)
        && key.iter().all(|(_, kind)| kind.as_str() != Some("text"))
}
