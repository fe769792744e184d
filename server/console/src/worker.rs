//! The thread that executes the console's requests, so that a search of records or a large document
//! never delays the health probes on the control thread. It starts with the first request.

use crate::failure::{Failure, Result};
use axum::{
    extract::{Request, State},
    http::StatusCode,
    middleware::Next,
    response::Response,
};
use std::{
    io,
    sync::{Arc, OnceLock},
};
use tokio::{
    runtime::{Builder, Runtime},
    task::JoinSet,
};

#[derive(Default)]
pub(crate) struct Worker(OnceLock<io::Result<Runtime>>);

impl Drop for Worker {
    fn drop(&mut self) {
        if let Some(Ok(runtime)) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Executes a request on the worker. It is cancelled if its connection closes.
pub(crate) async fn execute(
    State(worker): State<Arc<Worker>>,
    request: Request,
    next: Next,
) -> Result<Response> {
    let failed = |why: String| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, why, "see the log");
    let start = || {
        Builder::new_multi_thread().worker_threads(1).thread_name("console").enable_all().build()
    };
    let runtime = worker.0.get_or_init(start).as_ref();
    let runtime = runtime.map_err(|error| failed(format!("cannot start the console: {error}")))?;
    let mut task = JoinSet::new();
    task.spawn_on(next.run(request), runtime.handle());
    let outcome = task.join_next().await.expect("a task was spawned");
    outcome.map_err(|error| failed(error.to_string()))
}
