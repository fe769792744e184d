//! The log directories that a core owns. The set is fixed at startup.

use millpond_log::Log;
use millpond_metadata::catalog::{LogDirId, META_GROUP};
use millpond_raft::{Counters, Driver, RaftConfig, ReplicaCounts};
use millpond_runtime::{NodeId, Rt, Runtime};
use std::collections::{BTreeMap, BTreeSet};

/// The log and the Raft driver of each of a core's log directories.
pub struct LogDirs {
    dirs: BTreeMap<LogDirId, (Log, Driver)>,
}

impl LogDirs {
    /// Starts a Raft driver on each log.
    pub(super) fn start(rt: &Runtime, logs: BTreeMap<LogDirId, Log>, raft: &RaftConfig) -> Self {
        let start = |(id, log): (LogDirId, Log)| {
            let config = RaftConfig { seed: rt.rand(), ..raft.clone() };
            let driver = Driver::start(rt.clone(), log.clone(), config);
            (id, (log, driver))
        };
        Self { dirs: logs.into_iter().map(start).collect() }
    }

    /// Returns the log of a directory if this core owns it.
    pub fn log(&self, id: LogDirId) -> Option<&Log> {
        self.dirs.get(&id).map(|(log, _)| log)
    }

    /// Returns the Raft driver of a directory if this core owns it.
    pub fn driver(&self, id: LogDirId) -> Option<&Driver> {
        self.dirs.get(&id).map(|(_, driver)| driver)
    }

    /// All logs of this core.
    pub fn logs(&self) -> impl Iterator<Item = &Log> {
        self.dirs.values().map(|(log, _)| log)
    }

    /// All Raft drivers of this core.
    pub fn drivers(&self) -> impl Iterator<Item = &Driver> {
        self.dirs.values().map(|(_, driver)| driver)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (LogDirId, &Log, &Driver)> {
        self.dirs.iter().map(|(id, (log, driver))| (*id, log, driver))
    }

    pub(crate) fn len(&self) -> usize {
        self.dirs.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.dirs.is_empty()
    }

    /// Whether any driver has recently received a message from `node`.
    #[must_use]
    pub fn is_peer_alive(&self, node: NodeId) -> bool {
        self.drivers().any(|driver| driver.is_peer_alive(node))
    }

    /// Whether the cluster is so small that each node sends heartbeats to all.
    pub(crate) fn is_mesh(&self) -> bool {
        self.drivers().all(Driver::is_mesh)
    }

    /// Returns the nodes whose heartbeats this core expects; `None` for all.
    pub fn partners(&self) -> Option<BTreeSet<NodeId>> {
        let each = Option::<Vec<_>>::from_iter(self.drivers().map(Driver::partners))?;
        Some(each.into_iter().flatten().collect())
    }

    /// Whether a node votes in the meta group, which must not lose a voter before another majority
    /// has taken over; on core 0 of its leader.
    pub(crate) fn votes_on_catalog(&self, node: u64) -> bool {
        let members = self.driver(LogDirId(0)).and_then(|driver| driver.members(META_GROUP));
        members.is_some_and(|members| {
            let voters = members.conf.voters.iter().chain(&members.conf.voters_outgoing);
            voters.filter_map(|id| members.nodes.get(id)).any(|at| at.0 == node)
        })
    }

    pub(crate) fn replica_counts(&self) -> ReplicaCounts {
        let mut all = ReplicaCounts::default();
        for some in self.drivers().map(Driver::replica_counts) {
            all.replicas += some.replicas;
            all.quiescent += some.quiescent;
            all.leaderless += some.leaderless;
            all.broken += some.broken;
        }
        all
    }

    /// Raft counters of this core's replicas since startup.
    #[must_use]
    pub(crate) fn replica_counters(&self) -> Counters {
        let mut all = Counters::default();
        self.drivers().for_each(|driver| all.add(&driver.counters()));
        all
    }
}
