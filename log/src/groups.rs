//! The groups of a log directory, with memory and journal file accounting. No I/O.
//!
//! - `needed` holds, per group, the journal file of its oldest unflushed entry. Earlier files can
//!   be recycled, and the groups that pin a file are found without a scan.
//! - `cache` holds the order in which entries were flushed; the oldest are evicted first.
//! - `ready` is the FIFO queue of groups that have reached their flush threshold, except those
//!   with large batches ([`crate::backlog`]).
//! - `spillable` holds the deferred groups, which spill their oldest entries in turns.

use crate::{
    config::{GroupConfig, LogConfig},
    deadlines::{Deadlines, IMMEDIATELY, NEVER},
    group::Group,
    journal::{
        batch::Touched,
        checkpoint::encode_group,
        format::{FrameHead, FrameKind},
    },
    replica::Truncation,
    retention,
    segment::compact::seal_after_ms,
    tail::TailEntry,
    types::{Floor, JournalPosition, Location},
    usage::Usage,
};
use millpond_runtime::{FxHashMap, GroupId, Index, Offset};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
};

/// A producer's bytes in a checkpoint, at most.
const PRODUCER_BYTES: usize = 115;
/// In one turn a group spills its resident bytes divided by this, so that each group keeps about
/// the same time span in memory.
const SPILL_DIVISOR: usize = 32;

/// All groups of a log directory, with their memory use, pinned journal files and deadlines.
#[derive(Debug)]
pub struct Groups {
    /// A hash map, because each entry needs several lookups and a tree of thousands of groups
    /// misses the CPU cache.
    groups: FxHashMap<GroupId, Box<Group>>,
    needed: BTreeSet<(u64, GroupId)>,
    needed_of: BTreeMap<GroupId, u64>,
    cache: VecDeque<(GroupId, Index)>,
    ready: VecDeque<GroupId>,
    spillable: VecDeque<GroupId>,
    /// Whether a deferred group has reached its flush threshold since the last check.
    backlog_grew: bool,
    /// Pin counts of journal files that hold removed entries whose removal is not yet synced.
    pinned: BTreeMap<u64, usize>,
    usage: Usage,
    /// Next retention check of each group.
    retention: Deadlines,
    /// Next compaction check of each group.
    compaction: Deadlines,
    /// The collections that may be compacted.
    floors: BTreeMap<GroupId, Floor>,
    /// Seed for `flush_threshold`.
    node_id: u64,
    /// See [`LogConfig::deferred_entry_bytes_min`].
    deferred_entry_bytes_min: usize,
}

impl Default for Groups {
    fn default() -> Self {
        Self::new(BTreeMap::new(), &LogConfig::default(), 0)
    }
}

impl Groups {
    /// Builds the collection from recovered groups.
    #[must_use]
    pub fn new(groups: BTreeMap<GroupId, Group>, config: &LogConfig, now_ms: i64) -> Self {
        let mut all = Self {
            groups: FxHashMap::default(),
            needed: BTreeSet::new(),
            needed_of: BTreeMap::new(),
            cache: VecDeque::new(),
            ready: VecDeque::new(),
            spillable: VecDeque::new(),
            backlog_grew: false,
            pinned: BTreeMap::new(),
            usage: Usage::default(),
            retention: Deadlines::default(),
            compaction: Deadlines::default(),
            floors: BTreeMap::new(),
            node_id: config.node_id,
            deferred_entry_bytes_min: config.deferred_entry_bytes_min,
        };
        for (id, group) in groups {
            all.usage.replace(Usage::default(), Usage::of(&group, all.deferred_entry_bytes_min));
            all.groups.insert(id, Box::new(group));
            // Queues the group for spilling.
            all.change(id, |_| ());
            all.update_needed_file(id);
            all.schedule_first_checks(id, now_ms);
        }
        all
    }

