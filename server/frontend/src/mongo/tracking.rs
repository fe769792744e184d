//! Records each command for the diagnostic commands, and logs and keeps the slow ones.

use super::{
    call::Call,
    commands::{Right, Row},
    operations::{shorten, target_of},
};
use millpond_mongo::Trait;
use millpond_runtime::{Nanos, Rt};
use millpond_telemetry::{
    activity::{Class, Operation, Running, Tally},
    logging::SlowCommands,
};
use millpond_wire::messages::SlowCommand;
use std::rc::Rc;

/// Maximum length of a valid namespace, in bytes.
const NAMESPACE_BYTES_MAX: usize = 255;

/// Lists a command as running until the result is dropped.
pub(super) fn begin(call: &Call<'_>, row: &Row, began: Nanos) -> Running {
    let (activity, conn) = (&call.frontend.core.activity, call.conn);
    let client = activity.client(call.frontend.connection_id(conn), conn.peer);
    client.user.replace(Rc::clone(&call.caller.user));
    client.application.replace(conn.client());
    let session = call.common.session;
    if let Some(id) = session.filter(|_| !call.frontend.needs_authentication(conn)) {
        activity.touch_session(id, &call.caller.user, began);
    }
    let (class, command) = (row.class(), call.request.body().clone());
    let is_batch = matches!(class, Class::Insert | Class::Update | Class::Delete);
    let statements = if is_batch { call.request.statement_count() as u64 } else { 1 };
    let operation = Operation { id: activity.next_id(), class, command, session, began };
    activity.begin(client, operation, statements)
}

/// Records the end of a command that took this long.
pub(super) fn finish(call: &Call<'_>, row: &Row, is_ok: bool, took_ns: Nanos) {
    let names_collection = matches!(row.right, Right::Collection(_)) || row.is_query();
    let target = target_of(call.request.body()).filter(|(database, collection)| {
        names_collection && database.len() + collection.len() < NAMESPACE_BYTES_MAX
    });
    if let Some((database, collection)) = target.filter(|_| is_ok) {
        let time_us = took_ns / 1000;
        call.frontend.core.activity.record(database, collection, |usage| {
            usage.classes[row.class() as usize] += Tally { count: 1, time_us };
            if row.is_query() {
                usage.reads.record(time_us);
            } else if row.has(Trait::Retryable) {
                usage.writes.record(time_us);
            } else {
                usage.commands.record(time_us);
            }
        });
    }
    let (slow, duration_ms) = (SlowCommands::get(), took_ns / 1_000_000);
    // The time limit of a `getMore` is the time for which the client wants to wait.
    let awaits_data = row.class() == Class::GetMore && call.common.time_ms_max.is_some();
    let is_sampled = || {
        slow.sample_rate >= 1.0 || (call.rt().rand() as f64) < slow.sample_rate * u64::MAX as f64
    };
    if duration_ms as i64 >= slow.threshold_ms.into() && !awaits_data && is_sampled() {
        let (database, collection) = target.unzip();
        tracing::info!(
            command = row.names[0],
            database,
            collection,
            duration_ms,
            is_ok,
            user = &*call.caller.user,
            client = &*call.conn.client(),
            "slow command"
        );
        let slow = SlowCommand {
            time_ms: call.rt().wall_ms(),
            duration_ms,
            name: row.names[0].into(),
            namespace: target.map(|(db, name)| format!("{db}.{name}")).unwrap_or_default(),
            user: call.caller.user.to_string(),
            client: call.conn.client().to_string(),
            is_ok,
            command: shorten(call.request.body()).as_bytes().to_vec().into(),
        };
        call.frontend.core.shared.history().add_slow_command(slow);
    }
}
