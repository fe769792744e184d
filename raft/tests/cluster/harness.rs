//! A cluster in the simulator, and what a step of a schedule does to it.

use crate::cluster::{
    history::History,
    node::{Endpoint, PORT, run_core},
    schedule::{Fault, Schedule},
};
use millpond_runtime::{
    CoreId, GroupId, NodeId,
    sim::{DiskFault, FaultPlan, Sim, SimConfig},
};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
    time::Duration,
};

/// Error texts of a failing disk.
const FAILED: [&str; 2] = ["os error 5", "os error 30"];

pub(crate) struct Cluster {
    pub(crate) sim: Sim,
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) history: Rc<History>,
    /// The node whose disk is corrupt.
    pub(crate) damaged: Cell<Option<NodeId>>,
    /// The node that must stay down for now.
    pub(crate) held: Cell<Option<NodeId>>,
    /// Nodes with an injected disk error.
    failing: RefCell<BTreeSet<NodeId>>,
}

impl Cluster {
    pub(crate) fn new(schedule: &Schedule) -> Self {
        let sim = Sim::new(SimConfig { seed: schedule.seed, faults: FaultPlan::survivable() });
        let this = Self {
            sim,
            nodes: schedule.nodes.clone(),
            history: Rc::new(History::new(schedule)),
            damaged: Cell::default(),
            held: Cell::default(),
            failing: RefCell::default(),
        };
        this.nodes.iter().for_each(|node| this.boot(*node));
        this
    }

    pub(crate) fn run_for(&self, d: Duration) {
        self.sim.run_for(d).unwrap();
    }

    fn boot(&self, me: NodeId) {
        for log_dir in 0..self.history.settings.log_dirs {
            let at = |node: NodeId| self.sim.node(node).addr(PORT + log_dir);
            let peers = self
                .nodes
                .iter()
                .filter(|node| **node != me)
                .map(|node| (*node, at(*node)))
                .collect();
            let place = Endpoint { node: me, log_dir, peers, at: at(me) };
            let history = Rc::clone(&self.history);
            self.sim.node(me).start(CoreId(log_dir), |rt| run_core(rt, place, history));
        }
    }

    /// Unregisters a stopped node and collects its counters.
    pub(crate) fn down(&self, node: NodeId) {
        for log_dir in 0..self.history.settings.log_dirs {
            if let Some((_, driver)) = self.history.log_dirs.borrow_mut().remove(&(node, log_dir)) {
                self.history.counters.borrow_mut().add(&driver.counters());
            }
        }
    }

    pub(crate) fn crash(&self, node: NodeId) {
        self.sim.crash(node);
        self.down(node);
    }

    /// Starts a stopped node, unless its disk prevents that.
    pub(crate) fn up(&self, node: NodeId) {
        if self.sim.node(node).is_up() || self.held.get() == Some(node) {
            return;
        }
        if let Some(why) = self.sim.halted(node) {
            let refused = self.history.refused.borrow_mut().remove(&node);
            if self.damaged.get() == Some(node) {
                self.history.mark(if refused.is_some() {
                    "starts refused because of a corrupt log"
                } else {
                    "nodes halted by a corrupt log"
                });
                if refused.is_some() {
                    self.down(node);
                    self.held.set(Some(node));
                    return;
                }
            } else if self.failing.borrow().contains(&node)
                && FAILED.iter().any(|error| why.contains(error))
            {
                self.history.mark("nodes halted by a disk error");
            } else {
                panic!("node {node} halted: {why}");
            }
        }
        self.down(node);
        self.sim.restart(node);
        self.boot(node);
    }

    pub(crate) fn up_all(&self) {
        self.nodes.iter().for_each(|node| self.up(*node));
    }

    /// Cancels a crash or kill scheduled for one of the node's polls.
    pub(crate) fn disarm(&self, node: NodeId) {
        self.sim.crash_at_poll(node, u64::MAX);
        self.sim.kill_at_poll(node, u64::MAX);
    }

    /// Clears all link and disk faults. Corrupt data stays corrupt.
    pub(crate) fn clear_faults(&self) {
        self.sim.heal_all();
        self.nodes.iter().for_each(|node| self.sim.node(*node).disk().clear_faults());
    }

