//! The web console, which a node serves on its HTTP port.
//!
//! The console is a client of its own node. Each session has a [`millpond_client::Client`] that is
//! logged in as the session's user, so the node checks every right as it does for any client.
//!
//! ```text
//!   browser -- GET /, /assets/* --> assets    the pages, which are part of the program
//!           -- POST /api/* -------> guard --> session --> api --> client --> node
//! ```
//!
//! - `failure`: errors as responses
//! - `guard`: who may reach the console, and the headers that restrict the browser
//! - `session`: logins
//! - `turns`: the memory of requests
//! - `worker`: the thread that executes requests
//! - `assets`: the files in `server/console/assets`
//! - `api`: the requests of the pages, one module for each subject
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the console runs on tokio, beside the cores"
)]

mod api;
mod assets;
mod failure;
mod guard;
mod session;
mod turns;
mod worker;

pub use guard::Transport;
pub use session::{Address, Node};

use axum::{
    Router,
    middleware::{from_fn, from_fn_with_state},
    routing::get,
};
use session::Sessions;
use std::sync::Arc;
use turns::Turns;
use worker::Worker;

/// Returns the routes of the console. Each request must have its [`Transport`] as an extension.
pub fn routes(node: Arc<dyn Node>) -> Router {
    let api = api::routes(Turns::new(Arc::clone(&node)))
        .merge(session::routes())
        .route_layer(from_fn_with_state(Arc::new(Worker::default()), worker::execute))
        .route_layer(from_fn(guard::require_own_page))
        .with_state(Arc::new(Sessions::new(node)));
    Router::new()
        .route("/", get(assets::page))
        .route("/assets/{*path}", get(assets::file))
        .nest("/api", api)
        .route_layer(from_fn(guard::protect))
}
