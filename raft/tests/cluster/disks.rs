//! Faults that lose or corrupt disk data, on one node at a time while all others are intact.
//!
//! An operator replaces such a disk, and the node returns with new replica ids because it has lost
//! its votes and acknowledgements. Until then, a log that detects the corruption reports it and
//! fails to start. A log that starts still has everything it acknowledged and returns only
//! committed bytes. A node refuses to start on a disk older than its last start.

use crate::cluster::{
    harness::Cluster,
    history::LogDir,
    node::open_log,
    schedule::{Corruption, Fault, GROUPS},
};
use bytes::Bytes;
use millpond_batch::Header;
use millpond_log::{HardState, Log, ReadLimits};
use millpond_runtime::{
    GroupId, Index, NodeId, Offset,
    sim::{DiskFault, DiskImage},
};
use std::{collections::BTreeMap, path::PathBuf, rc::Rc, time::Duration};

/// Hard state and last index that each replica must retain across a restart.
type DurableState = BTreeMap<GroupId, (HardState, Index)>;

/// Result of opening a log on a corrupt disk.
#[derive(Debug)]
enum DiskCheck {
    Refused,
    /// The log lost durable state.
    Forgot(String),
    /// The log opens but is partly unreadable.
    Unreadable,
    Intact,
}

impl Cluster {
    pub(crate) fn lose_disk(&self, fault: &Fault) {
        // One at a time.
        if !self.repair(100) {
            return;
        }
        match fault {
            Fault::ReplaceDisk(node) if self.wait_for_others(*node, 100) => self.replace(*node),
            Fault::Corrupt(node, corruption) if self.wait_for_others(*node, 100) => {
                self.corrupt_and_restart(*node, corruption)
            }
            Fault::Misdirect { node, segments, blocks, run }
                if self.wait_for_others(*node, 100) =>
            {
                self.misdirect(*node, *segments, *blocks, *run)
            }
            Fault::Rollback { node, wiped, run } if self.wait_for_others(*node, 100) => {
                self.roll_back(*node, *wiped, *run)
            }
            _ => {}
        }
        self.history.clients_paused.set(false);
    }

    /// Replaces the corrupt disk, if there is one.
    pub(crate) fn repair(&self, tries: usize) -> bool {
        let Some(node) = self.damaged.get() else { return true };
        let caught_up = self.wait_for_others(node, tries);
        if caught_up {
            self.replace(node);
        }
        self.history.clients_paused.set(false);
        caught_up
    }

    /// Like [`Cluster::repair`], but keeps a disk whose corruption is undetectable.
    pub(crate) fn examine_and_repair(&self, tries: usize) {
        let Some(node) = self.damaged.get() else { return };
        assert!(
            self.wait_for_others(node, tries),
            "the other nodes did not catch up without node {node}, whose disk is corrupt:\n{}",
            self.describe()
        );
        self.crash(node);
        if self.held.get() != Some(node)
            && matches!(self.examine(node, &DurableState::new()), DiskCheck::Intact)
        {
            self.damaged.set(None);
            self.history.mark("corruption never encountered");
            self.up(node);
        } else {
            self.replace(node);
        }
        self.history.clients_paused.set(false);
    }

    /// Waits until all voters except node `but` have the whole log.
    fn wait_for_others(&self, but: NodeId, tries: usize) -> bool {
        self.history.clients_paused.set(true);
        self.clear_faults();
        (0..tries).any(|_| {
            self.up_all();
            self.run_for(Duration::from_millis(100));
            self.is_caught_up_without(but)
        })
    }

    fn is_caught_up_without(&self, but: NodeId) -> bool {
        (1..=GROUPS).map(GroupId).all(|group| {
            let leader = self.nodes.iter().find_map(|node| {
                let (log, driver) = self.history.log_dir(*node, group)?;
                driver
                    .status(group)
                    .filter(|status| status.leads)
                    .map(|status| (log, driver, status))
            });
            let Some((log, driver, status)) = leader else { return false };
            let Some(members) =
                driver.members(group).filter(|all| all.conf.voters_outgoing.is_empty())
            else {
                return false;
            };
            let last = log.replica(group).map(|replica| replica.last_index);
            last == Some(status.applied)
                && members.conf.voters.iter().all(|id| {
                    let Some(node) = members.nodes.get(id) else { return false };
                    let is_known = self.history.replica(group, *node) == *id;
                    let has_all = |(log, driver): LogDir| {
                        log.replica(group).map(|replica| replica.last_index) == last
                            && driver
                                .status(group)
                                .is_some_and(|s| Some(s.applied) == last && s.term == status.term)
                    };
                    *node == but
                        || is_known && self.history.log_dir(*node, group).is_some_and(has_all)
                })
        })
    }

