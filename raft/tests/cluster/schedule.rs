//! Fault schedules. The whole schedule is generated from the seed in advance, so that steps can be
//! omitted.

use crate::cluster::settings::Settings;
use millpond_runtime::{CoreId, GroupId, NodeId, sim::ScheduleRng};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

pub(crate) const GROUPS: u64 = 2;

/// A fault or operator action.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    Crash(NodeId),
    Kill(NodeId),
    /// Power loss after this many polls, at an arbitrary await point.
    CrashAtPoll(NodeId, u64),
    KillAtPoll(NodeId, u64),
    /// Power-cycles the nodes one after another.
    PowerCycles(Vec<(NodeId, Duration)>),
    CutOneWay(NodeId, NodeId),
    CutBoth(NodeId, NodeId),
    /// Cuts a node's incoming links (`inbound`), outgoing links (`outbound`), or both.
    Isolate {
        node: NodeId,
        inbound: bool,
        outbound: bool,
    },
    Clog(NodeId, NodeId, Duration),
    SlowLink(NodeId, NodeId, u64),
    Reset(NodeId, NodeId),
    /// Clears all link and disk faults.
    Heal,
    Pause(NodeId, CoreId, Duration),
    SlowDisk(NodeId, u64),
    /// The next write or sync fails, and the process ends.
    DiskError {
        node: NodeId,
        sync: bool,
    },
    JumpClock(NodeId, i64),
    /// Pauses or resumes all clients.
    PauseClients(bool),
    Reassign(GroupId, BTreeSet<NodeId>),
    Transfer(GroupId, NodeId),
    /// Starts all stopped nodes.
    UpAll,
    ReplaceDisk(NodeId),
    Corrupt(NodeId, Corruption),
    Misdirect {
        node: NodeId,
        segments: bool,
        blocks: i64,
        run: Duration,
    },
    /// Replaces the disk with its image from `run` ago, or with an empty one.
    Rollback {
        node: NodeId,
        wiped: bool,
        run: Duration,
    },
}

/// Location of a disk corruption. Numbers are taken modulo the file count and file length.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Corruption {
    pub(crate) segments: bool,
    pub(crate) file: u64,
    pub(crate) at: u64,
    pub(crate) mask: u8,
    /// Whether the sector becomes unreadable instead of having a bit flipped.
    pub(crate) unreadable: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) wait: Duration,
    pub(crate) what: Fault,
}

/// One run.
#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    pub(crate) seed: u64,
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) settings: Settings,
    /// The nodes that groups begin with.
    pub(crate) first: BTreeMap<GroupId, BTreeSet<NodeId>>,
    /// The steps, each with its position in the original schedule.
    pub(crate) steps: Vec<(usize, Step)>,
}

impl Schedule {
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = ScheduleRng::new(seed ^ 0x7363_6865_6475_6c65);
        let nodes: Vec<NodeId> = (1..=3 + rng.below(3)).map(NodeId).collect();
        let settings = Settings::draw(&mut rng);
        let first =
            (1..=GROUPS).map(|group| (GroupId(group), pick_nodes(&nodes, &mut rng))).collect();
        let count = 10 + rng.below(30) as usize;
        let mut paused = false;
        let steps = (0..count).map(|number| {
            // Half of the faults occur before the cluster can detect the previous one and elect a
            // leader.
            let wait = Duration::from_millis(
                20 + if rng.one_in(2) { rng.below(400) } else { rng.below(1_500) },
            );
            (number, Step { wait, what: fault(&nodes, settings.log_dirs, &mut paused, &mut rng) })
        });
        let steps = steps.collect();
        Self { seed, nodes, settings, first, steps }
    }

    /// Returns the schedule with only the given steps.
    pub(crate) fn with(&self, kept: &[usize]) -> Self {
        let steps =
            self.steps.iter().filter(|(number, _)| kept.contains(number)).cloned().collect();
        Self { steps, ..self.clone() }
    }
}

/// Three of the nodes, or all.
fn pick_nodes(nodes: &[NodeId], rng: &mut ScheduleRng) -> BTreeSet<NodeId> {
    let count = if rng.one_in(4) { nodes.len() } else { 3 };
    let mut some = BTreeSet::new();
    while some.len() < count {
        some.insert(rng.any(nodes));
    }
    some
}

fn fault(nodes: &[NodeId], log_dirs: u16, paused: &mut bool, rng: &mut ScheduleRng) -> Fault {
    let (node, other) = (rng.any(nodes), rng.any(nodes));
    // The two nodes must differ.
    let other = if node == other { nodes[(node.0 as usize) % nodes.len()] } else { other };
    let group = GroupId(1 + rng.below(GROUPS));
    match rng.below(34) {
        0..=2 => Fault::Crash(node),
        3 => Fault::Kill(node),
        4 => Fault::CrashAtPoll(node, 1 + rng.below(3_000)),
        5 => Fault::KillAtPoll(node, 1 + rng.below(3_000)),
        6 | 7 => Fault::CutOneWay(node, other),
        8 => Fault::CutBoth(node, other),
        9 | 10 => [(true, true), (true, false), (false, true)]
            .map(|(inbound, outbound)| Fault::Isolate { node, inbound, outbound })
            [rng.below(3) as usize]
            .clone(),
        11 | 12 => Fault::Heal,
        13 => Fault::Pause(
            node,
            CoreId(rng.below(u64::from(log_dirs)) as u16),
            Duration::from_millis(rng.below(3_000)),
        ),
        14 => Fault::Reset(node, other),
        15 | 16 => Fault::Reassign(group, pick_nodes(nodes, rng)),
        // Timed to hit elections.
        17 => Fault::PowerCycles(
            (0..3 + rng.below(6))
                .map(|_| (rng.any(nodes), Duration::from_millis(rng.below(700))))
                .collect(),
        ),
        18 => Fault::ReplaceDisk(node),
        19..=21 => {
            *paused = !*paused;
            Fault::PauseClients(*paused)
        }
        22 => Fault::SlowLink(node, other, 2 << rng.below(7)),
        23 => Fault::Clog(node, other, Duration::from_millis(rng.below(5_000))),
        24 => Fault::SlowDisk(node, 2 << rng.below(6)),
        25 => Fault::DiskError { node, sync: rng.one_in(2) },
        26 => Fault::JumpClock(node, rng.below(14_400_001) as i64 - 7_200_000),
        27 => Fault::Transfer(group, node),
        28 => disk(node, rng),
        29 => Fault::Rollback {
            node,
            wiped: rng.one_in(4),
            run: Duration::from_millis(100 + rng.below(1_500)),
        },
        _ => Fault::UpAll,
    }
}

/// Generates a corruption or a misdirected write.
fn disk(node: NodeId, rng: &mut ScheduleRng) -> Fault {
    let segments = rng.one_in(2);
    if rng.one_in(4) {
        let blocks = [-4, -3, -2, -1, 1, 2, 3, 4][rng.below(8) as usize];
        return Fault::Misdirect {
            node,
            segments,
            blocks,
            run: Duration::from_millis(100 + rng.below(1_500)),
        };
    }
    let mask = 1 << rng.below(8);
    Fault::Corrupt(
        node,
        Corruption { segments, file: rng.bits(), at: rng.bits(), mask, unreadable: rng.one_in(4) },
    )
}
