//! Creates collections and views, and changes their options.

use super::call::{Call, Reply, Result, check_uuid, check_writable, not_found};
use millpond_bson::Document;
use millpond_metadata::{
    catalog::Namespace,
    security::{
        acl::Operation::{Create, Delete, Read, Write},
        role::ADMIN,
    },
};
use millpond_mongo::{
    command::{coll_mod, collection, create},
    ensure,
};
use millpond_query::{Code, Error, index::Index};
use millpond_router::options_of;
use millpond_runtime::Rt;

/// Attempts of a `collMod` whose collection other commands keep changing.
const ATTEMPTS_MAX: usize = 16;

/// In a transaction too, the collection exists at once, as one does that an insert creates.
pub(super) async fn create(call: &Call<'_>) -> Result {
    let is_plain = ["viewOn", "timeseries"].iter().all(|it| !call.request.body().contains_key(it));
    ensure!(
        is_plain || call.caller.transaction.is_none(),
        Code::OPERATION_NOT_SUPPORTED_IN_TRANSACTION,
        "a transaction cannot create a view or a time series"
    );
    create_with_uuid(&call.outside_transaction(), call.documents().new_uuid()).await
}

pub(super) async fn create_with_uuid(call: &Call<'_>, uuid: [u8; 16]) -> Result {
    let (namespace, namespaces) = (call.namespace()?, call.documents().namespaces());
    let options = create::create(call.request, call.rt().wall_ms())?;
    check_writable(&namespace)?;
    // The readers of a view need no right on its inputs, so its author needs `Read` on all of them,
    // unless it restores a view that it cannot read.
    let is_blind = call.has_role("restore", ADMIN) && !call.may(Read, &namespace);
    let authorize = |all: &[String]| if is_blind { Ok(()) } else { call.authorize_reads(all) };
    namespaces.check_options(&namespace, &options, authorize).await?;
    let created = namespaces.create_with(&namespace, uuid, &options).await?.collection;
    ensure!(
        options_of(&created) == options,
        Code::NAMESPACE_EXISTS,
        "collection {namespace} already exists with other options"
    );
    if created.uuid == uuid {
        create_default_index(call, &namespace, &options).await?;
    }
    Ok(Reply::default())
}

/// Creates the index that a new collection with these options begins with, if any.
pub(super) async fn create_default_index(
    call: &Call<'_>,
    namespace: &Namespace,
    options: &Document,
) -> Result<()> {
    let collation =
        options.get("collation").and_then(|spec| Some(spec.as_document()?.to_document()));
    // A field whose name no index can have gets none.
    let index = create::default_index(options);
    if let Some(index) = index.and_then(|spec| Index::parse(&spec, collation.as_ref()).ok()) {
        call.documents().indexes().create_indexes(namespace, &[index]).await?;
    }
    Ok(())
}

pub(super) async fn coll_mod(call: &Call<'_>) -> Result {
    let (namespace, documents) = (call.namespace()?, call.documents());
    let change = coll_mod::coll_mod(call.request, call.rt().wall_ms())?;
    let mut reply = None;
    for _ in 0..ATTEMPTS_MAX {
        let found = documents.metadata().collection(&namespace).await?;
        check_uuid(&namespace, found.as_deref(), change.uuid)?;
        let collection = found.ok_or_else(|| not_found(&namespace))?;
        let options = change.apply(&options_of(&collection))?;
        if change.changes_options() {
            documents
                .namespaces()
                .check_options(&namespace, &options, |all| call.authorize_reads(all))
                .await?;
        }
        if let (Some(index), None) = (change.index, &reply) {
            let changed = super::indexes::modify(call, &namespace, index, change.is_dry_run);
            reply = Some(Reply::from(changed.await?));
        }
        if !change.changes_options()
            || documents.namespaces().set_options(&collection, &options).await?
        {
            return Ok(reply.unwrap_or_default());
        }
    }
    let message = format!("other commands keep changing {namespace}");
    Err(Error::new(Code::CONFLICTING_OPERATION_IN_PROGRESS, message).into())
}

pub(super) async fn convert_to_capped(call: &Call<'_>) -> Result {
    let (namespace, cap) = (call.existing()?, collection::convert_to_capped(call.request)?);
    call.authorize(&[Read, Write, Create, Delete], &namespace)?;
    check_writable(&namespace)?;
    call.documents().queries().copy_as_capped(&namespace, None, &cap).await?;
    Ok(Reply::default())
}

pub(super) async fn clone_as_capped(call: &Call<'_>) -> Result {
    let (to, cap) = collection::clone_as_capped(call.request)?;
    let (from, to) = (call.namespace()?, Namespace::new(call.common.database, to)?);
    call.authorize(&[Create, Write], &to)?;
    check_writable(&to)?;
    call.documents().queries().copy_as_capped(&from, Some(&to), &cap).await?;
    Ok(Reply::default())
}
