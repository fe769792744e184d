//! The faults of a run, generated from its seed.

use crate::schedule::{Fault, Schedule, fault};
use millpond_bson::{Document, doc};
use millpond_runtime::{
    NodeId,
    sim::{DiskFault, ScheduleRng},
};
use std::time::Duration;

/// How long logs keep replaced versions, and with them the sessions for a rebuilt store.
pub(super) const HISTORY: Duration = Duration::from_secs(8);
/// The longest delay of a request. It keeps every retry within the history.
const DELAY_MAX: Duration = Duration::from_millis(1_500);
const HOUR_MS: i64 = 3_600_000;

/// A fault or an action.
#[derive(Clone, Debug)]
pub(super) enum Step {
    Fault(Fault),
    /// Moves the leadership to another replica.
    Transfer,
    /// Cuts the leader off from the other nodes, and pauses it. Its clients still reach it.
    IsolateLeader(Duration),
    /// Fails the next operation on a file whose path has this piece.
    FailDisk(NodeId, &'static str, DiskFault),
    /// Flips a bit in some files of a node's store.
    DamageStore(NodeId),
    /// Flips a bit in a segment of the collection.
    DamageLog(NodeId),
    /// Starts to create the index with this specification.
    CreateIndex(Document),
    /// Starts to drop the index of this name.
    DropIndex(&'static str),
}

/// Configuration and steps of one run.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) schedule: Schedule,
    /// Whether the collection is in use before the other nodes join.
    pub(super) begins_unreplicated: bool,
    pub(super) steps: Vec<(Duration, Step)>,
}

impl Plan {
    pub(super) fn generate(seed: u64) -> Self {
        let mut rng = ScheduleRng::new(seed ^ 0x646f_6375_6d65_6e74);
        let schedule = Schedule {
            seed,
            nodes: (1..=3).map(NodeId).collect(),
            cores: 1 + u16::from(rng.one_in(5)),
            partitions: 0,
            leases: rng.one_in(3),
            steps: Vec::new(),
        };
        // The clock and the log of a single node may be wrong.
        let victim = rng.any(&schedule.nodes);
        let mut steps = Vec::new();
        for _ in 0..12 + rng.below(8) {
            let wait = Duration::from_millis(20 + rng.below(1_200));
            steps.push((wait, step(&schedule, victim, &mut rng)));
        }
        if seed % 3 == 2 {
            // An outage that outlasts the history, after which the node needs a snapshot.
            let outage = [Fault::Heal, Fault::UpAll, Fault::Crash(victim)];
            let outage = outage.map(|fault| (Duration::ZERO, Step::Fault(fault)));
            // The other nodes restart at its end, or they would still have the records in memory.
            let crashes = schedule.nodes.iter().map(|node| Fault::Crash(*node));
            let waits = [HISTORY * 3 / 2].into_iter().chain(std::iter::repeat(Duration::ZERO));
            let end = waits.zip(crashes.chain([Fault::UpAll]).map(Step::Fault));
            steps.splice(3..3, outage.into_iter().chain(end));
        }
        // The clients use the first index, which therefore stays.
        let index_steps = [
            Step::CreateIndex(doc! { "name": "n", "key": { "n": -1 } }),
            Step::CreateIndex(doc! { "name": "text", "key": { "text": 1 }, "sparse": true }),
            Step::CreateIndex(doc! { "name": "by", "key": { "by": 1, "_id": 1 }, "unique": true }),
            Step::DropIndex(rng.any(&["text", "by"])),
        ];
        for step in index_steps.into_iter().filter(|_| seed % 5 != 4) {
            let place = rng.below(steps.len() as u64) as usize;
            steps.insert(place, (Duration::ZERO, step));
        }
        Self { schedule, begins_unreplicated: seed.is_multiple_of(4), steps }
    }
}

fn step(schedule: &Schedule, victim: NodeId, rng: &mut ScheduleRng) -> Step {
    let node = rng.any(&schedule.nodes);
    match rng.below(32) {
        0..=3 => Step::Transfer,
        4 | 5 => Step::IsolateLeader(rng.any(&[Duration::ZERO, DELAY_MAX, DELAY_MAX])),
        6 | 7 => {
            let faults = [DiskFault::WriteError, DiskFault::SyncError, DiskFault::NoSpace];
            Step::FailDisk(node, rng.any(&["store", "journal"]), rng.any(&faults))
        }
        8 | 9 => {
            let faults = [DiskFault::ReadError, DiskFault::Stall(DELAY_MAX)];
            Step::FailDisk(node, "store", rng.any(&faults))
        }
        10 => Step::DamageStore(node),
        11 if rng.one_in(2) => Step::DamageLog(victim),
        11 | 12 => Step::Fault(Fault::JumpClock(victim, rng.any(&[-HOUR_MS, HOUR_MS]))),
        13..=15 => Step::Fault(Fault::Heal),
        16..=18 => Step::Fault(Fault::UpAll),
        _ => Step::Fault(match fault(&schedule.nodes, schedule.cores, rng) {
            Fault::JumpClock(node, ms) => Fault::JumpClock(node, ms % 500),
            Fault::Clog(from, to, delay) => Fault::Clog(from, to, delay.min(DELAY_MAX)),
            Fault::Pause(node, core, delay) => Fault::Pause(node, core, delay.min(DELAY_MAX)),
            other => other,
        }),
    }
}
