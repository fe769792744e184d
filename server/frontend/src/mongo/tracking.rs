//! Records each command for the diagnostic commands, and logs and keeps the slow ones.
//!
//! A command is described only if it is slow, or if an operator has switched the profiler or the
//! query statistics on.

use super::{
    call::Call,
    commands::{Right, Row},
    operations::{operation_name, shorten, target_of},
    origin::Origin,
};
use millpond_bson::{Document, DocumentBuilder, Value, doc};
use millpond_mongo::{
    Trait,
    reply::{count, with_fields},
};
use millpond_query::{plan::PlanSummary, shape};
use millpond_runtime::{Nanos, Rt};
use millpond_telemetry::{
    activity::{Class, Operation, Running, Tally},
    logging::SlowCommands,
    profiler::{Entry, Level},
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
    add_to_totals(call, row, is_ok, took_ns);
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
    let (core, slow) = (&call.frontend.core, SlowCommands::get());
    let is_get_more = row.class() == Class::GetMore;
    if !is_get_more && call.caller.examined.borrow().plan == Some(PlanSummary::CollectionScan) {
        core.counters.borrow_mut().collection_scans += 1;
    }
    // The time limit of a `getMore` is the time for which the client wants to wait.
    let awaits_data = is_get_more && (call.common.time_ms_max.is_some() || call.awaits_data.get());
    let is_slow = (took_ns / 1_000_000) as i64 >= slow.threshold_ms.into() && !awaits_data;
    if is_slow {
        core.counters.borrow_mut().slow_commands += 1;
    }
    let is_sampled = || {
        slow.sample_rate >= 1.0 || (call.rt().rand() as f64) < slow.sample_rate * u64::MAX as f64
    };
    let (is_logged, profiler) = (is_slow && is_sampled(), &core.shared.profiler);
    let is_profiled = match profiler.level(call.common.database) {
        Level::Off => false,
        level => (is_logged || level == Level::All) && row.names[0] != "profile",
    };
    let is_counted = is_ok && !awaits_data && profiler.stats_rate_limit() != 0;
    if !(is_logged || is_profiled || is_counted) {
        return;
    }
    let finished = Finished { call, row, target, is_ok, took_ns, origin: Origin::of(call) };
    if is_logged {
        finished.log();
    }
    if is_profiled {
        profiler.add(finished.profile_entry());
    }
    if is_counted {
        finished.count_shape();
    }
}

fn add_to_totals(call: &Call<'_>, row: &Row, is_ok: bool, took_ns: Nanos) {
    let ended = &mut *call.frontend.core.activity.ended.borrow_mut();
    *match row {
        _ if row.is_query() => &mut ended.reads,
        _ if row.has(Trait::Retryable) => &mut ended.writes,
        _ => &mut ended.commands,
    } += Tally { count: 1, time_us: took_ns / 1000 };
    ended.failures += u64::from(!is_ok);
    if let Some(place) = call.common.transaction {
        ended.starts += u64::from(place.starts);
        ended.commits += u64::from(is_ok && row.names[0] == "commitTransaction");
        ended.aborts += u64::from(row.names[0] == "abortTransaction");
    }
}

/// Returns what MongoDB's profiler records of an update or a delete: its statement, and its comment.
fn statement_of(command: &Document) -> Option<Document> {
    let statements = command.get("updates").or(command.get("deletes"))?.as_array()?;
    let mut statement = DocumentBuilder::new();
    for (name, value) in statements.get(0)?.as_document()? {
        match value.as_str().filter(|_| name == "hint") {
            Some(index) => statement.append(name, doc! {"$hint": index}),
            None => statement.append(name, value),
        };
    }
    statement.append_some("comment", command.get("comment"));
    Some(statement.finish())
}

/// A command that has ended, and is recorded with its shape.
struct Finished<'a> {
    call: &'a Call<'a>,
    row: &'a Row,
    /// The database and the collection.
    target: Option<(&'a str, &'a str)>,
    is_ok: bool,
    took_ns: Nanos,
    origin: Origin,
}

