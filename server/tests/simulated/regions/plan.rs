//! The regions and the faults of a run, generated from its seed in advance.

use crate::schedule::{Fault, fault};
use millpond_metadata::catalog::regions::Mode;
use millpond_runtime::{NodeId, sim::ScheduleRng};
use std::time::Duration;

/// What a replicated topic holds, and how clients change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// Records whose keys are the ids of their writes.
    Records,
    /// Documents with a `list`, to which each write appends its id.
    Lists,
    /// Documents with a set of ids, `list`, and a counter of their `sum`: the policy `fields`.
    Sums,
}

/// A replicated topic or collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Subject {
    pub(super) name: &'static str,
    pub(super) mode: Mode,
    pub(super) content: Content,
}

pub(super) const SUBJECTS: [Subject; 7] = [
    Subject { name: "home", mode: Mode::Home, content: Content::Records },
    Subject { name: "active", mode: Mode::Active, content: Content::Records },
    Subject { name: "quorum", mode: Mode::Quorum, content: Content::Records },
    Subject { name: "app.home", mode: Mode::Home, content: Content::Lists },
    Subject { name: "app.active", mode: Mode::Active, content: Content::Lists },
    Subject { name: "app.quorum", mode: Mode::Quorum, content: Content::Lists },
    Subject { name: "app.fields", mode: Mode::Active, content: Content::Sums },
];

/// A fault, its end, or a command of the operator.
#[derive(Clone, Debug)]
pub(super) enum Step {
    /// Cuts the links between a region and all others.
    Isolate(u8),
    /// Cuts the links from one region to another.
    Cut(u8, u8),
    /// Holds back all that one region sends to another.
    Delay(u8, u8, Duration),
    /// Cuts the power of all nodes of a region.
    Crash(u8),
    /// Kills their processes.
    Kill(u8),
    /// Stops them for a time.
    Pause(u8, Duration),
    /// Moves the clocks of a region by so many milliseconds.
    JumpClocks(u8, i64),
    /// A fault of single nodes.
    Node(Fault),
    /// Waits until any region knows of a move of a home, if that is soon.
    AwaitMove,
    /// Heals all links and starts all nodes.
    Return,
    /// Moves one home, or all.
    Switchover { at: u8, topic: Option<&'static str>, to: u8 },
    /// Adds the last region.
    Add { at: u8 },
}

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    /// The number of regions in the end, and at the start.
    pub(super) regions: u8,
    pub(super) founders: u8,
    /// The nodes of each region, and the cores of each node.
    pub(super) nodes: u64,
    pub(super) cores: u16,
    /// The round trip between neighbouring regions.
    pub(super) delay: Duration,
    /// The partitions of a topic, and the shards of a collection.
    pub(super) partitions: u32,
    /// The region that has the topics first.
    pub(super) origin: u8,
    /// Whether its clients write before and while the replication begins.
    pub(super) has_history: bool,
    /// Whether the active collection resolves conflicts by a rule: the earlier write wins.
    pub(super) has_rule: bool,
    /// Whether the stores flush and the logs of collections are compacted within the run.
    pub(super) is_compacted: bool,
    /// Whether region 0 takes larger documents than the others.
    pub(super) is_uneven: bool,
    /// Whether a journal is soon too large to keep for a lost region.
    pub(super) has_small_journal: bool,
    /// Whether cores, links and clocks also have random faults of their own.
    pub(super) is_noisy: bool,
    /// The longest pause of a client.
    pub(super) pause: Duration,
    /// The topic whose clients pause much less, so that faults meet their writes.
    pub(super) busy: Option<&'static str>,
    /// Each step follows a wait.
    pub(super) steps: Vec<(Duration, Step)>,
}

impl Plan {
    /// Returns three regions of one node, without faults.
    pub(super) fn calm(seed: u64) -> Self {
        Self {
            seed,
            regions: 3,
            founders: 3,
            nodes: 1,
            cores: 1,
            delay: Duration::from_millis(40),
            partitions: 1,
            origin: 0,
            has_history: false,
            has_rule: false,
            is_compacted: false,
            is_uneven: false,
            has_small_journal: false,
            is_noisy: false,
            pause: Duration::from_millis(1_400),
            busy: None,
            steps: Vec::new(),
        }
    }

