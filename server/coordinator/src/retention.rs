//! Expiry of unused committed offsets and of empty groups (KIP-211).
//!
//! An offset expires when `offsets.retention.minutes` have passed both since its commit and since
//! its group became empty. Offsets of topics that a member subscribes to never expire. A group is
//! removed with its last offset.
//!
//! The time at which a group became empty is persisted for future coordinators. Native members are
//! not persisted, so a native group counts as empty from the moment of a failover.

use crate::{
    Coordinator,
    classic::{self, GROUP_RECORD_BYTES_MAX},
    consumer, key,
    offsets::GroupOffsets,
    records::{self, StoredUsage, Value},
};
use bytes::Bytes;
use millpond_metadata::keyed::Record;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of offsets scanned per pass. `EXPIRE_MAX` limits those expired per pass.
const SCAN_MAX: usize = 10_000;
const EXPIRE_MAX: usize = 1_000;
/// Time for which a group without members and offsets is remembered, like Kafka's
/// `offsets.retention.check.interval.ms`.
const EMPTY_GROUP_RETENTION_MS: i64 = 600_000;
/// Estimated memory per usage entry, in bytes.
const USAGE_BYTES: usize = 128;
const DAY_MS: i64 = 24 * 3_600 * 1_000;

/// Retention periods of unused state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Committed offsets, in ms: Kafka's `offsets.retention.minutes`.
    pub offsets_ms: i64,
    /// Transactional ids, in ms: Kafka's `transactional.id.expiration.ms`.
    pub transactional_ids_ms: i64,
}

impl Default for Retention {
    fn default() -> Self {
        Self { offsets_ms: 7 * DAY_MS, transactional_ids_ms: 7 * DAY_MS }
    }
}

/// Tracks which groups have members, and when the others became empty.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    in_use: BTreeSet<String>,
    /// In milliseconds since 1970.
    empty_since: BTreeMap<String, i64>,
    /// Groups whose records are to be written.
    changed: BTreeSet<String>,
    /// Resume points of the scans for expired offsets and for empty groups.
    next_offsets: String,
    next_empty: String,
}

impl Usage {
    pub(crate) fn bytes(&self) -> usize {
        (self.in_use.len() + self.empty_since.len()) * USAGE_BYTES
    }

    fn knows(&self, group: &str) -> bool {
        self.in_use.contains(group) || self.empty_since.contains_key(group)
    }

    fn stored(&self, group: &str) -> Option<StoredUsage> {
        self.knows(group)
            .then(|| StoredUsage { empty_since_ms: self.empty_since.get(group).copied() })
    }

    fn set(&mut self, group: &str, stored: Option<StoredUsage>) {
        self.in_use.remove(group);
        self.empty_since.remove(group);
        match stored {
            Some(StoredUsage { empty_since_ms: Some(since_ms) }) => {
                self.empty_since.insert(group.to_owned(), since_ms);
            }
            Some(StoredUsage { empty_since_ms: None }) => {
                self.in_use.insert(group.to_owned());
            }
            None => {}
        }
    }

    fn change(&mut self, group: &str, stored: Option<StoredUsage>) {
        self.set(group, stored);
        self.changed.insert(group.to_owned());
    }
}

impl Coordinator {
    /// Sets how long unused offsets and transactional ids are kept.
    pub fn set_retention(&mut self, retention: Retention) {
        self.retention = retention;
    }

    /// Returns whether the group exists or existed recently.
    pub(crate) fn knows_group(&self, group: &str) -> bool {
        self.has_members(group)
            || self.has_offsets(group)
            || self.pending.contains_key(group)
            || self.usage.knows(group)
    }

    /// Records that a group which just became empty was in use. [`Coordinator::expire_offsets`]
    /// later records the time.
    pub(crate) fn note_emptied(&mut self, group: &str) {
        if !self.usage.in_use.contains(group) {
            self.usage.change(group, Some(StoredUsage { empty_since_ms: None }));
        }
    }

    /// Forgets a group without members and offsets. Returns whether it was known.
    pub(crate) fn forget_group(&mut self, group: &str) -> bool {
        let was_known = self.usage.knows(group);
        if was_known {
            self.usage.change(group, None);
        }
        was_known
    }

    pub(crate) fn has_members(&self, group: &str) -> bool {
        self.joined_members(group) > 0
    }

    /// Returns the topics that a group's members subscribe to; `None` if they are not consumers or
    /// their metadata cannot be parsed.
    pub(crate) fn subscribed(&self, group: &str) -> Option<BTreeSet<String>> {
        match self.classic.get(group) {
            Some(classic) if classic.members.is_empty() => Some(BTreeSet::new()),
            Some(classic) => classic.subscribed(),
            None => {
                Some(self.consumer.get(group).map(consumer::Group::subscribed).unwrap_or_default())
            }
        }
    }

