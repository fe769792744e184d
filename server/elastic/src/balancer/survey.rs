//! The work of a round that grows with the cluster, from the reports to the steps. No I/O.
//!
//! It runs on the thread pool. Its view of all groups is dropped at the end.

use super::{
    observations::Observations,
    plan::{Action, Decision, futile_split, plan},
    report::{Report, WHOLE},
    view::{Group, Node, View},
};
use crate::scaling::Totals;
use bytes::Bytes;
use millpond_capacity::{
    plan::{Logs, Retention, Sample},
    scaler::Health,
};
use millpond_metadata::catalog::{Catalog, META, NodeState, Topic};
use millpond_runtime::{FxHashMap, FxHashSet, GroupId, Nanos};
use millpond_shard::proto;
use std::collections::BTreeMap;

/// The decisions, copies and busiest groups that a status lists.
pub(super) const LISTED_MAX: usize = 100;
/// The retentions that a sample tells apart. The logs with others count as growing.
const RETENTIONS_MAX: usize = 16;

/// The result of a round.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) nodes: BTreeMap<u64, Node>,
    pub(super) decisions: Vec<(Group, Action, String)>,
    /// The groups whose leaders have the highest load, the busiest first.
    pub(super) busiest: Vec<Group>,
    /// Some copies that are under way, by group and receiving node: the bytes done, and all.
    pub(super) copies: BTreeMap<(GroupId, u64), [u64; 2]>,
    pub(super) totals: Totals,
}

/// Makes a round from the encoded report of each node; `None` for a node that is silent.
pub(super) fn survey(
    observations: &mut Observations,
    catalog: &Catalog,
    reports: Vec<(u64, Option<Bytes>)>,
    log_dirs: u16,
    now: Nanos,
) -> Survey {
    let decode =
        |(node, body): (u64, Option<Bytes>)| (node, body.and_then(|it| proto::decode(&it).ok()));
    let reports: BTreeMap<u64, Option<Report>> = reports.into_iter().map(decode).collect();
    observations.record(&reports, now);
    let view = observations.view(catalog, log_dirs, now);
    let own = |Decision { group, action, reason }| (view.groups[group].clone(), action, reason);
    let decisions = Vec::from_iter(plan(&view).into_iter().map(own));
    let mut busiest = Vec::from_iter(view.groups.iter().filter(|it| it.leader_load > 0.0));
    let by_load = |one: &&Group, other: &&Group| other.leader_load.total_cmp(&one.leader_load);
    if busiest.len() > LISTED_MAX {
        busiest.select_nth_unstable_by(LISTED_MAX, by_load);
        busiest.truncate(LISTED_MAX);
    }
    busiest.sort_by(by_load);
    let arriving = view.groups.iter().flat_map(|it| it.arriving().map(move |node| (it, node)));
    let copy = |(group, node): (&Group, u64)| {
        let mut replicas = reports.get(&node).into_iter().flatten().flat_map(|it| &it.replicas);
        let done = replicas.find(|it| it.group == group.id).map_or(0, |it| it.bytes);
        ((group.id, node), [done.min(group.bytes), group.bytes])
    };
    Survey {
        busiest: busiest.into_iter().cloned().collect(),
        copies: arriving.take(LISTED_MAX).map(copy).collect(),
        totals: totals(catalog, &view, &reports, &decisions),
        decisions,
        nodes: view.nodes,
    }
}

