//! `hello` and authentication.

use super::{
    call::{Call, Reply, Result},
    replica_set,
};
use crate::{
    conn::ANONYMOUS,
    login,
    sasl::{Login, SaslMechanism},
};
use millpond_bson::{Document, Value, doc};
use millpond_metadata::security::Mechanism::ScramSha1;
use millpond_mongo::{
    Request,
    command::connection,
    ensure,
    reply::describe::{self, SCRAM},
};
use millpond_query::{Code, Error};
use millpond_runtime::Rt;

pub(super) async fn hello(call: &Call<'_>) -> Result {
    let Call { frontend, conn, .. } = call;
    let hello = connection::hello(call.request)?;
    conn.heartbeat.set(call.rt().mono().max(1));
    if let Some(name) = hello.application {
        conn.set_client(name);
    }
    let id = frontend.connection_id(conn);
    let ((is_writable, role), now_ms) = (replica_set::role(call).await?, call.rt().wall_ms());
    let mut reply = describe::hello(&hello, is_writable, id, now_ms, frontend.frame_bytes_max);
    reply.append_all(&role);
    if let Some(request) = hello.speculative.filter(|request| request.name() == "saslStart") {
        // Without this field the driver sends the same command again, and receives its error.
        reply.append_some("speculativeAuthenticate", start(call, &request).await.ok());
    }
    Ok(reply.into())
}

pub(super) async fn sasl_start(call: &Call<'_>) -> Result {
    Ok(start(call, call.request).await?.into())
}

async fn start(call: &Call<'_>, request: &Request) -> Result<Document> {
    let start = connection::sasl_start(request)?;
    let is_legacy = start.mechanism == ScramSha1.name();
    if is_legacy {
        login::start(call.conn, SaslMechanism::Scram(ScramSha1));
    }
    ensure!(
        is_legacy || login::choose(call.conn, start.mechanism),
        Code::MECHANISM_UNAVAILABLE,
        "this mechanism is not available: use {SCRAM}"
    );
    call.conn.principal.replace(ANONYMOUS.into());
    let has_empty_round = start.mechanism.starts_with("SCRAM") && !start.skips_empty_round;
    call.conn.sasl_empty_round.set(has_empty_round);
    advance(call, start.database.unwrap_or(call.common.database), start.payload).await
}

pub(super) async fn sasl_continue(call: &Call<'_>) -> Result {
    let payload = connection::sasl_continue(call.request)?;
    if !is_done(call) {
        return Ok(advance(call, call.common.database, payload).await?.into());
    }
    let is_expected = call.conn.sasl_empty_round.take();
    ensure!(is_expected, Code::PROTOCOL_ERROR, "no authentication is in progress");
    Ok(sasl_reply(true, Vec::new()).into())
}

/// Processes a SASL message. After a failure the connection cannot authenticate any more.
async fn advance(call: &Call<'_>, database: &str, payload: &[u8]) -> Result<Document> {
    let response = login::advance(call.frontend, call.conn, Some(database), payload).await;
    let response = response.map_err(|_| authentication_failed())?;
    Ok(sasl_reply(is_done(call) && !call.conn.sasl_empty_round.get(), response))
}

fn is_done(call: &Call<'_>) -> bool {
    matches!(*call.conn.login.borrow(), Login::Done)
}

fn sasl_reply(done: bool, payload: Vec<u8>) -> Document {
    doc! {"conversationId": 1, "done": done, "payload": Value::binary(0, payload)}
}

fn authentication_failed() -> Error {
    Error::new(Code::AUTHENTICATION_FAILED, "Authentication failed.")
}

/// Confirms the user of a client certificate, whom the TLS handshake has authenticated.
pub(super) async fn authenticate(call: &Call<'_>) -> Result {
    let expected = connection::authenticate(call.request)?;
    let rules = &call.frontend.core.config.security.principals;
    let is_expected = |user: &String| {
        expected.is_none_or(|name| name == user || rules.user(name).as_deref() == Some(user))
    };
    let user = call.conn.user().filter(is_expected).ok_or_else(authentication_failed)?;
    Ok(doc! {"dbname": "$external", "user": user}.into())
}

pub(super) async fn logout(call: &Call<'_>) -> Result {
    if is_done(call) {
        call.conn.login.replace(Login::Initial);
        call.conn.principal.replace(ANONYMOUS.into());
    }
    Ok(Reply::default())
}