    /// Applies `change` to a group and updates the memory accounting.
    fn change<T>(&mut self, id: GroupId, change: impl FnOnce(&mut Group) -> T) -> Option<T> {
        let group = self.groups.get_mut(&id)?;
        let before = Usage::of(group, self.deferred_entry_bytes_min);
        let result = change(group);
        let after = Usage::of(group, self.deferred_entry_bytes_min);
        self.usage.replace(before, after);
        if after.spillable > 0 && !std::mem::replace(&mut group.spill_queued, true) {
            self.spillable.push_back(id);
        }
        Some(result)
    }

    /// A group.
    #[must_use]
    pub fn get(&self, id: GroupId) -> Option<&Group> {
        self.groups.get(&id).map(|group| &**group)
    }

    /// Returns a group for changes that do not affect the accounting.
    pub fn get_mut(&mut self, id: GroupId) -> Option<&mut Group> {
        self.groups.get_mut(&id).map(|group| &mut **group)
    }

    /// All groups, in no order.
    pub fn iter(&self) -> impl Iterator<Item = &Group> {
        self.groups.values().map(|group| &**group)
    }

    /// The ids of all groups, in order.
    #[must_use]
    pub fn ids(&self) -> Vec<GroupId> {
        let mut ids = self.unordered_ids();
        ids.sort_unstable();
        ids
    }

    /// The ids of all groups, in no order.
    pub(crate) fn unordered_ids(&self) -> Vec<GroupId> {
        self.groups.keys().copied().collect()
    }

    /// Returns the floor of a collection, if its owner has set one.
    pub(crate) fn floor(&self, id: GroupId) -> Option<Floor> {
        self.floors.get(&id).copied()
    }

    /// Sets the floor of a collection, unless it has a higher one.
    pub(crate) fn raise_floor(&mut self, id: GroupId, floor: Floor) {
        if self.get(id).is_some_and(|g| g.config.is_collection())
            && self.floor(id).is_none_or(|before| before.offset <= floor.offset)
        {
            self.floors.insert(id, floor);
        }
    }

    /// Removes the floor of a collection.
    pub(crate) fn clear_floor(&mut self, id: GroupId) {
        self.floors.remove(&id);
    }

    /// Whether any collection has a floor.
    pub(crate) fn has_floors(&self) -> bool {
        !self.floors.is_empty()
    }

    /// Returns the collections that have a floor.
    pub(crate) fn with_floors(&self) -> Vec<GroupId> {
        self.floors.keys().copied().collect()
    }

    /// Returns the number of groups.
    #[must_use]
    pub fn len(&self) -> usize {
        self.groups.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Returns the memory use of all tails.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.usage
    }

    /// Whether the flush of a group may be deferred. See [`Group::is_deferred`].
    #[must_use]
    pub fn is_deferred(&self, group: &Group) -> bool {
        group.is_deferred(self.deferred_entry_bytes_min)
    }

    /// Changes a group's settings.
    pub fn alter(&mut self, id: GroupId, config: GroupConfig) {
        self.change(id, |group| group.config = config);
        self.retain_by(id, IMMEDIATELY);
        self.compact_by(id, IMMEDIATELY);
    }

    /// Adds a group without entries.
    pub fn insert(&mut self, group: Group) {
        self.groups.insert(group.id, Box::new(group));
    }

    /// Removes a group. Its journal files stay pinned until [`Groups::forget`].
    pub fn remove(&mut self, id: GroupId) -> Option<Group> {
        let mut group = self.groups.remove(&id)?;
        self.clear_floor(id);
        self.retention.set(id, &mut group.retain_at_ms, NEVER);
        self.compaction.set(id, &mut group.compact_at_ms, NEVER);
        self.usage.replace(Usage::of(&group, self.deferred_entry_bytes_min), Usage::default());
        if group.spill_queued {
            self.spillable.retain(|queued| *queued != id);
        }
        Some(*group)
    }

    /// Unpins the journal files of a removed group.
    pub fn forget(&mut self, id: GroupId) {
        if let Some(file) = self.needed_of.remove(&id) {
            self.needed.remove(&(file, id));
        }
    }

