//! Sessions. The cluster has no registry of them: a session exists in its cursors, in its
//! transaction, and in the shards that remember its last write. All expire by themselves.

use super::call::{Call, Reply, Result};
use millpond_bson::{Value, doc};
use millpond_metadata::security;
use millpond_mongo::{command::session, reply::describe::SESSION_MINUTES};
use millpond_router::Sessions;
use millpond_runtime::rt::timeout;
use std::time::Duration;

/// Maximum time that a closing client waits for other nodes.
const END_WITHIN: Duration = Duration::from_secs(1);

pub(super) async fn start(_: &Call<'_>) -> Result {
    let id = uuid::Builder::from_random_bytes(security::random()).into_uuid().into_bytes();
    Ok(doc! {"id": {"id": Value::uuid(id)}, "timeoutMinutes": SESSION_MINUTES}.into())
}

pub(super) async fn refresh(call: &Call<'_>) -> Result {
    call.parse(session::sessions).await?;
    Ok(Reply::default())
}

pub(super) async fn end(call: &Call<'_>) -> Result {
    let sessions = call.parse(session::sessions).await?;
    if !sessions.is_empty() {
        let closed = call.documents().queries().kill_sessions(Sessions::Own(sessions));
        timeout(call.rt(), END_WITHIN, closed).await.unwrap_or(Ok(()))?;
    }
    Ok(Reply::default())
}

pub(super) async fn kill(call: &Call<'_>) -> Result {
    call.documents()
        .queries()
        .kill_sessions(Sessions::Own(call.parse(session::sessions).await?))
        .await?;
    Ok(Reply::default())
}

pub(super) async fn kill_all(call: &Call<'_>) -> Result {
    let principals = session::users(call.request)?.into_iter().map(|name| format!("User:{name}"));
    call.documents().queries().kill_sessions(Sessions::OfUsers(principals.collect())).await?;
    Ok(Reply::default())
}