    fn cut(&self, pairs: impl Iterator<Item = (NodeId, NodeId)>) {
        pairs.for_each(|(from, to)| self.sim.cut(from, to));
    }

    /// Injects a fault.
    pub(crate) fn perform(&self, fault: &Fault) {
        let (sim, mark) = (&self.sim, |mark| self.history.mark(mark));
        let machine = |node: &NodeId| sim.node(*node);
        match fault {
            Fault::Kill(node) if !machine(node).is_up() => {}
            Fault::Crash(node) => {
                mark("power cuts");
                self.crash(*node);
            }
            Fault::Kill(node) => {
                mark("kills");
                sim.kill(*node);
                self.down(*node);
            }
            Fault::CrashAtPoll(node, polls) => {
                sim.crash_at_poll(*node, machine(node).polls() + polls)
            }
            Fault::KillAtPoll(node, polls) => {
                sim.kill_at_poll(*node, machine(node).polls() + polls)
            }
            Fault::PowerCycles(all) => {
                mark("power cuts one after the other");
                for (node, wait) in all {
                    self.crash(*node);
                    self.up(*node);
                    self.run_for(*wait);
                }
            }
            Fault::Heal => self.clear_faults(),
            Fault::Pause(node, core, d) => machine(node).pause(*core, *d),
            Fault::SlowDisk(node, times) => machine(node).disk().slow_down(*times),
            Fault::DiskError { node, sync } => {
                self.failing.borrow_mut().insert(*node);
                machine(node).disk().inject(
                    "/data",
                    if *sync { DiskFault::SyncError } else { DiskFault::WriteError },
                );
            }
            Fault::JumpClock(node, ms) => machine(node).jump_wall(*ms),
            Fault::PauseClients(paused) => {
                mark("pauses of all clients");
                self.history.clients_paused.set(*paused);
            }
            Fault::Reassign(group, some) => {
                mark("moves of groups");
                self.history.wanted.borrow_mut().insert(*group, some.clone());
            }
            Fault::Transfer(group, to) => self.transfer(*group, *to),
            Fault::UpAll => self.up_all(),
            Fault::CutOneWay(..)
            | Fault::CutBoth(..)
            | Fault::Isolate { .. }
            | Fault::Clog(..)
            | Fault::SlowLink(..)
            | Fault::Reset(..) => {
                self.break_link(fault);
            }
            Fault::ReplaceDisk(_)
            | Fault::Corrupt(..)
            | Fault::Misdirect { .. }
            | Fault::Rollback { .. } => self.lose_disk(fault),
        }
    }

    fn break_link(&self, fault: &Fault) {
        let (sim, mark) = (&self.sim, |mark| self.history.mark(mark));
        match fault {
            Fault::CutOneWay(from, to) => {
                mark("one-way partitions");
                sim.cut(*from, *to);
            }
            Fault::CutBoth(a, b) => {
                mark("two-way partitions");
                self.cut([(*a, *b), (*b, *a)].into_iter());
            }
            Fault::Isolate { node, inbound, outbound } => {
                mark(match (inbound, outbound) {
                    (true, true) => "nodes cut off from all others",
                    (true, false) => "nodes with all incoming links cut",
                    _ => "nodes with all outgoing links cut",
                });
                let others = || self.nodes.iter().filter(|other| *other != node);
                self.cut(others().filter(|_| *outbound).map(|other| (*node, *other)));
                self.cut(others().filter(|_| *inbound).map(|other| (*other, *node)));
            }
            Fault::Clog(from, to, d) => sim.clog(*from, *to, *d),
            Fault::SlowLink(a, b, times) => {
                sim.slow_link(*a, *b, *times);
                sim.slow_link(*b, *a, *times);
            }
            Fault::Reset(a, b) => sim.reset_conns(*a, *b),
            other => unreachable!("{other:?} breaks no link"),
        }
    }

    fn transfer(&self, group: GroupId, to: NodeId) {
        let leads = |node: &&NodeId| {
            self.history
                .log_dir(**node, group)
                .is_some_and(|(_, driver)| driver.status(group).is_some_and(|s| s.leads))
        };
        if let Some((_, driver)) =
            self.nodes.iter().find(leads).and_then(|node| self.history.log_dir(*node, group))
        {
            self.history.mark("leadership transfers requested");
            driver.transfer(group, self.history.replica(group, to));
        }
    }
}
