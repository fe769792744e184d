//! Runs the plan against a model, under random changes of the spec, failures and delays.
//!
//! The plan has no memory, so a crash of the operator is an action that is lost or that arrives
//! late. Each run checks the invariants at every action, and then that the cluster converges once
//! the failures end. `SEEDS=N` sets the number of runs.

mod world;

use super::{Action, Reason, Step, plan};
use crate::{
    spec::Spec,
    state::{MemberState, NodeId, Ordinal, Phase},
};
use std::collections::BTreeSet;
use world::{CRASHES, HANGS, World};

const ORDINALS: u64 = 6;
const STEPS_WITH_FAILURES: usize = 3_000;
const STEPS_TO_CONVERGE: usize = 20_000;

struct Run {
    random: u64,
    world: World,
    /// The action that is on its way, and the world in which it was planned.
    pending: Option<(Action, World)>,
    /// Whether the volumes of a majority may be lost. The cluster then need not converge.
    has_disasters: bool,
    loses_status: bool,
    /// The names of the actions so far.
    actions: BTreeSet<String>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let spec = Spec { image: "1".into(), nodes: 3, ..Spec::default() };
        Self {
            random: seed,
            world: World { spec, ..World::default() },
            pending: None,
            has_disasters: seed.is_multiple_of(3),
            loses_status: seed.is_multiple_of(2),
            actions: BTreeSet::new(),
        }
    }

    /// Returns a number below `end`, by SplitMix64.
    fn below(&mut self, end: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.random ^ self.random >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ z >> 31) % end
    }

    fn next_step(&self) -> Step {
        let (world, mut state) = (&self.world, self.world.observe());
        loop {
            let node = match plan(&state) {
                Step::CheckStop(node) => node,
                step => return step,
            };
            // Like the server, this does not know that a pod is about to stop.
            let is_needed =
                world.is_needed(node, |id| world.nodes[&id].state != MemberState::Drained);
            let result = if is_needed { Err("needed".into()) } else { Ok(()) };
            state.cluster.as_mut().expect("it responded").stop_checks.insert(node, result);
        }
    }

    /// Lets one component take a step.
    fn progress(&mut self, rebalances: bool) {
        let (at, partition) = (self.below(ORDINALS) as Ordinal, self.below(3) as usize);
        match self.below(7) {
            0 | 1 => self.world.run_controllers(at),
            2 | 3 => self.world.run_pod(at),
            4 | 5 => self.world.run_node(at, partition, rebalances),
            _ => match self.pending.take() {
                Some((action, seen)) => self.world.perform(&action, &seen),
                None => {
                    let Step::Act(action) = self.next_step() else { return };
                    check_action(&self.world, &action);
                    self.actions.insert(action.name());
                    self.pending = Some((action, self.world.clone()));
                }
            },
        }
        assert!(self.world.served.len() <= 1, "a second cluster serves");
    }

    /// Changes the spec or the topics, or injects a failure.
    fn disturb(&mut self) {
        let (at, choice, kind) = (self.below(ORDINALS) as Ordinal, self.below(6), self.below(16));
        let world = &mut self.world;
        let is_in = |id: &NodeId| world.nodes[id].state == MemberState::In && world.is_up(*id);
        let eligible = Vec::from_iter(world.nodes.keys().copied().filter(is_in));
        let is_whole = eligible.len() == world.nodes.len() && eligible.len() >= 3;
        match kind {
            0..=2 => world.spec.nodes = [3, 3, 4, 5, 6, 1][choice as usize],
            3 | 4 => {
                world.spec.image = ["1", "2", "3", "4", CRASHES, HANGS][choice as usize].into()
            }
            5 | 6 if is_whole && self.pending.is_none() => {
                world.partitions.truncate(choice as usize % 3);
                world
                    .partitions
                    .push(eligible.into_iter().rev().take(3 + at as usize / 3).collect());
            }
            7 | 8 => world.crash(at),
            9 => drop(world.pods.entry(at).and_modify(|pod| pod.phase = Phase::Terminating)),
            10 => self.pending = None,
            11 if is_whole
                && world.nodes.values().all(|it| it.is_current)
                && self.pending.is_none() =>
            {
                wipe(world, at);
            }
            // A pod registers, and crashes before it has written its identity.
            12 if world.pods.get(&at).is_some_and(|it| it.phase == Phase::Starting)
                && world.volumes[&at].identity.is_none() =>
            {
                world.join(at, None);
                world.crash(at);
            }
            13 if self.loses_status => world.was_founded = false,
            14 if choice == 0 && (self.has_disasters || !world.served.is_empty()) => {
                world.set = None
            }
            15 if self.has_disasters => self.lose_all_volumes(choice),
            _ => {}
        }
    }

    fn lose_all_volumes(&mut self, choice: u64) {
        let world = &mut self.world;
        (0..ORDINALS).for_each(|at| wipe(world, at as Ordinal));
        // Without its status, StatefulSet and claims, a resource cannot be told from a new one.
        if choice < 3 && !self.loses_status {
            world.pods.clear();
            world.volumes.clear();
            world.set.take_if(|_| choice == 0);
        }
    }
}

