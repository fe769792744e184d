//! History of a run, kept outside the simulated nodes.

use crate::cluster::{
    schedule::{GROUPS, Schedule},
    settings::Settings,
};
use bytes::Bytes;
use millpond_log::Log;
use millpond_raft::{Driver, RaftId, driver::Counters};
use millpond_runtime::{GroupId, NodeId, Offset, Term};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
};

/// The batch that the idempotent producer of a group sends until it is acknowledged.
#[derive(Clone, Copy)]
pub(crate) struct Current {
    pub(crate) sequence: i32,
    pub(crate) value: u64,
}

/// The log and driver of one log directory on a running node.
pub(crate) type LogDir = (Log, Driver);

/// Observations of all nodes and clients.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) settings: Settings,
    pub(crate) committed: RefCell<BTreeMap<(GroupId, u64), (u64, Bytes)>>,
    pub(crate) acked: RefCell<Vec<(GroupId, Offset, u64)>>,
    /// The highest offset acknowledged of a group.
    pub(crate) acked_end: RefCell<BTreeMap<GroupId, Offset>>,
    current: RefCell<BTreeMap<GroupId, Current>>,
    values: Cell<u64>,
    pub(crate) log_dirs: RefCell<BTreeMap<(NodeId, u16), LogDir>>,
    pub(crate) seen: RefCell<BTreeMap<(GroupId, Offset), u64>>,
    /// Initial replicas of each group. `wanted` holds the target nodes, and `leaders` the leader of
    /// each term.
    pub(crate) first: BTreeMap<GroupId, BTreeMap<NodeId, RaftId>>,
    pub(crate) wanted: RefCell<BTreeMap<GroupId, BTreeSet<NodeId>>>,
    pub(crate) leaders: RefCell<BTreeMap<(GroupId, Term), RaftId>>,
    pub(crate) counters: RefCell<Counters>,
    /// Number of disk replacements per node.
    pub(crate) disks: RefCell<BTreeMap<NodeId, u64>>,
    /// Number of corrupt replicas marked for rebuild, per group and node.
    pub(crate) rebuilds: RefCell<BTreeMap<(GroupId, NodeId), u64>>,
    pub(crate) starts: RefCell<BTreeMap<(NodeId, u16), u64>>,
    /// Why a node did not start.
    pub(crate) refused: RefCell<BTreeMap<NodeId, String>>,
    /// Whether all producers and readers are paused.
    pub(crate) clients_paused: Cell<bool>,
    marks: RefCell<BTreeMap<&'static str, u64>>,
}

impl History {
    pub(crate) fn new(schedule: &Schedule) -> Self {
        let mut history = Self {
            settings: schedule.settings.clone(),
            wanted: RefCell::new(schedule.first.clone()),
            ..Self::default()
        };
        for (group, nodes) in &schedule.first {
            let ids = nodes.iter().map(|node| (*node, history.replica(*group, *node))).collect();
            history.first.insert(*group, ids);
        }
        history
    }

    /// Counts one occurrence of a coverage mark.
    pub(crate) fn mark(&self, mark: &'static str) {
        self.add(mark, 1);
    }

    pub(crate) fn add(&self, mark: &'static str, n: u64) {
        if n > 0 {
            *self.marks.borrow_mut().entry(mark).or_default() += n;
        }
    }

    pub(crate) fn marks(&self) -> BTreeMap<&'static str, u64> {
        self.marks.borrow().clone()
    }

    pub(crate) fn value(&self) -> u64 {
        self.values.set(self.values.get() + 1);
        self.values.get()
    }

    /// Returns the id of a node's only replica of a group. The id changes after a disk replacement
    /// or corruption, because the new replica has lost the old one's votes and acknowledgements.
    pub(crate) fn replica(&self, group: GroupId, node: NodeId) -> RaftId {
        let disks = self.disks.borrow().get(&node).copied().unwrap_or(0);
        let rebuilds = self.rebuilds.borrow().get(&(group, node)).copied().unwrap_or(0);
        group.0 * 10_000 + node.0 * 100 + disks + rebuilds
    }

    /// Returns a group's log directory number, which is the same on all nodes.
    pub(crate) fn log_dir_of(&self, group: GroupId) -> u16 {
        (group.0 % u64::from(self.settings.log_dirs)) as u16
    }

    /// Returns the groups of a log directory.
    pub(crate) fn groups_of(&self, log_dir: u16) -> impl Iterator<Item = GroupId> {
        (1..=GROUPS).map(GroupId).filter(move |group| self.log_dir_of(*group) == log_dir)
    }

    /// Returns a group's log directory on a node, if the node is up.
    pub(crate) fn log_dir(&self, node: NodeId, group: GroupId) -> Option<LogDir> {
        self.log_dirs.borrow().get(&(node, self.log_dir_of(group))).cloned()
    }

    pub(crate) fn current(&self, group: GroupId) -> Current {
        let next = || Current { sequence: 0, value: self.value() };
        *self.current.borrow_mut().entry(group).or_insert_with(next)
    }

    /// Advances the idempotent producer to its next batch.
    pub(crate) fn next(&self, group: GroupId, sequence: i32) {
        let value = self.value();
        self.current.borrow_mut().insert(group, Current { sequence, value });
    }

    pub(crate) fn ack(&self, group: GroupId, offset: Offset, value: u64) {
        self.acked.borrow_mut().push((group, offset, value));
        let mut ends = self.acked_end.borrow_mut();
        let end = ends.entry(group).or_insert(offset);
        *end = offset.max(*end);
    }
}