    /// Runs `push` on a group to append one entry.
    pub fn push(&mut self, id: GroupId, push: impl FnOnce(&mut Group)) -> Option<&mut Group> {
        self.change(id, push)?;
        let group = self.groups.get_mut(&id)?;
        if let Some(last) = group.tail.last().filter(|last| last.has_records()) {
            self.retention.no_later(
                id,
                &mut group.retain_at_ms,
                retention::deadline_of(last, &group.config),
            );
        }
        if group.tail.unflushed() == 1 {
            let file = group.tail.needed_file();
            if let Some(file) = file
                && let std::collections::btree_map::Entry::Vacant(free) = self.needed_of.entry(id)
            {
                free.insert(file);
                self.needed.insert((file, id));
            }
        }
        Some(group)
    }

    /// Returns the oldest journal file with entries that recovery would need.
    #[must_use]
    pub fn needed_file(&self) -> Option<u64> {
        let unflushed = self.needed.first().map(|(file, _)| *file);
        unflushed.into_iter().chain(self.pinned_file()).min()
    }

    /// Returns the oldest journal file with entries whose truncation or replacement is not synced.
    /// Later files may have such entries too.
    #[must_use]
    pub fn pinned_file(&self) -> Option<u64> {
        self.pinned.first_key_value().map(|(file, _)| *file)
    }

    /// Whether recovery would need entries of the group from journal file `file_seq` or before.
    #[must_use]
    pub fn needs_file(&self, id: GroupId, file_seq: u64) -> bool {
        self.needed_of.get(&id).is_some_and(|needed| *needed <= file_seq)
    }

    /// Returns the groups for which [`Groups::needs_file`] holds, by descending file.
    pub fn needing_file(&self, file_seq: u64) -> impl Iterator<Item = GroupId> {
        self.needed.range(..=(file_seq, GroupId(u64::MAX))).rev().map(|(_, id)| *id)
    }

    /// Returns the groups with unflushed entries, ordered by the journal file they pin, oldest
    /// first.
    pub fn by_oldest_file(&self) -> impl Iterator<Item = (u64, GroupId)> {
        self.needed.iter().copied()
    }

    /// Returns up to `n` flushable groups that are not deferred, largest first.
    ///
    /// Skips groups whose last `Flushed` frame is not yet synced, because their size still includes
    /// flushed entries. Scans all groups with unflushed entries.
    #[must_use]
    pub fn largest(&self, n: usize) -> Vec<GroupId> {
        let has_more = |g: &&Group| {
            g.can_flush()
                && !self.is_deferred(g)
                && g.tail.first_unflushed().is_some_and(|first| first > g.flushed.index)
        };
        let groups = self.needed_of.keys().filter_map(|id| self.get(*id)).filter(has_more);
        let mut all: Vec<_> = groups.map(|g| (Reverse(g.tail.unflushed_bytes()), g.id)).collect();
        if n < all.len() {
            all.select_nth_unstable(n);
            all.truncate(n);
        }
        all.sort_unstable();
        all.into_iter().map(|(_, id)| id).collect()
    }

