//! Decides how many nodes are wanted now.
//!
//! The cluster grows at once to what the forecast, a sudden peak or the disks need. It shrinks by
//! one node at a time, to what was needed within the last hour, and only while it is healthy.

use crate::{DISK_TARGET, forecast::Forecast};
use std::fmt;

/// The fewest nodes that outlast the loss of one.
const REPLICATED_MIN: u32 = 3;
/// How far above its target the load of the last seconds may be, and the use of the cores that it
/// may never exceed.
const PEAK_RATIO: f64 = 1.2;
const PEAK_USE_MAX: f64 = 0.95;

/// What an operator has chosen.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Policy {
    /// The part of their time that the cores should be busy while one node is down; above 0.
    pub target: f64,
    /// The fewest nodes.
    pub nodes_min: u32,
    /// The most nodes.
    pub nodes_max: u32,
    /// How long a node stays after it was last needed, in milliseconds.
    pub hold_ms: i64,
}

/// Whether a node may leave.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    /// All nodes respond, and no replica moves.
    #[default]
    Settled,
    /// A node that is no longer wanted may go, but no further one.
    Moving,
    /// A node does not respond.
    Degraded,
}

/// The state of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Inputs {
    /// Milliseconds since 1970.
    pub time_ms: i64,
    /// The nodes that are not leaving.
    pub nodes: u32,
    /// The mean of their cores.
    pub cores_per_node: f64,
    /// The highest replication factor.
    pub replication: u32,
    /// The load of the last seconds.
    pub load_now: f64,
    /// The load of the last five minutes.
    pub load: f64,
    /// The load for the time at which a new node would serve.
    pub forecast: Option<Forecast>,
    /// The part of all disks that is used.
    pub disk_use: f64,
    /// Whether a node may leave.
    pub health: Health,
}

/// What has determined the nodes that are wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "`Display` explains them")]
pub enum Reason {
    Load,
    Forecast,
    Peak,
    Disk,
    Minimum,
    Maximum,
    Hold,
    Unhealthy,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Load => "the present load",
            Self::Forecast => "the forecast",
            Self::Peak => "a sudden peak",
            Self::Disk => "the use of the disks",
            Self::Minimum => "the minimum, or the replication factor",
            Self::Maximum => "the maximum; more are needed",
            Self::Hold => "nodes leave one by one, an hour after they were last needed",
            Self::Unhealthy => "no node leaves while one is silent, or replicas move",
        })
    }
}

/// The result of one look at the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The nodes that the cluster should have now.
    pub wanted: u32,
    /// The nodes that its load and its disks need, whatever the limits.
    pub needed: u32,
    /// Why so many are wanted.
    pub reason: Reason,
}

/// Remembers what was needed. A new one keeps the nodes that it finds for the time of the hold.
#[derive(Debug, Default)]
pub struct Scaler {
    /// Numbers of nodes, each with the time until which they stay. None covers another.
    kept: Vec<(u32, i64)>,
    /// The nodes and the wanted nodes at the last decision.
    last: Option<(u32, u32)>,
}

/// Returns the nodes for a load, with a spare one unless a single node is enough and stays alone.
#[must_use]
pub fn nodes_for(load: f64, load_per_node: f64, nodes: u32) -> u32 {
    match (load / load_per_node).ceil() as u32 {
        ..=1 if nodes <= 1 => 1,
        busy => busy.saturating_add(1).max(REPLICATED_MIN),
    }
}

impl Scaler {
    /// Returns the nodes that are wanted.
    pub fn decide(&mut self, policy: &Policy, inputs: &Inputs) -> Decision {
        let Inputs { time_ms, nodes, .. } = *inputs;
        let (planned, why) = need(policy, inputs);
        let peak = peak_need(policy, inputs);
        let (needed, reason) = if peak > planned { (peak, Reason::Peak) } else { (planned, why) };
        let (nodes_before, wanted_before) = self.last.unwrap_or((0, nodes));
        // The scaler does not know for what others have added nodes.
        if nodes > nodes_before.max(wanted_before) || self.last.is_none() {
            self.keep(nodes, time_ms + policy.hold_ms);
        }
        self.keep(planned, time_ms + policy.hold_ms);
        // A peak that lasts is part of the load and the forecast by then.
        self.keep(peak, time_ms + policy.hold_ms / 2);
        // The clock may have been set back.
        self.kept.iter_mut().for_each(|it| it.1 = it.1.min(time_ms + policy.hold_ms));
        self.kept.retain(|(_, until_ms)| *until_ms > time_ms);
        let fewest = match inputs.health {
            Health::Settled => (nodes.saturating_sub(1), Reason::Hold),
            Health::Moving => (nodes.min(wanted_before), Reason::Unhealthy),
            Health::Degraded => (nodes, Reason::Unhealthy),
        };
        let minimum = policy.nodes_min.max(inputs.replication);
        let minimum = if minimum > 1 { minimum.max(REPLICATED_MIN) } else { minimum };
        let demand = match needed > policy.nodes_max {
            true => (policy.nodes_max, Reason::Maximum),
            false => (needed, reason),
        };
        let kept = self.kept.iter().map(|(nodes, _)| *nodes).max().unwrap_or(0);
        let held = (kept.min(policy.nodes_max), Reason::Hold);
        // The last of the highest counts.
        let bounds = [fewest, held, demand, (minimum, Reason::Minimum)];
        let (wanted, reason) = bounds.into_iter().max_by_key(|it| it.0).unwrap_or(demand);
        self.last = Some((nodes, wanted));
        Decision { wanted, needed, reason }
    }

