//! Placement of partitions and replicas. Pure and deterministic across nodes.

use super::LogDirId;
use std::collections::{BTreeMap, BTreeSet};

/// Assigns `count` new partitions of one topic to log directories.
///
/// `load[d]` is the number of partitions in directory `d`, and `own[d]` the number of those that
/// belong to this topic. Spreading the topic evenly comes first, because that is what its clients
/// notice. Ties go to the emptier directory, then to the lower number.
///
/// Both slices have one entry per log directory, at least one.
#[must_use]
pub fn place(count: u32, load: &[usize], own: &[usize]) -> Vec<LogDirId> {
    assert!(
        !load.is_empty() && load.len() == own.len(),
        "a node has at least one core, and both counts cover all of them"
    );
    let (mut load, mut own) = (load.to_vec(), own.to_vec());
    let mut log_dirs = Vec::with_capacity(count as usize);
    for _ in 0..count {
        let mut best = 0;
        for log_dir in 1..load.len() {
            if (own[log_dir], load[log_dir]) < (own[best], load[best]) {
                best = log_dir;
            }
        }
        own[best] += 1;
        load[best] += 1;
        log_dirs.push(LogDirId(best as u16));
    }
    log_dirs
}

/// The current load of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeLoad {
    /// The node's rack; empty for none.
    pub rack: String,
    /// Number of replicas.
    pub replicas: usize,
    /// Number of replicas that are preferred leaders.
    pub leaders: usize,
}

/// The nodes on each side of a node with which it shares groups.
const REACH: u64 = 16;

/// Returns how far two nodes of a cluster of `nodes` are apart, or 0 if they may share groups
/// freely.
///
/// Nodes that share a group exchange heartbeats, so each must share with a bounded number. The ids
/// are spread over a ring by Fibonacci hashing (Knuth, TAOCP 3, 6.4), which puts new nodes evenly
/// between old ones. The replicas of a group stay within about [`REACH`] places. All nodes of a
/// cluster of up to twice as many are that close.
#[must_use]
pub fn distance(one: u64, other: u64, nodes: usize) -> u64 {
    let ahead = one.wrapping_sub(other).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let reach = (u64::MAX / nodes.max(1) as u64).saturating_add(1).saturating_mul(REACH);
    ahead.min(ahead.wrapping_neg()).saturating_sub(reach)
}

/// Returns whether a group that has `others` gets no wider if it has `to` in place of `from`.
#[must_use]
pub fn stays_close(
    others: impl Iterator<Item = u64> + Clone,
    [from, to]: [u64; 2],
    nodes: usize,
) -> bool {
    let width = |node| others.clone().map(|other| distance(node, other, nodes)).max();
    width(to) <= width(from)
}

/// Extends `kept` to `replication` nodes and adds the chosen ones to the loads in `nodes`.
///
/// Prefers unused racks, then close nodes, then those with the fewest replicas. The first node of a
/// new partition is its preferred leader and is one with the fewest leaders.
pub fn spread(nodes: &mut BTreeMap<u64, NodeLoad>, kept: &[u64], replication: usize) -> Vec<u64> {
    let mut all = kept.to_vec();
    while all.len() < replication {
        let racks: BTreeSet<&str> =
            all.iter().filter_map(|n| nodes.get(n)).map(|n| n.rack.as_str()).collect();
        let width =
            |id: u64| all.iter().map(|it| distance(id, *it, nodes.len())).max().unwrap_or(0);
        let cost = |(id, load): (&u64, &NodeLoad)| {
            let leads = if all.is_empty() { load.leaders } else { 0 };
            (racks.contains(load.rack.as_str()), width(*id), leads, load.replicas, *id)
        };
        let free = nodes.iter().filter(|(id, _)| !all.contains(id));
        // Most nodes of a large cluster are far, and are considered only for their racks.
        let close = free.clone().filter(|(id, _)| width(**id) == 0).map(cost).min();
        let has_racks = racks.iter().any(|rack| !rack.is_empty());
        let close = close.filter(|(shares_rack, ..)| !(*shares_rack && has_racks));
        let Some((.., best)) = close.or_else(|| free.map(cost).min()) else { break };
        if let Some(load) = nodes.get_mut(&best) {
            load.replicas += 1;
            load.leaders += usize::from(all.is_empty());
        }
        all.push(best);
    }
    all
}

/// Returns a node to which replica `at` should move, if that evens out the load without reducing
/// rack diversity. Updates the loads in `nodes`.
pub fn better_node(nodes: &mut BTreeMap<u64, NodeLoad>, all: &[u64], at: usize) -> Option<u64> {
    let from = nodes.get(&all[at])?.clone();
    let others =
        || all.iter().enumerate().filter(|(n, _)| *n != at).filter_map(|(_, node)| nodes.get(node));
    let shared = |rack: &str| others().filter(|load| load.rack == rack).count();
    let fits = |(id, load): &(&u64, &NodeLoad)| {
        !all.contains(id)
            && load.replicas + 2 <= from.replicas
            && shared(&load.rack) <= shared(&from.rack)
            && stays_close(
                all.iter().copied().filter(|it| *it != all[at]),
                [all[at], **id],
                nodes.len(),
            )
    };
    let to = nodes
        .iter()
        .filter(fits)
        .min_by_key(|(id, load)| (load.replicas, **id))
        .map(|(id, _)| *id)?;
    for (node, up) in [(all[at], false), (to, true)] {
        if let Some(load) = nodes.get_mut(&node) {
            let step = |n: usize| if up { n + 1 } else { n - 1 };
            load.replicas = step(load.replicas);
            load.leaders = if at == 0 { step(load.leaders) } else { load.leaders };
        }
    }
    Some(to)
}

/// Returns the index of a replica that should become the preferred leader, if that evens out the
/// load. Updates the loads in `nodes`.
pub fn better_leader(nodes: &mut BTreeMap<u64, NodeLoad>, all: &[u64]) -> Option<usize> {
    let leads = |node: &u64| nodes.get(node).map(|load| load.leaders);
    let first = leads(all.first()?)?;
    let best = (1..all.len())
        .filter(|n| leads(&all[*n]).is_some_and(|n| n + 2 <= first))
        .min_by_key(|n| leads(&all[*n]))?;
    for (node, up) in [(all[0], false), (all[best], true)] {
        if let Some(load) = nodes.get_mut(&node) {
            load.leaders = if up { load.leaders + 1 } else { load.leaders - 1 };
        }
    }
    Some(best)
}