    /// Releases entries up to `index` once their `Flushed` frame is synced. `segment` is the base
    /// offset of the segment that the frame names.
    pub fn release(&mut self, id: GroupId, index: Index, segment: Offset) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        group.synced_active_base = Some(segment);
        // A segment may have been sealed.
        if group.config.compact {
            self.compaction.no_later(id, &mut group.compact_at_ms, IMMEDIATELY);
        }
        if group.config.retention_bytes.is_some() {
            self.retention.no_later(id, &mut group.retain_at_ms, IMMEDIATELY);
        }
        let cached = self.usage.cached;
        self.change(id, |group| group.tail.release(index));
        if self.usage.cached > cached {
            self.remember_cached(id, index);
        }
        self.update_needed_file(id);
    }

    /// Adds newly cached entries to the eviction order.
    fn remember_cached(&mut self, id: GroupId, index: Index) {
        // Spills and trims remove cached entries out of this order.
        while let Some((id, index)) = self.cache.front()
            && self.get(*id).is_none_or(|g| g.tail.entry(*index).is_none())
        {
            self.cache.pop_front();
        }
        self.cache.push_back((id, index));
    }

    /// Spills some of the oldest resident entries of the next deferred group that has any before
    /// `synced_end` in the journal. Returns the group and its last spilled entry.
    pub fn spill_next(&mut self, synced_end: JournalPosition) -> Option<(GroupId, Index)> {
        let entry_bytes_min = self.deferred_entry_bytes_min;
        for _ in 0..self.spillable.len() {
            let id = self.spillable.pop_front()?;
            let spill = |group: &mut Group| {
                group.spill_queued = false;
                let (bytes, durable) =
                    (Usage::of(group, entry_bytes_min).spillable, group.durable_index());
                group.tail.spill(bytes / SPILL_DIVISOR, |e| {
                    let Location { file_seq, position, .. } = e.location;
                    bytes > 0
                        && e.index <= durable
                        && JournalPosition { file_seq, position } < synced_end
                })
            };
            if let Some(last) = self.change(id, spill).flatten() {
                return Some((id, last));
            }
        }
        None
    }

    /// Frees entries before `start` once the `Trim` frame is synced.
    pub fn trim(&mut self, id: GroupId, start: Offset) {
        // Keep unflushed Raft entries committed since the trim: recovery expects them.
        let Some(()) = self.change(id, |group| group.tail.trim(start, group.flushed.index)) else {
            return;
        };
        self.update_needed_file(id);
    }

    /// Truncates a replica's log and pins `file`, the journal file of the oldest removed entry.
    /// Call `unpin` once the `Truncate` frame is synced.
    ///
    /// # Panics
    /// If the truncation was not computed from the group's current state.
    pub fn truncate(&mut self, id: GroupId, truncation: &Truncation, file: u64) {
        let Some(applied) = self.change(id, |g| g.apply_truncation(truncation)) else { return };
        applied.expect("the truncation was computed from this group");
        *self.pinned.entry(file).or_default() += 1;
        self.update_needed_file(id);
    }

    /// Replaces a replica's state with a snapshot and pins `file`, the journal file of its oldest
    /// unflushed entry, if any. Call `unpin` once the `Install` frame is synced.
    ///
    /// # Panics
    /// If `new` is not a valid successor of the group's state.
    pub fn install(&mut self, id: GroupId, new: Group, file: Option<u64>) {
        let Some(applied) = self.change(id, |group| group.apply_install(new)) else { return };
        applied.expect("the new state was derived from this group");
        self.clear_floor(id);
        if let Some(file) = file {
            *self.pinned.entry(file).or_default() += 1;
        }
        self.update_needed_file(id);
    }

    /// Handles the sync of an `Install` frame. Returns the high watermark if it advanced.
    pub fn installed(&mut self, id: GroupId, threshold_bytes: usize) -> Option<Offset> {
        self.advance(id, threshold_bytes, Group::installed)
    }

    /// Releases a pin taken by [`Groups::truncate`] or [`Groups::install`].
    pub fn unpin(&mut self, file: u64) {
        if let Some(held) = self.pinned.get_mut(&file) {
            *held -= 1;
            if *held == 0 {
                self.pinned.remove(&file);
            }
        }
    }

    /// Commits a replica's entries up to `index` and queues the group if it has reached its flush
    /// threshold. Returns the high watermark if it advanced.
    pub fn commit(&mut self, id: GroupId, index: Index, threshold_bytes: usize) -> Option<Offset> {
        self.advance(id, threshold_bytes, |group| group.commit(index))
    }

    /// Evicts flushed entries, oldest first, until at most `bytes` remain cached.
    pub fn evict_to(&mut self, bytes: usize) {
        while self.usage.cached > bytes {
            let Some((id, index)) = self.cache.pop_front() else { break };
            self.change(id, |group| group.tail.evict(index));
        }
    }

    /// Marks entries as synced and queues the group if it has reached its flush threshold. Returns
    /// the high watermark if it advanced.
    pub(crate) fn synced(&mut self, touched: &Touched, threshold_bytes: usize) -> Option<Offset> {
        self.advance(touched.group, threshold_bytes, |group| {
            // After a truncation the replacement entries are in a later journal commit.
            if touched.incarnation == group.incarnation() {
                (group.synced_index, group.synced_offset) = (touched.index, touched.end);
            }
        })
    }

    /// Applies `change`, schedules flush and compaction, and returns the high watermark if it
    /// advanced.
    fn advance(
        &mut self,
        id: GroupId,
        threshold_bytes: usize,
        change: impl FnOnce(&mut Group),
    ) -> Option<Offset> {
        let group = self.groups.get_mut(&id)?;
        let before = group.high_watermark();
        change(group);
        let now = group.high_watermark();
        let enough = flush_threshold(self.node_id, id, group.flushed.index, threshold_bytes);
        if group.tail.unflushed_bytes() >= enough && group.can_flush() {
            if group.has_large_batches(self.deferred_entry_bytes_min) {
                self.backlog_grew |= group.tail.unflushed_bytes() >= threshold_bytes;
                // Without flushes, nothing else would schedule the check.
                if group.config.retention_bytes.is_some() {
                    self.retention.no_later(id, &mut group.retain_at_ms, IMMEDIATELY);
                }
            } else if !std::mem::replace(&mut group.queued, true) {
                self.ready.push_back(id);
            }
        }
        // Only committed records can be compacted.
        if now > before
            && group.config.compact
            && let Some(first) = group.tail.from(before).next()
        {
            let seal_ms = if group.producers.has_many_aborted(Offset(0)) {
                IMMEDIATELY
            } else {
                first.arrived_ms.saturating_add(seal_after_ms(&group.config))
            };
            self.compaction.no_later(id, &mut group.compact_at_ms, seal_ms);
        }
        (now > before).then_some(now)
    }

    /// Handles the clock becoming trusted. Earlier entries count as arriving now. Retention and
    /// compaction are rescheduled: their deadlines came from the local clock or unknown arrivals.
    pub fn on_clock_trusted(&mut self, now_ms: i64) {
        for id in self.ids() {
            if let Some(g) = self.get_mut(id) {
                g.tail.bound_arrivals(now_ms);
            }
            self.schedule_first_checks(id, now_ms);
        }
    }

    /// Schedules a group's retention and compaction checks soon after `now_ms`.
    fn schedule_first_checks(&mut self, id: GroupId, now_ms: i64) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        let at_ms = retention::first_check_ms(id, &group.config, now_ms);
        self.retention.no_later(id, &mut group.retain_at_ms, at_ms);
        if group.config.compact {
            self.compaction.no_later(id, &mut group.compact_at_ms, at_ms);
        }
    }

    /// Schedules a retention check no later than `at_ms`.
    pub fn retain_by(&mut self, id: GroupId, at_ms: i64) {
        if let Some(group) = self.groups.get_mut(&id) {
            self.retention.no_later(id, &mut group.retain_at_ms, at_ms);
        }
    }

    /// Returns a group that is due for retention and clears its deadline.
    pub fn next_retention(&mut self, now_ms: i64) -> Option<GroupId> {
        let id = self.retention.due(now_ms)?;
        let group = self.groups.get_mut(&id).expect("a deadline is removed with its group");
        self.retention.set(id, &mut group.retain_at_ms, NEVER);
        Some(id)
    }

    /// Schedules a compaction check no later than `at_ms`.
    pub fn compact_by(&mut self, id: GroupId, at_ms: i64) {
        if let Some(group) = self.groups.get_mut(&id) {
            self.compaction.no_later(id, &mut group.compact_at_ms, at_ms);
        }
    }

    /// Returns a group that is due for compaction and clears its deadline.
    pub fn next_compaction(&mut self, now_ms: i64) -> Option<GroupId> {
        let id = self.compaction.due(now_ms)?;
        let group = self.groups.get_mut(&id).expect("a deadline is removed with its group");
        self.compaction.set(id, &mut group.compact_at_ms, NEVER);
        Some(id)
    }

    /// The group that has been ready for longest.
    pub fn next_ready(&mut self) -> Option<GroupId> {
        while let Some(id) = self.ready.pop_front() {
            if let Some(group) = self.groups.get_mut(&id) {
                group.queued = false;
                return Some(id);
            }
        }
        None
    }

    /// Whether a deferred group has reached its flush threshold since the last call.
    pub fn take_backlog_grew(&mut self) -> bool {
        std::mem::take(&mut self.backlog_grew)
    }

    /// Whether a group is ready.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns a group's committed, synced and unflushed entries up to `upto`, oldest first.
    #[must_use]
    pub fn flushable(&self, id: GroupId, upto: Index, bytes_max: usize) -> Vec<TailEntry> {
        self.get(id).map_or_else(Vec::new, |g| g.flushable(upto, bytes_max).cloned().collect())
    }

    /// Expires the longest-idle producers of all groups until the rest fit in `bytes_max`. Keeps
    /// clients from growing the checkpoint until it fills a journal file.
    pub(crate) fn bound_producers(&mut self, now_ms: i64, bytes_max: usize) {
        let mut idle_ms = 24 * 3600 * 1000;
        while self.iter().map(|g| g.producers.len()).sum::<usize>() * PRODUCER_BYTES > bytes_max
            && idle_ms > 0
        {
            idle_ms /= 2;
            for group in self.groups.values_mut() {
                group.producers.remove_idle(now_ms, |_| idle_ms);
            }
        }
    }

    /// Encodes the current state of all groups as checkpoint frames.
    pub(crate) fn checkpoint(&self) -> Vec<(FrameHead, Vec<u8>)> {
        let mut frames = Vec::with_capacity(self.len() + 1);
        for group in self.ids().into_iter().filter_map(|id| self.get(id)) {
            let mut out = Vec::new();
            encode_group(group, &mut out);
            frames.push((FrameHead::control(FrameKind::CheckpointGroup, group.id), out));
        }
        frames.push((
            FrameHead::control(FrameKind::CheckpointEnd, GroupId(0)),
            (self.len() as u64).to_le_bytes().to_vec(),
        ));
        frames
    }

    fn update_needed_file(&mut self, id: GroupId) {
        let now = self.groups.get(&id).and_then(|g| g.tail.needed_file());
        let before = match now {
            Some(file) => self.needed_of.insert(id, file),
            None => self.needed_of.remove(&id),
        };
        if before != now {
            if let Some(file) = before {
                self.needed.remove(&(file, id));
            }
            if let Some(file) = now {
                self.needed.insert((file, id));
            }
        }
    }

    /// Asserts the invariants.
    pub fn check(&self) {
        let mut usage = Usage::default();
        for group in self.iter() {
            usage.replace(Usage::default(), Usage::of(group, self.deferred_entry_bytes_min));
        }
        assert!(usage == self.usage, "memory is miscounted");
        assert!(
            self.spillable.len() == self.iter().filter(|g| g.spill_queued).count(),
            "the spill queue does not match the groups"
        );
        assert!(self.needed.len() == self.needed_of.len(), "the two lists of needed files differ");
        assert!(
            self.compaction.len() == self.iter().filter(|g| g.compact_at_ms != NEVER).count(),
            "compaction deadlines do not match the groups"
        );
        assert!(
            self.retention.len() == self.iter().filter(|g| g.retain_at_ms != NEVER).count(),
            "retention deadlines do not match the groups"
        );
        for group in self.iter() {
            group.check();
            let needed = self.needed_of.get(&group.id).copied();
            assert!(
                needed == group.tail.needed_file(),
                "group {} needs file {:?}, {needed:?} is recorded",
                group.id,
                group.tail.needed_file()
            );
        }
    }
}

/// Returns a group's flush threshold, between half and all of `threshold_bytes`.
///
/// The jitter varies by group, flush and node. Without it, groups that grow at the same rate would
/// flush together and delay requests, and so would a majority of one group's replicas.
fn flush_threshold(node_id: u64, id: GroupId, flushed: Index, threshold_bytes: usize) -> usize {
    let (one, other) = (0x9e37_79b9_7f4a_7c15, 0xbf58_476d_1ce4_e5b9);
    let mixed = (id.0.rotate_left(32) ^ flushed.0).wrapping_mul(one) ^ node_id.wrapping_mul(other);
    let part = (mixed ^ (mixed >> 29)).wrapping_mul(other) >> 56;
    threshold_bytes - threshold_bytes / 2 * part as usize / 256
}

#[cfg(test)]
mod tests;