    fn keep(&mut self, nodes: u32, until_ms: i64) {
        if !self.kept.iter().any(|it| it.0 >= nodes && it.1 >= until_ms) {
            self.kept.retain(|it| it.0 > nodes || it.1 > until_ms);
            self.kept.push((nodes, until_ms));
        }
    }
}

/// Returns the nodes for the forecast or the load, and for the disks.
fn need(policy: &Policy, inputs: &Inputs) -> (u32, Reason) {
    let for_load = |load| nodes_for(load, policy.target * inputs.cores_per_node, inputs.nodes);
    let planned = match inputs.forecast.filter(|it| it.is_trusted) {
        Some(forecast) => (for_load(forecast.with_headroom), Reason::Forecast),
        None => (for_load(inputs.load), Reason::Load),
    };
    let for_disks = match (inputs.disk_use * f64::from(inputs.nodes) / DISK_TARGET).ceil() as u32 {
        // The first nodes that join a single one get further replicas, and relieve no disk.
        2.. if inputs.nodes < REPLICATED_MIN => REPLICATED_MIN + 1,
        for_disks => for_disks,
    };
    if for_disks > planned.0 { (for_disks, Reason::Disk) } else { planned }
}

/// Returns the nodes that keep the cores from saturating under the load of the last seconds.
fn peak_need(policy: &Policy, inputs: &Inputs) -> u32 {
    let use_max = (policy.target * PEAK_RATIO).min(PEAK_USE_MAX);
    nodes_for(inputs.load_now, use_max * inputs.cores_per_node, inputs.nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: Policy = Policy { target: 0.5, nodes_min: 1, nodes_max: 20, hold_ms: 60 };

    fn calm(time_ms: i64, nodes: u32) -> Inputs {
        Inputs { time_ms, nodes, cores_per_node: 2.0, replication: 3, ..Inputs::default() }
    }

    fn first(inputs: Inputs) -> (u32, Reason) {
        let decision = Scaler::default().decide(&POLICY, &inputs);
        (decision.wanted, decision.reason)
    }

    #[test]
    fn highest_need_decides() {
        let forecast = |is_trusted| Some(Forecast { load: 7.0, with_headroom: 8.0, is_trusted });
        let busy = Inputs { load: 4.0, ..calm(0, 4) };
        assert_eq!(first(busy), (5, Reason::Load));
        assert_eq!(first(Inputs { forecast: forecast(true), ..busy }), (9, Reason::Forecast));
        assert_eq!(first(Inputs { forecast: forecast(false), ..busy }), (5, Reason::Load));
        assert_eq!(first(Inputs { load_now: 6.5, ..busy }), (7, Reason::Peak));
        assert_eq!(first(Inputs { load_now: 2.0, ..calm(0, 4) }), (4, Reason::Hold));
        assert_eq!(first(Inputs { disk_use: 0.9, ..busy }), (6, Reason::Disk));
        assert_eq!(first(Inputs { load: 99.0, ..busy }), (20, Reason::Maximum));
        assert_eq!(first(Inputs { replication: 1, ..calm(0, 1) }), (1, Reason::Minimum));
        assert_eq!(first(Inputs { replication: 1, load: 1.1, ..calm(0, 1) }), (3, Reason::Load));
    }

    #[test]
    fn cluster_shrinks_after_the_hold_one_by_one_and_only_while_healthy() {
        let mut scaler = Scaler::default();
        let mut wanted = |time_ms, nodes, health| {
            scaler
                .decide(&POLICY, &Inputs { health, replication: 4, ..calm(time_ms, nodes) })
                .wanted
        };
        assert_eq!([wanted(0, 6, Health::Settled), wanted(59, 6, Health::Settled)], [6, 6]);
        assert_eq!([wanted(60, 6, Health::Degraded), wanted(61, 6, Health::Moving)], [6, 6]);
        assert_eq!([wanted(62, 6, Health::Settled), wanted(63, 6, Health::Moving)], [5, 5]);
        assert_eq!([wanted(64, 5, Health::Moving), wanted(65, 5, Health::Settled)], [5, 4]);
        assert_eq!(wanted(66, 4, Health::Settled), 4, "a topic has four replicas");
        assert_eq!(wanted(67, 7, Health::Settled), 7, "nodes that join stay for the hold");
        let set_back = [wanted(-900, 7, Health::Settled), wanted(-840, 7, Health::Settled)];
        assert_eq!(set_back, [7, 6]);
    }
}
