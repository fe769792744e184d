//! `profile`, `system.profile` and `$queryStats`, which report what [`super::tracking`] records.
//!
//! A client sees the shape of another user's query if it may describe the collection, and the
//! values if it may read it.

use super::call::{Call, Reply, Result};
use millpond_bson::{Document, Value, doc};
use millpond_metadata::{
    catalog::Namespace,
    security::acl::Operation::{AlterConfigs, Describe, DescribeConfigs, Read},
};
use millpond_mongo::{command::parameter, ensure, reply::with_fields};
use millpond_query::{Code, Error, shape};
use millpond_router::{List, SYSTEM_PROFILE};
use millpond_runtime::Rt;
use millpond_telemetry::{
    logging::SlowCommands,
    profiler::{DATABASES_MAX, Entry, Level, ShapeStats},
};
use std::sync::Arc;

/// Reports and changes which commands are logged as slow, and which are profiled.
pub(super) async fn profile(call: &Call<'_>) -> Result {
    let (change, was) = (parameter::profile(call.request)?, SlowCommands::get());
    let (profiler, database) = (&call.frontend.core.shared.profiler, call.database()?);
    let (namespace, old) = (Namespace::new(database, SYSTEM_PROFILE)?, profiler.level(database));
    let levels = [Level::Off, Level::Slow, Level::All];
    let new = levels.into_iter().find(|it| *it as i64 == change.level && *it != old);
    let changes_log = change.threshold_ms.is_some() || change.sample_rate.is_some();
    if changes_log {
        call.authorize_cluster(AlterConfigs)?;
    }
    if let Some(level) = new {
        call.authorize(&[AlterConfigs], &namespace)?;
        profiler.set_level(database, level).map_err(|_| {
            Error::bad_value(format!("at most {DATABASES_MAX} databases can be profiled"))
        })?;
    } else if !changes_log {
        call.authorize(&[Read], &namespace)?;
    }
    if changes_log {
        let threshold_ms = change.threshold_ms.unwrap_or(was.threshold_ms);
        SlowCommands { threshold_ms, sample_rate: change.sample_rate.unwrap_or(was.sample_rate) }
            .set();
    }
    Ok(doc! {"was": old as i32, "slowms": was.threshold_ms, "sampleRate": was.sample_rate}.into())
}

/// Returns the documents of `system.profile`, if that is the collection of the command.
pub(super) fn entries(call: &Call<'_>) -> Option<Arc<[Document]>> {
    call.request.value().as_string().filter(|name| *name == SYSTEM_PROFILE)?;
    let show = |entry: &Arc<Entry>| {
        let name = entry.collection.as_ref();
        let namespace = name.and_then(|name| Namespace::new(&entry.database, name).ok());
        let may = |operation| namespace.as_ref().is_some_and(|it| call.may(operation, it));
        let mut shown = with_fields(&entry.summary);
        if entry.user == *call.caller.user || may(Read) {
            shown.append_all(&entry.arguments);
        } else if name.is_none() || may(Describe) {
            shown.append("command", doc! {(entry.name): 1});
        } else {
            return None;
        }
        Some(shown.finish())
    };
    let all = call.frontend.core.shared.profiler.entries(call.common.database);
    Some(all.iter().filter_map(show).collect())
}

/// Drops `system.profile`.
pub(super) fn clear(call: &Call<'_>, namespace: &Namespace) -> Result {
    call.authorize(&[AlterConfigs], namespace)?;
    let (profiler, database) = (&call.frontend.core.shared.profiler, namespace.database());
    let is_off = profiler.level(database) == Level::Off;
    ensure!(is_off, Code::ILLEGAL_OPERATION, "turn off profiling before dropping {namespace}");
    profiler.clear(database);
    Ok(Reply::from(doc! {"ns": namespace.as_str()}))
}

/// Returns the input of `$queryStats`.
pub(super) async fn query_stats(call: &Call<'_>) -> Result<List> {
    call.authorize_cluster(DescribeConfigs)?;
    let (mut entries, now_ms) = (Vec::new(), call.rt().wall_ms());
    for ((name, shape), stats) in call.frontend.core.shared.profiler.shapes() {
        let Some(namespace) = Namespace::parse(&name).ok().filter(|it| call.may(Describe, it))
        else {
            continue;
        };
        let (db, coll) = (namespace.database(), namespace.collection());
        let (mut key, shape) =
            (with_fields(&doc! {"cmdNs": {"db": db, "coll": coll}}), Document::from_trusted(shape));
        key.append_all(&shape);
        entries.push(doc! {
            "key": {"queryShape": key.finish()},
            "queryShapeHash": shape::hash(&name, &shape),
            "metrics": metrics(&stats),
            "asOf": Value::DateTime(now_ms),
        });
        call.rt().yield_if_needed().await;
    }
    Ok(entries.into())
}

fn metrics(stats: &ShapeStats) -> Document {
    let long = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    let [sum, min, max] = stats.first_response_us.map(long);
    doc! {
        "execCount": long(stats.count),
        "totalExecMicros": {"sum": long(stats.time_us)},
        "firstResponseExecMicros": {"sum": sum, "max": max, "min": min},
        "docsReturned": {"sum": long(stats.returned)},
        "keysExamined": {"sum": long(stats.keys)},
        "docsExamined": {"sum": long(stats.examined)},
        "firstSeenTimestamp": Value::DateTime(stats.first_seen_ms),
        "latestSeenTimestamp": Value::DateTime(stats.latest_seen_ms),
    }
}
