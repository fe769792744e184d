//! Final checks: the healed cluster recovers, replicas converge, all acknowledged writes are
//! present, and groups quiesce.

use crate::cluster::{harness::Cluster, history::LogDir, load::value_of, schedule::GROUPS};
use bytes::Bytes;
use millpond_batch::Header;
use millpond_log::{ReadLimits, ReplicaState};
use millpond_raft::Status;
use millpond_runtime::{GroupId, NodeId, Offset, sim::FaultPlan};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Time limit for the final snapshot transfers, in tenths of a second.
const SNAPSHOTS_MAX: usize = 6_000;

fn groups() -> impl Iterator<Item = GroupId> {
    (1..=GROUPS).map(GroupId)
}

impl Cluster {
    /// Heals all faults and runs until new writes succeed and all replicas converge.
    pub(crate) fn heal(&self) {
        self.sim.set_faults(FaultPlan::none());
        self.clear_faults();
        for node in &self.nodes {
            self.disarm(*node);
            self.up(*node);
        }
        self.examine_and_repair(600);
        let before = self.history.acked.borrow().len();
        let (mut idle, mut chunks) = (0, 0);
        for _ in 0..SNAPSHOTS_MAX {
            self.up_all();
            self.run_for(Duration::from_millis(100));
            self.history.clients_paused.set(self.history.acked.borrow().len() >= before + 20);
            if self.history.clients_paused.get() && self.is_equal() {
                return self.check_quiescence();
            }
            // Snapshots of a few megabytes are slow at 64 KiB/s, so sent chunks count as progress.
            let sent = self
                .history
                .log_dirs
                .borrow()
                .values()
                .map(|(_, driver)| driver.counters().snapshot_chunks)
                .sum();
            idle = if sent == chunks { idle + 1 } else { 0 };
            chunks = sent;
            if idle > 600 {
                break;
            }
        }
        panic!(
            "the cluster accepts no writes or has not converged a minute after healing:\n{}",
            self.describe()
        );
    }

    /// Describes the state of all replicas, for failure messages.
    pub(crate) fn describe(&self) -> String {
        let log_dirs = self.history.log_dirs.borrow();
        let one = |node: NodeId, group: GroupId, (log, driver): &LogDir| {
            format!(
                "node {node}, group {group}: {:?}, {:?}, members {:?}, matched {:?}, has \
                 capacity {}, {:?}, {:?}, {:?}",
                driver.status(group),
                driver.broken(group),
                driver.members(group).map(|m| m.conf),
                driver.matched(group),
                log.has_capacity(),
                log.replica(group).map(|r| (r.last_index, r.committed)),
                log.state(group).map(|s| (s.start_offset, s.high_watermark)),
                driver.counters()
            )
        };
        let all = log_dirs.iter().flat_map(|((node, number), log_dir)| {
            self.history.groups_of(*number).map(move |group| one(*node, group, log_dir))
        });
        all.collect::<Vec<String>>().join("\n")
    }

    /// Returns the status of each group's target replicas.
    fn statuses(&self) -> Vec<(GroupId, NodeId, Status)> {
        let wanted = self.history.wanted.borrow();
        let of = |group: GroupId| {
            let members = &wanted[&group];
            members.iter().filter_map(move |node| {
                Some((group, *node, self.history.log_dir(*node, group)?.1.status(group)?))
            })
        };
        groups().flat_map(of).collect()
    }

    /// Checks that all groups quiesce and stop sending messages once the clients are paused.
    fn check_quiescence(&self) {
        let quiescent = || self.statuses().iter().all(|(_, _, status)| status.quiescent);
        if !(0..300).any(|_| {
            self.run_for(Duration::from_millis(100));
            quiescent()
        }) {
            panic!("groups do not quiesce: {:?}\n{}", self.statuses(), self.describe());
        }
        // In larger clusters, removed replicas may still request votes.
        if self.nodes.len() == 3 {
            let sent = || {
                self.history
                    .log_dirs
                    .borrow()
                    .values()
                    .map(|(_, driver)| driver.counters().messages)
                    .sum::<u64>()
            };
            // A long-delayed message may still arrive and wake its recipient.
            let is_silent = (0..5).any(|_| {
                let before = sent();
                self.run_for(Duration::from_secs(5));
                sent() == before
            });
            assert!(
                is_silent && quiescent(),
                "quiescent groups still send messages: {:?}",
                self.statuses()
            );
        }
    }