    /// Restarts a node with an empty disk and new replica ids.
    fn replace(&self, node: NodeId) {
        self.history.mark("disks replaced");
        self.crash(node);
        self.sim.node(node).disk().restore(&DiskImage::empty());
        *self.history.disks.borrow_mut().entry(node).or_default() += 1;
        self.history.starts.borrow_mut().retain(|(of, _), _| *of != node);
        self.history.refused.borrow_mut().remove(&node);
        if self.damaged.get() == Some(node) {
            self.damaged.set(None);
        }
        self.held.set(None);
        if self.sim.halted(node).is_some() {
            // Clear the halt reason, which belongs to the old disk.
            self.sim.restart(node);
            self.crash(node);
        }
        self.up(node);
    }

    fn corrupt_and_restart(&self, node: NodeId, corruption: &Corruption) {
        self.disarm(node);
        let durable = self.durable_state(node);
        self.crash(node);
        if self.spoil(node, corruption) {
            self.damaged.set(Some(node));
            match self.examine(node, &durable) {
                DiskCheck::Forgot(what) => {
                    panic!("node {node} started on a corrupt log and lost durable state: {what}")
                }
                DiskCheck::Refused => {
                    self.history.mark("starts refused because of a corrupt log");
                    self.replace(node);
                }
                DiskCheck::Unreadable => self.history.mark("corruption detected by a read"),
                DiskCheck::Intact => self.history.mark("corruption harmless at startup"),
            }
        }
        self.up(node);
    }

    /// Changes a bit, or makes a sector unreadable, where something was written.
    fn spoil(&self, node: NodeId, corruption: &Corruption) -> bool {
        let disk = self.sim.node(node).disk();
        let of_kind = |(path, len): &(PathBuf, u64)| {
            *len > 0 && (path.extension().is_some_and(|e| e == "seg")) == corruption.segments
        };
        let files: Vec<(PathBuf, u64)> = disk.files().into_iter().filter(of_kind).collect();
        if files.is_empty() {
            return false;
        }
        let (path, len) = &files[(corruption.file % files.len() as u64) as usize];
        let somewhere = (0..50)
            .map(|n| corruption.at.wrapping_add(0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(n)) % len);
        let is_written = |at: &u64| {
            disk.read_stable(path, at / 512 * 512, 512)
                .is_ok_and(|sector| sector.iter().any(|byte| *byte != 0))
        };
        let Some(at) = somewhere.into_iter().find(is_written) else { return false };
        let done = if corruption.unreadable {
            disk.mark_bad_sector(path, at)
        } else {
            disk.flip(path, at, corruption.mask)
        };
        self.history.mark(match (corruption.segments, corruption.unreadable) {
            (true, true) => "sectors of segments that cannot be read",
            (true, false) => "bits changed in segments",
            (false, true) => "sectors of journals that cannot be read",
            (false, false) => "bits changed in journals",
        });
        done.is_ok()
    }

    /// Returns the durable state of a node's replicas. The clients are paused.
    fn durable_state(&self, node: NodeId) -> DurableState {
        let mut durable = DurableState::new();
        for group in (1..=GROUPS).map(GroupId).filter(|_| self.sim.node(node).is_up()) {
            let Some((log, driver)) = self.history.log_dir(node, group) else { continue };
            let Some(before) = log.replica(group) else { continue };
            let kept =
                self.sim.block_on(node, move |_| async move { driver.persist_commit(group).await });
            if matches!(kept, Ok(Ok(()))) {
                durable.insert(group, (before.hard, before.last_index));
            }
        }
        durable
    }

    /// Opens a stopped node's logs without a driver, checks all data, and crashes the node again.
    fn examine(&self, node: NodeId, durable: &DurableState) -> DiskCheck {
        let mut worst = DiskCheck::Intact;
        self.sim.restart(node);
        for log_dir in 0..self.history.settings.log_dirs {
            let history = Rc::clone(&self.history);
            let Ok(Ok(log)) = self
                .sim
                .block_on(node, move |rt| async move { open_log(&rt, &history, log_dir).await })
            else {
                worst = DiskCheck::Refused;
                break;
            };
            for group in self.history.groups_of(log_dir) {
                if let Some(what) =
                    durable.get(&group).and_then(|expected| forgot(&log, group, expected))
                {
                    worst = DiskCheck::Forgot(what);
                }
                let whole =
                    self.check_readable(node, &log, group) && self.is_verified(node, &log, group);
                if !whole && matches!(worst, DiskCheck::Intact) {
                    worst = DiskCheck::Unreadable;
                }
            }
        }
        if self.sim.halted(node).is_some() {
            worst = DiskCheck::Refused;
        }
        if !self.sim.node(node).is_up() {
            self.sim.restart(node);
        }
        self.sim.crash(node);
        worst
    }

