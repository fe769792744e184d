//! Executes one command for a connection: login, common arguments, ACLs, handler, quota, reply.
//!
//! Nothing here depends on MongoDB's framing, so any protocol can carry a command document.

use super::{
    call::{Call, Reply, Result},
    commands::{self, Right, Row},
    fail_point, tracking, transactions,
};
use crate::{Frontend, conn::Conn};
use futures_lite::future::or;
use millpond_bson::Document;
use millpond_metadata::quota::Direction;
use millpond_mongo::{
    Common, Request, Trait, ensure,
    reply::{Envelope, error_fields, resumable_labels},
};
use millpond_partition::NodeError;
use millpond_query::{Code, Error};
use millpond_resources::MemoryPermit;
use millpond_router::DocumentError;
use millpond_runtime::{Nanos, Rt};
use millpond_telemetry::{activity::Class, metrics::RequestKind};
use millpond_wire::messages::Code as NativeCode;

/// The result of a command, successful or not.
pub(crate) struct Executed {
    /// The complete reply.
    pub(crate) reply: Document,
    /// Memory of the reply. Keep it until the reply is sent, and not beyond the next command.
    pub(crate) permit: Option<MemoryPermit>,
    /// The label for metrics.
    pub(crate) kind: RequestKind,
}

/// Executes a command that arrived at `began`, as the connection's user.
///
/// `Request::from(document)` makes the argument from a command that has its `$db`. The future may
/// be dropped; a write may then still take effect.
pub(crate) async fn execute(
    frontend: &Frontend,
    conn: &Conn,
    request: &Request,
    began: Nanos,
) -> Executed {
    let row = match Row::find(request.name()) {
        Ok(row) => row,
        Err(error) => return refuse(frontend, error),
    };
    let mut envelope = Envelope::default();
    let result = match admit(frontend, conn, row, request) {
        Ok(common) => {
            let call = Call::new(frontend, conn, request, common, began);
            let running = tracking::begin(&call, row, began);
            let killed = async {
                running.killed().await;
                Err(Error::new(Code::INTERRUPTED, "operation was interrupted").into())
            };
            let result = or(run(&call, row, &mut envelope), killed).await;
            let took_ns = frontend.core.rt.mono().saturating_sub(began);
            tracking::finish(&call, row, result.is_ok(), took_ns);
            result
        }
        Err(error) => Err(error),
    };
    let executed = seal(frontend, row.kind(), envelope, result);
    let now = frontend.core.rt.mono();
    if row.has(Trait::Retryable) {
        frontend.charge(conn, now, Direction::Produce, request.byte_len() as u64);
    }
    if row.is_query() || executed.permit.is_some() {
        frontend.charge(conn, now, Direction::Fetch, executed.reply.byte_len() as u64);
    }
    executed
}

/// Returns the reply to a message that holds no known command.
pub(super) fn refuse(frontend: &Frontend, error: Error) -> Executed {
    seal(frontend, commands::UNKNOWN, Envelope::default(), Err(error.into()))
}

/// Checks the login, and reads the common arguments.
fn admit<'a>(
    frontend: &Frontend,
    conn: &Conn,
    row: &Row,
    request: &'a Request,
) -> Result<Common<'a>> {
    let is_admitted = !frontend.needs_authentication(conn);
    ensure!(
        is_admitted || row.right == Right::Anonymous,
        Code::UNAUTHORIZED,
        "command {} requires authentication",
        request.name()
    );
    let common = Common::parse(request, row.traits)?;
    if let Some(time) = common.cluster_time.filter(|_| is_admitted) {
        frontend.core.observe_cluster_time(time);
    }
    Ok(common)
}

