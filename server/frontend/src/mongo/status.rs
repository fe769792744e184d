//! The counters of this node. Replies leave out the fields for which Millpond has no true value.

use super::{
    call::{Call, Reply, Result, stopped},
    host,
};
use millpond_bson::{Document, DocumentBuilder, Value, doc};
use millpond_metadata::{catalog::Namespace, security::acl::Operation::Describe};
use millpond_mongo::reply::{count, describe, with_fields};
use millpond_node::Core;
use millpond_router::LinkCounts;
use millpond_runtime::{NodeId, Rt};
use millpond_telemetry::{
    activity::{Class, Ended, Tally, Usage},
    metrics::CoreSnapshot,
};
use std::{collections::BTreeMap, rc::Rc};

/// Memory of `top` for the collections of one core, in bytes.
const TOP_CORE_BYTES: usize = 1 << 20;

/// Counts of one core that are not part of its metrics.
struct Counts {
    statements: [u64; Class::ALL.len()],
    requests: u64,
    active: u64,
    /// The active clients that insert, update or delete.
    writers: u64,
    cursors: u64,
    sessions: u64,
    ended: Ended,
}

async fn counts(core: Rc<Core>) -> Counts {
    let activity = &core.activity;
    let classes =
        Vec::from_iter(activity.clients().iter().filter_map(|it| Some(it.operation()?.class)));
    let is_write = |it: &&Class| matches!(it, Class::Insert | Class::Update | Class::Delete);
    Counts {
        statements: Class::ALL.map(|class| activity.statements(class)),
        requests: activity.requests(),
        active: classes.len() as u64,
        writers: classes.iter().filter(is_write).count() as u64,
        cursors: core.router.open_cursors() as u64,
        sessions: activity.sessions(core.rt.mono()).len() as u64,
        ended: *activity.ended.borrow(),
    }
}

/// Reports the node's metrics, which are up to a second old. Connections and bytes include those of
/// the other protocols.
pub(super) async fn server_status(call: &Call<'_>) -> Result {
    let (frontend, core) = (call.frontend, &call.frontend.core);
    let mut counted = Vec::new();
    for id in core.core_ids() {
        counted.push(core.at(id, counts).await.map_err(stopped)?);
    }
    let total = |of: &dyn Fn(&Counts) -> u64| counted.iter().map(of).sum::<u64>();
    let statements = |class: Class| total(&|it| it.statements[class as usize]) as i64;
    let memory = host::process_memory(call).await?;
    let cores = core.shared.snapshots();
    let sum = |of: fn(&CoreSnapshot) -> u64| cores.iter().map(of).sum::<u64>();
    let up_ms = cores.iter().map(|core| core.up_ns / 1_000_000).max().unwrap_or(0) as i64;
    // This connection may be younger than the metrics.
    let open = sum(|core| core.connections).max(total(&|it| it.active));
    let capacity = (frontend.connections_max() * core.cores()) as u64;
    let mut reply = with_fields(&doc! {
        "host": call.host(),
        "version": describe::VERSION,
        "process": "millpond",
        "pid": i64::from(std::process::id()),
        "uptime": (up_ms / 1000) as f64,
        "uptimeMillis": up_ms,
        "uptimeEstimate": up_ms / 1000,
        "localTime": Value::DateTime(call.rt().wall_ms()),
    });
    let collections: usize = core.catalog.borrow().databases().map(|(_, count)| count).sum();
    let ended = |of: fn(&Ended) -> u64| total(&|it| of(&it.ended)) as i64;
    let latency = |of: fn(&Ended) -> Tally| {
        let (time_us, count) =
            (total(&|it| of(&it.ended).time_us), total(&|it| of(&it.ended).count));
        doc! {"latency": time_us as i64, "ops": count as i64}
    };
    // No command waits for a global lock, and a failed assertion ends the process.
    let sections = doc! {
        "asserts": {"regular": 0, "warning": 0, "msg": 0, "user": ended(|it| it.failures), "rollovers": 0},
        "extra_info": {"note": "fields vary by platform", "page_faults": host::page_faults(call).await?},
        "globalLock": {
            "totalTime": up_ms * 1000,
            "currentQueue": {"total": 0, "readers": 0, "writers": 0},
            "activeClients": {
                "total": count(total(&|it| it.active)),
                "readers": count(total(&|it| it.active - it.writers)),
                "writers": count(total(&|it| it.writers)),
            },
        },
        "opLatencies": {
            "reads": latency(|it| it.reads),
            "writes": latency(|it| it.writes),
            "commands": latency(|it| it.commands),
        },
        "transactions": {
            "currentOpen": core.router.open_transactions(0).len() as i64,
            "totalStarted": ended(|it| it.starts),
            "totalCommitted": ended(|it| it.commits),
            "totalAborted": ended(|it| it.aborts),
        },
        "catalogStats": {"collections": count(collections as u64)},
        "connections": {
            "current": count(open),
            "available": count(capacity.saturating_sub(open)),
            "totalCreated": count(sum(|core| core.connections_accepted).max(open)),
            "active": count(total(&|it| it.active)),
            "rejected": count(sum(|core| core.connections_refused)),
        },
        "logicalSessionRecordCache": {"activeSessionsCount": count(total(&|it| it.sessions))},
        "mem": memory,
        "metrics": {"cursor": {"open": {"total": total(&|it| it.cursors) as i64}}},
        "network": {
            "bytesIn": sum(|core| core.bytes_in) as i64,
            "bytesOut": sum(|core| core.bytes_out) as i64,
            "numRequests": total(&|it| it.requests) as i64,
        },
        "opcounters": {
            "insert": statements(Class::Insert),
            "query": statements(Class::Query),
            "update": statements(Class::Update),
            "delete": statements(Class::Delete),
            "getmore": statements(Class::GetMore),
            "command": statements(Class::Command),
        },
        "storageEngine": {"name": "millpond", "persistent": true, "readOnly": false},
    };
    let options = call.request.body();
    if call.frontend.core.config.mongo.replica_set.is_some() {
        let (is_primary, role) = super::replica_set::role(call).await?;
        reply.document("repl", |all| {
            all.append("isWritablePrimary", is_primary).append_all(&role);
        });
    }
    reply.extend(sections.iter().filter(|it| options.get(it.0).is_none_or(|on| on.is_truthy())));
    Ok(reply.into())
}