    pub(super) fn generate(seed: u64) -> Self {
        let mut rng = ScheduleRng::new(seed ^ 0x7265_6769_6f6e);
        let (founders, regions, nodes) = match seed % 16 {
            5 | 13 => (3, 3, 3),
            6 | 14 => (3, 4, 1),
            7 => (5, 5, 1),
            _ => (3, 3, 1),
        };
        let mut plan = Self {
            regions,
            founders,
            nodes,
            cores: 1 + u16::from(nodes == 1 && rng.one_in(6)),
            delay: Duration::from_millis(rng.any(&[40, 40, 40, 40, 0, 5, 100])),
            partitions: 1 + u32::from(rng.one_in(3)),
            origin: rng.below(founders.into()) as u8,
            has_history: rng.one_in(3),
            has_rule: rng.one_in(4),
            is_compacted: seed % 5 == 2,
            is_noisy: rng.one_in(3),
            busy: rng.one_in(2).then(|| rng.any(&SUBJECTS).name),
            ..Self::calm(seed)
        };
        let has_only_moves = rng.one_in(7);
        for _ in 0..4 + rng.below(5) {
            let step = if has_only_moves { plan.switchover(&mut rng) } else { plan.step(&mut rng) };
            plan.push(step, &mut rng);
        }
        if regions > founders {
            let (place, at) = (rng.below(plan.steps.len() as u64), rng.below(founders.into()));
            plan.steps.insert(place as usize, (Duration::ZERO, Step::Add { at: at as u8 }));
        }
        plan.steps.push((Duration::from_millis(rng.below(4_000)), Step::Return));
        plan
    }

    /// Appends a step, at a time that depends on the one before.
    fn push(&mut self, step: Step, rng: &mut ScheduleRng) {
        let last = self.steps.last().map(|(_, step)| step);
        let follows_outage =
            matches!(last, Some(Step::Isolate(_) | Step::Crash(_) | Step::Kill(_)));
        let causes_move = follows_outage || matches!(last, Some(Step::Switchover { .. }));
        let ms = Duration::from_millis;
        if causes_move && rng.one_in(3) {
            self.steps.push((Duration::ZERO, Step::AwaitMove));
            if follows_outage && !rng.one_in(3) {
                self.steps.push((ms(rng.below(300)), Step::Return));
            }
            self.steps.push((ms(rng.below(400)), step));
        } else if follows_outage && !rng.one_in(4) {
            // A region is lost after 2.5 s, and its homes have moved a second later.
            self.steps.push((ms(2_300 + rng.below(2_000)), Step::Return));
            self.steps.push((ms(rng.below(1_500)), step));
        } else {
            self.steps.push((ms(rng.below(2_000)), step));
        }
    }

    fn step(&self, rng: &mut ScheduleRng) -> Step {
        let count = u64::from(self.regions);
        // The origin is the first home, and the lowest region that is live the next.
        let any = rng.below(count) as u8;
        let region = rng.any(&[self.origin, 0, any, any]);
        let other = ((u64::from(region) + 1 + rng.below(count - 1)) % count) as u8;
        match rng.below(16 + 2 * self.nodes) {
            0..=3 => Step::Isolate(region),
            4 | 5 => Step::Cut(region, other),
            6 => Step::Delay(region, other, Duration::from_millis(rng.below(5_000))),
            7 | 8 => Step::Crash(region),
            9 => Step::Kill(region),
            10 => {
                let most_ms = rng.any(&[300, 5_000, 3_600_000]);
                Step::JumpClocks(region, rng.below(2 * most_ms) as i64 - most_ms as i64)
            }
            11..=13 => self.switchover(rng),
            14 | 15 => Step::Return,
            _ => {
                let mut nodes = self.nodes_of(region);
                nodes.push(self.nodes_of(other)[0]);
                Step::Node(match fault(&nodes, self.cores, rng) {
                    Fault::JumpClock(node, ms) => Fault::JumpClock(node, ms % 5_000),
                    other => other,
                })
            }
        }
    }

    fn switchover(&self, rng: &mut ScheduleRng) -> Step {
        let [at, to] = [(); 2].map(|()| rng.below(self.regions.into()) as u8);
        Step::Switchover { at, topic: rng.one_in(3).then(|| rng.any(&SUBJECTS).name), to }
    }

    pub(super) fn nodes_of(&self, region: u8) -> Vec<NodeId> {
        (1..=self.nodes).map(|number| NodeId(10 * u64::from(region) + number)).collect()
    }
}