impl Finished<'_> {
    fn namespace(&self) -> Option<String> {
        self.target.map(|(database, collection)| format!("{database}.{collection}"))
    }

    /// Writes the log line, and keeps the command for the console.
    fn log(&self) {
        let Self { call, row, is_ok, ref origin, .. } = *self;
        let (examined, duration_ms) = (call.caller.examined.borrow(), self.took_ns / 1_000_000);
        let (database, collection) = self.target.unzip();
        let of_query = |count: u64| origin.shape.as_ref().map(|_| count);
        tracing::info!(
            command = row.names[0],
            database,
            collection,
            duration_ms,
            is_ok,
            user = &*call.caller.user,
            client = &*call.conn.client(),
            plan = Some(origin.plan.as_str()).filter(|plan| !plan.is_empty()),
            keys_examined = of_query(examined.keys),
            documents_examined = of_query(examined.documents),
            returned = of_query(call.returned.get()),
            shape = origin.shape.as_ref().map(ToString::to_string),
            "slow command"
        );
        let slow = SlowCommand {
            time_ms: call.rt().wall_ms(),
            duration_ms,
            name: row.names[0].into(),
            namespace: self.namespace().unwrap_or_default(),
            user: call.caller.user.to_string(),
            client: call.conn.client().to_string(),
            is_ok,
            command: origin.command.clone().into_bytes(),
            shape: origin.shape.clone().map(Document::into_bytes).unwrap_or_default(),
            plan: origin.plan.clone(),
            keys_examined: examined.keys,
            documents_examined: examined.documents,
            returned: call.returned.get(),
            matches: examined.matches,
            proposed_index: <_>::default(),
        };
        call.frontend.core.shared.history().add_slow_command(slow);
    }

    fn profile_entry(&self) -> Entry {
        let Self { call, row, ref origin, .. } = *self;
        let (examined, database) = (call.caller.examined.borrow(), call.common.database);
        let namespace = self.namespace().unwrap_or_else(|| format!("{database}.$cmd"));
        let mut summary = with_fields(&doc! {"op": operation_name(row.class()), "ns": &namespace});
        if let Some(shape) = &origin.shape {
            summary.append("queryShape", shape);
            summary.append("queryShapeHash", shape::hash(&namespace, shape));
            summary.append("keysExamined", count(examined.keys));
            summary.append("docsExamined", count(examined.documents));
        }
        summary.append_some("planSummary", Some(&origin.plan).filter(|plan| !plan.is_empty()));
        let results = match row.names[0] {
            "insert" => Some("ninserted"),
            "delete" => Some("ndeleted"),
            "update" | "findAndModify" => Some("nMatched"),
            _ => origin.shape.as_ref().map(|_| "nreturned"),
        };
        summary.extend(results.map(|name| (name, count(call.returned.get()))));
        summary.append_some("ok", (!self.is_ok).then_some(0.0));
        summary.append_all(&doc! {
            "millis": count(self.took_ns / 1_000_000),
            "ts": Value::DateTime(call.rt().wall_ms()),
            "client": call.conn.peer.ip().to_string(),
            "appName": &*call.conn.client(),
            "user": call.caller.user.strip_prefix("User:").unwrap_or_default(),
        });
        let arguments = match *call.origin.borrow() {
            Some(_) => {
                let command = shorten(call.request.body());
                doc! {"command": command, "originatingCommand": &origin.command}
            }
            None => {
                doc! {"command": statement_of(&origin.command).as_ref().unwrap_or(&origin.command)}
            }
        };
        Entry {
            database: database.to_owned(),
            collection: self.target.map(|(_, collection)| collection.to_owned()),
            user: call.caller.user.to_string(),
            name: row.names[0],
            summary: summary.finish().detach(),
            arguments: arguments.detach(),
        }
    }

    /// Adds the command to the totals of its shape, if it has one.
    fn count_shape(&self) {
        let Some((namespace, shape)) = self.namespace().zip(self.origin.shape.as_ref()) else {
            return;
        };
        let (call, time_us) = (self.call, self.took_ns / 1000);
        let (examined, now_ms) = (call.caller.examined.borrow(), call.rt().wall_ms());
        call.frontend.core.shared.profiler.count(&(namespace, shape.as_bytes().into()), |stats| {
            if self.row.class() != Class::GetMore {
                stats.count_query(time_us, now_ms);
            }
            stats.time_us += time_us;
            stats.keys += examined.keys;
            stats.examined += examined.documents;
            stats.returned += call.returned.get();
        });
    }
}