fn wipe(world: &mut World, at: Ordinal) {
    world.crash(at);
    world.volumes.entry(at).and_modify(|it| (it.identity, it.may_serve) = (None, false));
}

/// Checks an action against the true state of the world in which it was planned.
fn check_action(world: &World, action: &Action) {
    let replicas = world.set.as_ref().map_or(0, |set| set.replicas);
    let stopped = match *action {
        Action::DeletePod(at) => at..at + 1,
        Action::Scale { replicas: fewer } => fewer..replicas.max(fewer),
        _ => 0..0,
    };
    let stays = |id| {
        let pod = world.pods.iter().find(|(_, pod)| pod.node == Some(id));
        pod.is_some_and(|(at, pod)| *at < replicas && pod.phase != Phase::Terminating)
    };
    for node in world.pods.range(stopped).filter_map(|(_, pod)| pod.node) {
        assert!(!world.is_needed(node, stays), "{action:?} stops a node that a majority needs");
    }
    match *action {
        Action::DeletePod(at) if world.pods[&at].phase == Phase::Ready => {
            let is_bad = |image: &str| image == CRASHES || image == HANGS;
            let mut pods = world.pods.range(..replicas);
            assert!(!pods.any(|(_, pod)| is_bad(&pod.image)), "the upgrade passes a failure");
        }
        Action::Decommission(node) => {
            let others = world.nodes.iter().filter(|(id, _)| **id != node).map(|(_, it)| it);
            let others = others.filter(|it| it.state != MemberState::Leaving);
            let remaining = BTreeSet::from_iter(others.map(|it| it.ordinal)).len();
            assert!(remaining >= world.replication_max(), "too few nodes remain");
        }
        Action::DeleteClaim(at) => {
            let node = world.volumes[&at].identity.map(|(_, node)| node);
            assert!(
                node.is_none_or(|it| !world.nodes.contains_key(&it)),
                "a member loses its claim"
            );
        }
        _ => {}
    }
}

fn converge(run: &mut Run) {
    (run.world.spec.image, run.world.spec.nodes) = ("final".into(), run.world.spec.nodes.max(3));
    let has_ended = (0..STEPS_TO_CONVERGE).any(|step| {
        run.progress(false);
        // If no pod is ready, the operator cannot tell one that hangs from one that is needed.
        if run.world.was_founded && run.world.pods.values().all(|it| it.phase != Phase::Ready) {
            let hanging = run.world.pods.values_mut().filter(|pod| pod.image == HANGS);
            hanging.for_each(|pod| pod.phase = Phase::Terminating);
        }
        step % 20 == 0
            && run.pending.is_none()
            && matches!(run.next_step(), Step::Done | Step::Wait(Reason::BelowReplicationFactor, _))
    });
    assert!(has_ended, "stuck at {:?}", run.next_step());
    let world = &run.world;
    let count = world.replication_max().max(world.spec.nodes as usize);
    assert_eq!([world.nodes.len(), world.pods.len(), world.volumes.len()], [count; 3]);
    assert!(world.nodes.values().all(|node| node.state == MemberState::In));
    assert!(world.pods.values().all(|pod| pod.image == "final" && pod.phase == Phase::Ready));
}

#[test]
fn invariants_hold_under_failures_and_the_cluster_converges() {
    let seeds = std::env::var("SEEDS").map_or(2_000, |it| it.parse().expect("a number"));
    let mut actions = BTreeSet::new();
    for seed in 0..seeds {
        let mut run = Run::new(seed);
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let calm = [10, 40, 150][run.below(3) as usize];
            for _ in 0..STEPS_WITH_FAILURES {
                if run.below(calm) == 0 { run.disturb() } else { run.progress(true) }
            }
            if !run.has_disasters {
                converge(&mut run);
            }
        }));
        assert!(result.is_ok(), "seed {seed} ends in {:?}", run.world);
        actions.append(&mut run.actions);
    }
    for action in ["Drain", "Return", "DeletePod", "Remove", "KeepClaim", "DeleteClaim"] {
        assert!(actions.contains(action), "no run has reached {action}");
    }
}