/// Reports the successful commands of each collection. The two "locks" are reads and writes.
pub(super) async fn top(call: &Call<'_>) -> Result {
    let core = &call.frontend.core;
    let permit = Some(core.memory.fetch_responses().take(TOP_CORE_BYTES * core.cores()).await);
    let usage = call.documents().statistics().usage(None).await?;
    let mut totals = with_fields(&doc! {"note": "all times in microseconds"});
    for (name, usage) in usage {
        let exists = |namespace: &Namespace| core.catalog.borrow().collection(namespace).is_some();
        if Namespace::parse(&name).is_ok_and(|it| exists(&it) && call.may(Describe, &it)) {
            totals.append(name, describe_usage(&usage));
        }
        call.rt().yield_if_needed().await;
    }
    Ok(Reply { permit, ..doc! {"totals": totals.finish()}.into() })
}

fn describe_usage(usage: &Usage) -> Document {
    let mut total = Tally::default();
    usage.classes.iter().for_each(|tally| total += *tally);
    let of = |class: Class| usage.classes[class as usize];
    let tallies = [
        ("total", total),
        ("readLock", usage.reads.total),
        ("writeLock", usage.writes.total),
        ("queries", of(Class::Query)),
        ("getmore", of(Class::GetMore)),
        ("insert", of(Class::Insert)),
        ("update", of(Class::Update)),
        ("remove", of(Class::Delete)),
        ("commands", of(Class::Command)),
    ];
    let describe = |it: Tally| doc! {"time": count(it.time_us), "count": count(it.count)};
    tallies.into_iter().map(|(name, tally)| (name, describe(tally))).collect()
}

/// Reports the links over which this node forwards commands to other nodes.
pub(super) async fn connection_pools(call: &Call<'_>) -> Result {
    let core = &call.frontend.core;
    let (mut opened, mut nodes) = (0, BTreeMap::<NodeId, (u64, u64)>::new());
    for id in core.core_ids() {
        let LinkCounts { opened: here, busy, idle } =
            core.at(id, async |core| core.router.link_counts()).await.map_err(stopped)?;
        opened += here;
        busy.into_iter().for_each(|(node, links)| nodes.entry(node).or_default().0 += links);
        idle.into_iter().for_each(|(node, links)| nodes.entry(node).or_default().1 += links);
    }
    let mut hosts = DocumentBuilder::new();
    for (id, (busy, idle)) in &nodes {
        if let Some(node) = core.catalog.borrow().node(id.0) {
            let links = doc! {"inUse": count(*busy), "available": count(*idle)};
            hosts.append(format!("{}:{}", node.host, node.port), links);
        }
    }
    let hosts = hosts.finish();
    Ok(Reply::from(doc! {
        "totalInUse": count(nodes.values().map(|(busy, _)| busy).sum()),
        "totalAvailable": count(nodes.values().map(|(_, idle)| idle).sum()),
        "totalCreated": count(opened),
        "pools": {"calls": &hosts},
        "hosts": hosts,
    }))
}
