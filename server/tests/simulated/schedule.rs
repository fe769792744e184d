//! Fault schedule, generated from the seed before the run.

use crate::nodes::CLIENTS;
use millpond_runtime::{CoreId, NodeId, sim::ScheduleRng};
use std::time::Duration;

/// A fault or a recovery action.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    Crash(NodeId),
    Kill(NodeId),
    /// Crashes after the given number of polls, at an arbitrary await point.
    CrashAtPoll(NodeId, u64),
    KillAtPoll(NodeId, u64),
    Cut(NodeId, NodeId),
    /// Cuts the node's inbound links, outbound links or both, to all other nodes and clients.
    Isolate {
        node: NodeId,
        inbound: bool,
        outbound: bool,
    },
    Clog(NodeId, NodeId, Duration),
    Slow(NodeId, NodeId, u64),
    Reset(NodeId, NodeId),
    Pause(NodeId, CoreId, Duration),
    SlowDisk(NodeId, u64),
    /// Leaves less than the reserve free.
    FillDisk(NodeId),
    JumpClock(NodeId, i64),
    /// Clears all link and disk faults.
    Heal,
    UpAll,
}

/// Configuration and faults of one run.
#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    pub(crate) seed: u64,
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) cores: u16,
    pub(crate) partitions: u32,
    pub(crate) leases: bool,
    pub(crate) steps: Vec<(Duration, Fault)>,
}

impl Schedule {
    pub(crate) fn generate(seed: u64) -> Self {
        let mut rng = ScheduleRng::new(seed ^ 0x6e6f_6465_735f_5f5f);
        let nodes: Vec<NodeId> = (1..=3 + 2 * (rng.below(4) / 3)).map(NodeId).collect();
        let cores = 1 + rng.below(2) as u16;
        let (partitions, leases) = (1 + rng.below(3) as u32, rng.below(3) == 0);
        let steps = (0..6 + rng.below(16)).map(|_| {
            let wait = Duration::from_millis(
                50 + if rng.below(2) == 0 { rng.below(500) } else { rng.below(4_000) },
            );
            (wait, fault(&nodes, cores, &mut rng))
        });
        let steps = steps.collect();
        Self { seed, nodes, cores, partitions, leases, steps }
    }
}

pub(crate) fn fault(nodes: &[NodeId], cores: u16, rng: &mut ScheduleRng) -> Fault {
    let count = nodes.len() as u64;
    let at = rng.below(count);
    let (node, other) =
        (nodes[at as usize], nodes[((at + 1 + rng.below(count - 1)) % count) as usize]);
    match rng.below(24) {
        0..=2 => Fault::Crash(node),
        3 | 4 => Fault::Kill(node),
        5 => Fault::CrashAtPoll(node, 1 + rng.below(4_000)),
        6 => Fault::KillAtPoll(node, 1 + rng.below(4_000)),
        7 => Fault::Cut(node, other),
        8 | 9 => {
            let (inbound, outbound) =
                [(true, true), (true, false), (false, true)][rng.below(3) as usize];
            Fault::Isolate { node, inbound, outbound }
        }
        // Client requests may be delayed beyond their timeout.
        10 => Fault::Clog(
            if rng.below(2) == 0 { CLIENTS } else { other },
            node,
            Duration::from_millis(rng.below(12_000)),
        ),
        11 => Fault::Slow(node, other, 2 << rng.below(6)),
        12 => Fault::Reset(node, other),
        13 | 14 => Fault::Pause(
            node,
            CoreId(rng.below(u64::from(cores)) as u16),
            Duration::from_millis(rng.below(3_000)),
        ),
        15 => Fault::SlowDisk(node, 2 << rng.below(5)),
        16 => {
            // Only one node's clock is wrong by days: the cluster follows the majority.
            let most_ms: u64 = if node == nodes[0] { 30 * 86_400_000 } else { 2 * 3_600_000 };
            Fault::JumpClock(node, rng.below(2 * most_ms + 1) as i64 - most_ms as i64)
        }
        17..=19 => Fault::Heal,
        _ => Fault::UpAll,
    }
}