    /// Returns whether the log verifies, including data that readers can no longer reach.
    fn is_verified(&self, node: NodeId, log: &Log, group: GroupId) -> bool {
        let log = log.clone();
        !self.sim.node(node).is_up()
            || matches!(
                self.sim.block_on(node, |_| async move { log.verify(group).await }),
                Ok(Ok(()))
            )
    }

    /// Returns whether the whole group is readable, and asserts that readable batches match the
    /// committed ones.
    fn check_readable(&self, node: NodeId, log: &Log, group: GroupId) -> bool {
        let Some(state) = log.state(group).filter(|_| self.sim.node(node).is_up()) else {
            return true;
        };
        let (mut from, end, log) = (state.start_offset, state.high_watermark, log.clone());
        let read = async move {
            let (mut all, mut whole) = (Vec::new(), true);
            while from < end {
                match log.read(group, from, ReadLimits { bytes_max: 64 << 10, end }).await {
                    Ok(out) if out.next > from => {
                        all.extend(out.batches);
                        from = out.next;
                    }
                    // The next record may be in another block.
                    _ => (from, whole) = (Offset(from.0 + 1), false),
                }
            }
            (all, whole)
        };
        let Ok((batches, whole)) = self.sim.block_on(node, |_| read) else { return false };
        let committed = self.committed(group);
        for batch in batches {
            let offset = Header::parse(&batch).unwrap().base_offset;
            assert!(
                committed.get(&offset) == Some(&batch),
                "a corrupt disk returned wrong bytes at offset {offset} of group {group}"
            );
        }
        whole
    }

    /// Batches of a group that were committed anywhere, by their offsets.
    fn committed(&self, group: GroupId) -> BTreeMap<u64, Bytes> {
        let committed = self.history.committed.borrow();
        let of_group = committed.iter().filter(|((of, _), _)| *of == group);
        of_group
            .filter_map(|(_, (_, data))| {
                Some((Header::parse(data).ok()?.base_offset, data.clone()))
            })
            .collect()
    }

    /// Injects one silently misdirected write.
    fn misdirect(&self, node: NodeId, segments: bool, blocks: i64, run: Duration) {
        self.disarm(node);
        let disk = self.sim.node(node).disk();
        let before = self.sim.coverage().get("misdirected_write").copied();
        disk.inject(if segments { ".seg" } else { ".jnl" }, DiskFault::Misdirected { blocks });
        self.damaged.set(Some(node));
        self.history.clients_paused.set(false);
        self.held.set(Some(node));
        self.run_for(run);
        disk.clear_faults();
        if self.sim.coverage().get("misdirected_write").copied() == before {
            self.damaged.set(None);
            self.held.set(None);
            return;
        }
        // Wait for the other nodes before replacing the disk: data they lack could be lost.
        assert!(
            self.wait_for_others(node, 600),
            "the other nodes did not catch up without node {node}, which had a misdirected \
             write:\n{}",
            self.describe()
        );
        self.crash(node);
        self.history.mark(match self.examine(node, &DurableState::new()) {
            DiskCheck::Refused => "misdirected writes that a start found",
            DiskCheck::Unreadable => "misdirected writes that a read found",
            DiskCheck::Intact | DiskCheck::Forgot(_) => "misdirected writes that nothing found",
        });
        self.replace(node);
    }

    /// Silently replaces a node's disk with an older image or an empty disk.
    fn roll_back(&self, node: NodeId, wiped: bool, run: Duration) {
        self.disarm(node);
        self.crash(node);
        let starts = self.history.starts.borrow().clone();
        let image = if wiped { DiskImage::empty() } else { self.sim.node(node).disk().snapshot() };
        self.up(node);
        self.history.clients_paused.set(false);
        self.run_for(run);
        let is_older = self.history.starts.borrow().iter().any(|(key, n)| {
            key.0 == node && (wiped || starts.get(key).is_none_or(|then| then < n))
        });
        if !is_older || !self.wait_for_others(node, 100) {
            return;
        }
        self.crash(node);
        self.sim.node(node).disk().restore(&image);
        self.up(node);
        let refused = (0..600).any(|_| {
            self.run_for(Duration::from_millis(100));
            self.history.refused.borrow().contains_key(&node)
        });
        assert!(refused, "node {node} came back on an old disk");
        self.history.mark(if wiped { "empty disks refused" } else { "old disks refused" });
        self.replace(node);
    }
}

/// Describes the durable state that a log has lost, if any.
fn forgot(log: &Log, group: GroupId, (hard, last): &(HardState, Index)) -> Option<String> {
    let Some(now) = log.replica(group) else { return Some(format!("all of group {group}")) };
    let votes =
        (now.hard.term, now.hard.vote) != (hard.term, hard.vote) && now.hard.term <= hard.term;
    (votes || now.last_index < *last)
        .then(|| format!("of group {group}: {hard:?} and entry {last}, it has {now:?}"))
}