    /// Scans incrementally for expired offsets; call it about every second. The caller appends each
    /// returned record unless a newer one with the same key was appended.
    pub fn expire_offsets(&mut self, now_ms: i64) -> Vec<Record> {
        self.note_usage(now_ms);
        self.forget_empty_groups(now_ms);
        let (mut records, mut scanned, mut bytes) = (Vec::<Record>::new(), 0, 0);
        let from = std::mem::take(&mut self.usage.next_offsets);
        let mut next = None;
        'groups: for (name, offsets) in self.offsets.range(from..) {
            if scanned >= SCAN_MAX {
                next = Some(name.clone());
                break;
            }
            scanned += offsets.len();
            for record in self.expired_of(now_ms, name, offsets) {
                bytes += record.key.len() + record.value.as_ref().map_or(0, Bytes::len);
                if records.len() >= EXPIRE_MAX
                    || !records.is_empty() && bytes > GROUP_RECORD_BYTES_MAX
                {
                    // The rest of the group follows in the next batch.
                    next = Some(name.clone());
                    break 'groups;
                }
                records.push(record);
            }
        }
        self.usage.next_offsets = next.unwrap_or_default();
        records
    }

    fn expired_of<'a>(
        &'a self,
        now_ms: i64,
        name: &'a str,
        offsets: &'a GroupOffsets,
    ) -> impl Iterator<Item = Record> + 'a {
        let is_rebalancing = self.classic.get(name).is_some_and(classic::Group::is_rebalancing);
        let subscribed = self.subscribed(name).filter(|_| !is_rebalancing);
        let empty_since_ms = self.usage.empty_since.get(name).copied().unwrap_or(i64::MIN);
        let unused = offsets.iter().filter(move |(part, _)| {
            subscribed.as_ref().is_some_and(|topics| !topics.contains(&*part.topic))
        });
        unused.filter_map(move |(part, value)| {
            if value.committed_ms == 0 {
                // The commit time is unknown, for example in a record from an older version.
                // Retention starts now.
                let value = Value { committed_ms: now_ms, ..(**value).clone() };
                return Some(records::write(&key(name, part), Some(&value)));
            }
            let retained_until_ms =
                value.committed_ms.max(empty_since_ms).saturating_add(self.retention.offsets_ms);
            let is_expired = value.expires_ms.unwrap_or(retained_until_ms) <= now_ms;
            (is_expired && !self.is_pending(name, part))
                .then(|| records::write(&key(name, part), None))
        })
    }

    /// Updates the usage of groups that gained their first member or lost their last.
    fn note_usage(&mut self, now_ms: i64) {
        let classic = self
            .classic
            .iter()
            .filter(|(_, group)| !group.members.is_empty())
            .map(|(name, _)| name);
        let in_use = self.consumer.keys().chain(classic);
        let begun: Vec<String> =
            in_use.filter(|name| !self.usage.in_use.contains(*name)).cloned().collect();
        let ended: Vec<String> =
            self.usage.in_use.iter().filter(|name| !self.has_members(name)).cloned().collect();
        begun
            .iter()
            .for_each(|name| self.usage.change(name, Some(StoredUsage { empty_since_ms: None })));
        ended.iter().for_each(|name| {
            self.usage.change(name, Some(StoredUsage { empty_since_ms: Some(now_ms) }))
        });
    }

    /// Forgets groups that have had neither members nor offsets for a while.
    fn forget_empty_groups(&mut self, now_ms: i64) {
        let from = std::mem::take(&mut self.usage.next_empty);
        let mut some = self.usage.empty_since.range(from..);
        let is_used =
            |name: &str| self.offsets.contains_key(name) || self.pending.contains_key(name);
        let scanned = some.by_ref().take(SCAN_MAX);
        let gone = scanned.filter(|(name, since_ms)| {
            since_ms.saturating_add(EMPTY_GROUP_RETENTION_MS) <= now_ms && !is_used(name)
        });
        let gone: Vec<String> = gone.map(|(name, _)| name.clone()).collect();
        let next = some.next().map(|(name, _)| name.clone()).unwrap_or_default();
        self.usage.next_empty = next;
        gone.iter().for_each(|name| self.usage.change(name, None));
    }

    /// Applies a usage record during replay. Later records were written here and are already in
    /// memory.
    pub(crate) fn apply_usage(&mut self, group: &str, stored: Option<StoredUsage>) {
        if !self.is_loaded {
            self.usage.set(group, stored);
        }
    }

    /// Writes the changed usage records in batches.
    pub(crate) fn write_usage<E>(
        &mut self,
        put: &mut impl FnMut(Vec<Record>) -> Result<(), E>,
    ) -> Result<(), E> {
        while !self.usage.changed.is_empty() {
            let some = self.usage.changed.iter().take(EXPIRE_MAX);
            let records: Vec<Record> = some
                .map(|name| records::write_usage(name, self.usage.stored(name).as_ref()))
                .collect();
            let count = records.len();
            put(records)?;
            (0..count).for_each(|_| drop(self.usage.changed.pop_first()));
        }
        Ok(())
    }
}
