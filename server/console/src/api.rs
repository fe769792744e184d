//! The requests of the pages. Each is a POST with JSON, and none is a stable interface.
//!
//! Documents and commands travel as Extended JSON inside strings, because JavaScript would change
//! their numbers and the order of their fields.

mod cluster;
mod documents;
mod filter;
mod groups;
mod listing;
mod payload;
mod records;
mod search;
mod topics;
mod transfer;
mod users;

use crate::{
    session::Sessions,
    turns::{Turns, in_turn},
};
use axum::{Router, extract::DefaultBodyLimit, middleware::from_fn_with_state, routing::post};
use std::sync::Arc;

/// Size limit of a request, which admits the offsets of 10,000 partitions; and that of an import.
const REQUEST_BYTES_MAX: usize = 4 << 20;
const IMPORT_BYTES_MAX: usize = 32 << 20;

pub(crate) fn routes(turns: Turns) -> Router<Arc<Sessions>> {
    let import = post(transfer::import).layer(DefaultBodyLimit::max(IMPORT_BYTES_MAX));
    Router::new()
        .route("/records", post(records::list))
        .route("/records/get", post(records::get))
        .route("/records/download", post(records::download))
        .route("/documents", post(documents::find))
        .route("/documents/get", post(documents::get))
        .route("/documents/replace", post(documents::replace))
        .route("/documents/delete", post(documents::delete))
        .route_layer(from_fn_with_state(Arc::new(turns), in_turn))
        .route("/cluster", post(cluster::describe))
        .route("/cluster/activity", post(cluster::activity))
        .route("/cluster/moves", post(cluster::moves))
        .route("/cluster/node", post(cluster::alter_node))
        .route("/cluster/rebalance", post(cluster::rebalance))
        .route("/topics", post(topics::list))
        .route("/topics/describe", post(topics::describe))
        .route("/topics/create", post(topics::create))
        .route("/topics/alter", post(topics::alter))
        .route("/topics/delete", post(topics::delete))
        .route("/records/produce", post(records::produce))
        .route("/groups", post(groups::list))
        .route("/groups/describe", post(groups::describe))
        .route("/groups/preview", post(groups::preview))
        .route("/groups/commit", post(groups::commit))
        .route("/groups/delete", post(groups::delete))
        .route("/command", post(documents::command))
        .route("/collections", post(documents::collections))
        .route("/documents/import", import)
        .route("/documents/export", post(transfer::export))
        .route("/acls", post(users::acls))
        .route("/acls/alter", post(users::alter_acls))
        .layer(DefaultBodyLimit::max(REQUEST_BYTES_MAX))
}