fn totals(
    catalog: &Catalog,
    view: &View,
    reports: &BTreeMap<u64, Option<Report>>,
    decisions: &[(Group, Action, String)],
) -> Totals {
    let heard = || reports.iter().filter_map(|(node, report)| Some((*node, report.as_ref()?)));
    let sum = |of: &dyn Fn(&Report) -> u64| heard().map(|(_, it)| of(it) as f64).sum::<f64>();
    // Nodes that leave or are silent are taken to be like the others.
    let for_all_nodes = view.nodes.len() as f64 / heard().count().max(1) as f64;
    let arriving = view.groups.iter().flat_map(|it| it.arriving().map(|node| (it.id, node)));
    let arriving = FxHashSet::from_iter(arriving);
    let (mut logs, kinds) = logs_of(catalog);
    let mut copying = 0.0;
    for (node, replica) in
        heard().flat_map(|(node, it)| it.replicas.iter().map(move |it| (node, it)))
    {
        let is_arriving = arriving.contains(&(replica.group, node));
        copying += if is_arriving { f64::from(replica.load) / WHOLE } else { 0.0 };
        if let Some(logs) = kinds.get(&replica.group).map(|at| &mut logs[usize::from(*at)]) {
            logs.bytes += replica.bytes as f64;
            logs.written_per_s += if is_arriving { 0.0 } else { replica.written as f64 };
        }
    }
    logs.push(Logs { bytes: sum(&|it| it.journal_bytes), ..Logs::default() });
    let with_silent = reports.len() as f64 / heard().count().max(1) as f64;
    for it in &mut logs {
        (it.bytes, it.written_per_s) = (it.bytes * with_silent, it.written_per_s * with_silent);
    }
    let is_stuck = |(group, action, _): &&(Group, Action, String)| {
        *action == Action::Refuse
            && group
                .shard
                .as_ref()
                .is_some_and(|it| it.obstacle.is_some() || futile_split(group).is_some())
    };
    let stuck: f64 = decisions.iter().filter(is_stuck).map(|it| it.0.leader_load).sum();
    let busy = sum(&|it| it.cores.iter().copied().map(u64::from).sum()) / WHOLE;
    let is_leaving = catalog.nodes().any(|(_, node)| node.state == NodeState::Leaving);
    let health = match () {
        () if view.nodes.values().any(|it| it.silent_ms > 0) => Health::Degraded,
        () if is_leaving || view.groups.iter().any(Group::is_moving) => Health::Moving,
        () => Health::Settled,
    };
    let sample = Sample {
        time_ms: 0,
        nodes: view.nodes.len() as u32,
        cores: sum(&|it| it.cores.len() as u64) * for_all_nodes,
        load: (busy - copying - stuck).max(0.0),
        bytes_in: sum(&|it| it.bytes_in),
        bytes_out: sum(&|it| it.bytes_out),
        stored_bytes: sum(&|it| it.stored_bytes) * with_silent,
        disk_bytes: sum(&|it| it.stored_bytes.saturating_add(it.free_bytes)) * for_all_nodes,
        partitions: catalog.partitions() as f64,
        logs,
    };
    // A topic that was reduced with the cluster keeps its factor.
    let factor = |it: &Topic| {
        it.partitions.iter().map(|it| it.replication()).max().max(Some(it.reduced_from))
    };
    let replication = catalog.topics().filter(|it| it.name != META).filter_map(factor).max();
    Totals { sample, health, replication: replication.unwrap_or(1) as u32 }
}

/// Returns empty logs for each retention, and for each group that has one its place among them.
fn logs_of(catalog: &Catalog) -> (Vec<Logs>, FxHashMap<GroupId, u8>) {
    let (mut all, mut kinds) = (Vec::<Logs>::new(), FxHashMap::default());
    for topic in catalog.topics().filter(|it| it.settings.delete && it.collection.is_none()) {
        let (ms, bytes) = (topic.settings.retention_ms, topic.settings.retention_bytes);
        let retention = Retention { ms, is_bounded: bytes.is_some() };
        let at = all.iter().position(|it| it.retention == retention).unwrap_or(all.len());
        if retention == Retention::default() || at == RETENTIONS_MAX {
            continue;
        } else if at == all.len() {
            all.push(Logs { retention, ..Logs::default() });
        }
        for partition in &topic.partitions {
            all[at].bytes_max += bytes.unwrap_or(0) as f64 * partition.replication() as f64;
            kinds.insert(partition.group, at as u8);
        }
    }
    (all, kinds)
}

#[cfg(test)]
mod tests;