async fn run(call: &Call<'_>, row: &Row, envelope: &mut Envelope) -> Result {
    let core = &call.frontend.core;
    envelope.is_retryable_write = call.common.txn_number.is_some() || row.has(Trait::Ends);
    envelope.is_in_transaction = call.common.transaction.is_some();
    if core.lifecycle.is_catching_up() {
        // Users and ACLs may be stale. A failed heartbeat makes the driver choose another node.
        let why = NodeError::CatchingUp.to_string();
        return Err(DocumentError::Unavailable { why, maybe_applied: false });
    }
    authorize(call, row.right)?;
    millpond_shard::time::check_not_late(call.common.not_after_ms, || core.cluster_time().ms())?;
    if core.config.mongo.test_commands {
        Box::pin(fail_point::inject(call, row.names, envelope)).await?;
    }
    let handled = match call.common.transaction.filter(|_| !row.has(Trait::Ends)) {
        None => row.handle(call).await,
        Some(place) => {
            Box::pin(transactions::within(call, place, async |call| row.handle(call).await)).await
        }
    };
    let reply = handled.inspect_err(|error| {
        // Only the cursor's node knows whether it is a change stream. Others ignore the label.
        if row.class() == Class::GetMore
            && !envelope.is_in_transaction
            && matches!(error, DocumentError::Unavailable { .. })
        {
            envelope.labels = resumable_labels(Code::HOST_UNREACHABLE);
        }
    })?;
    if let Some(error) = call.write_concern_error() {
        envelope.write_concern_error.get_or_insert(error_fields(&error));
    }
    Ok(reply)
}

fn authorize(call: &Call<'_>, right: Right) -> Result<()> {
    match right {
        _ if !call.frontend.core.config.security.authorize => {}
        Right::Anonymous | Right::User | Right::InHandler => {}
        Right::Collection(operations) => call.authorize(operations, &call.namespace()?)?,
        Right::Cluster(operation) => call.authorize_cluster(operation)?,
    }
    Ok(())
}

fn seal(
    frontend: &Frontend,
    kind: RequestKind,
    mut envelope: Envelope,
    result: Result,
) -> Executed {
    let (fields, time, permit) = match result {
        Ok(Reply { fields, time, permit }) => (Ok(fields), time, permit),
        Err(error) => {
            envelope.wrote_nothing =
                matches!(error, DocumentError::Unavailable { maybe_applied: false, .. });
            let error = error_of(error);
            if error.code == Code::INTERNAL_ERROR {
                tracing::error!(?kind, %error, "request failed with an internal error");
            }
            frontend.core.counters.borrow_mut().count_error(metric_of(error.code));
            (Err(error), None, None)
        }
    };
    envelope.cluster_time = frontend.core.cluster_time();
    // Drivers send the operation time back as `afterClusterTime`, which cannot be zero.
    envelope.operation_time = time.filter(|time| time.0 != 0).unwrap_or(envelope.cluster_time);
    Executed { reply: envelope.seal(fields), permit, kind }
}

fn error_of(error: DocumentError) -> Error {
    match error {
        DocumentError::Failed(error) => error,
        DocumentError::TimedOut => Error::new(Code::MAX_TIME_MS_EXPIRED, error.to_string()),
        // Drivers retry after this code, without concluding that this node has failed.
        DocumentError::Unavailable { why, maybe_applied } => {
            let outcome = if maybe_applied { "; the command may have taken effect" } else { "" };
            Error::new(Code::HOST_UNREACHABLE, why + outcome)
        }
    }
}

/// Returns the code under which metrics count an error.
fn metric_of(code: Code) -> NativeCode {
    match code {
        Code::INTERNAL_ERROR => NativeCode::Internal,
        Code::UNAUTHORIZED => NativeCode::Forbidden,
        Code::AUTHENTICATION_FAILED => NativeCode::Unauthenticated,
        Code::NAMESPACE_NOT_FOUND => NativeCode::UnknownTopic,
        Code::NAMESPACE_EXISTS => NativeCode::TopicExists,
        Code::BSON_OBJECT_TOO_LARGE => NativeCode::TooLarge,
        Code::OUT_OF_DISK_SPACE => NativeCode::DiskFull,
        Code::HOST_UNREACHABLE => NativeCode::Unavailable,
        Code::MAX_TIME_MS_EXPIRED | Code::WRITE_CONCERN_FAILED => NativeCode::MaybeDone,
        Code::EXCEEDED_MEMORY_LIMIT | Code::QUERY_EXCEEDED_MEMORY_LIMIT_NO_DISK_USE_ALLOWED => {
            NativeCode::Overloaded
        }
        Code::PROTOCOL_ERROR | Code::INVALID_BSON | Code::COMMAND_NOT_FOUND => {
            NativeCode::BadRequest
        }
        _ => NativeCode::InvalidArgument,
    }
}