    /// Whether all replicas have applied all that their leaders have.
    fn is_equal(&self) -> bool {
        groups().all(|group| {
            let members = self.history.wanted.borrow()[&group].clone();
            let is_voter = |node: &NodeId, (_, driver): &LogDir| {
                let voters = driver.members(group).map_or(Vec::new(), |all| all.conf.voters);
                voters.contains(&self.history.replica(group, *node))
                    && voters.len() == members.len()
            };
            let of = |node: &NodeId| {
                self.history.log_dir(*node, group).filter(|log_dir| is_voter(node, log_dir))
            };
            let states: Vec<_> = members
                .iter()
                .filter_map(of)
                .map(|(log, driver)| (log.replica(group), driver.status(group)))
                .collect();
            if states.len() != members.len() {
                return false;
            }
            let leads = states.iter().any(|(_, status)| status.as_ref().is_some_and(|s| s.leads));
            let last = states[0].0.as_ref().map(|replica| replica.last_index);
            let have = |(log, status): &(Option<ReplicaState>, Option<Status>)| {
                log.as_ref().map(|replica| replica.last_index) == last
                    && status.as_ref().map(|s| s.applied) == last
            };
            leads && states.iter().all(have)
        })
    }

    /// Returns the log start offset and the readable batches of a node's replica.
    fn read(&self, node: NodeId, group: GroupId) -> (Offset, Vec<Bytes>) {
        let (log, _) = self.history.log_dir(node, group).unwrap();
        let read = async move {
            let (start, end) =
                log.state(group).map(|state| (state.start_offset, state.high_watermark)).unwrap();
            let (mut from, mut all) = (start, Vec::new());
            while from < end {
                let out =
                    log.read(group, from, ReadLimits { bytes_max: 8 << 20, end }).await.unwrap();
                all.extend(out.batches);
                from = out.next;
            }
            (start, all)
        };
        self.sim.block_on(node, |_| read).unwrap()
    }

    pub(crate) fn check(&self) {
        for group in groups() {
            let acked: Vec<(Offset, u64)> = self
                .history
                .acked
                .borrow()
                .iter()
                .filter(|(g, ..)| *g == group)
                .map(|(_, offset, value)| (*offset, *value))
                .collect();
            let members = self.history.wanted.borrow()[&group].clone();
            let all: Vec<(Offset, Vec<Bytes>)> =
                members.iter().map(|node| self.read(*node, group)).collect();
            // Replicas trim independently, so compare from the highest log start offset.
            let begin = all.iter().map(|(start, _)| *start).max().unwrap();
            let common = |(_, batches): &(Offset, Vec<Bytes>)| -> Vec<Bytes> {
                batches
                    .iter()
                    .filter(|b| Header::parse(b).unwrap().base_offset >= begin.0)
                    .cloned()
                    .collect()
            };
            assert!(
                all.windows(2).all(|pair| common(&pair[0]) == common(&pair[1])),
                "replicas of group {group} differ"
            );
            for (start, batches) in &all {
                let found: BTreeMap<u64, u64> = batches
                    .iter()
                    .map(|b| (value_of(b), Header::parse(b).unwrap().base_offset))
                    .collect();
                assert_eq!(found.len(), batches.len(), "duplicate record");
                for ((_, offset), value) in self
                    .history
                    .seen
                    .borrow()
                    .iter()
                    .filter(|((g, at), _)| *g == group && at >= start)
                {
                    assert_eq!(
                        found.get(value),
                        Some(&offset.0),
                        "value {value} was read at offset {offset} of group {group}"
                    );
                }
                for (offset, value) in acked.iter().filter(|(offset, _)| offset >= start) {
                    assert_eq!(
                        found.get(value),
                        Some(&offset.0),
                        "value {value} was acknowledged at offset {offset} of group {group}"
                    );
                }
            }
        }
        let terms: BTreeSet<(GroupId, u64)> = self
            .history
            .committed
            .borrow()
            .iter()
            .map(|((group, _), (term, _))| (*group, *term))
            .collect();
        self.history.add("terms that committed something", terms.len() as u64);
    }
}
