//! The coordinator of consumer groups, committed offsets and transactions.
//!
//! The coordinator is a pure state machine; time is an argument (`now_ms`, monotonic). One instance
//! serves the groups of one `__consumer_offsets` partition ([`partition_of`]) and runs on the core
//! that owns it. The node must:
//!
//! - after a Kafka group or transaction request, append the records of
//!   [`Coordinator::write_changed`] and wait for the sync before it responds;
//! - call [`Coordinator::expire`] about every second, and [`Coordinator::set_topics`] after every
//!   catalog change;
//! - for commits and deletions, append the returned records as one batch before any other call,
//!   wait for the sync, pass each to [`Coordinator::apply`], and only then respond;
//! - wait until all earlier appends are applied before serving [`Coordinator::fetch_offsets`];
//! - replay the partition through `apply` at startup.
//!
//! The modules:
//!
//! - [`consumer`]: server-assigned groups (KIP-848), for Kafka and native clients
//! - [`assignor`]: their default assignment strategy
//! - [`classic`]: Kafka's classic groups, with client-side assignment
//! - [`transactions`]: transactional ids
//! - `offsets`, `kafka_commits`, `retention`: committed offsets, their validation and expiry
//! - `admin`: listing, describing and deleting groups
//! - `shares`: per-user limits
//! - `records`: the format of `__consumer_offsets`
//!
//! A group with members has exactly one type; committed offsets are common to all types. The
//! constants below bound all state. At a limit, requests are rejected and nothing is evicted.

mod admin;
pub mod assignor;
pub mod classic;
pub mod consumer;
mod error;
mod import;
mod kafka_commits;
mod offsets;
pub mod pattern;
mod records;
mod retention;
mod shares;
#[cfg(test)]
mod tests;
pub mod transactions;

pub use consumer::native::{HEARTBEAT_MS, HEARTBEAT_WAITING_MS, REVOKE_MS_MAX};
pub use error::Refused;
pub use import::CommittedOffset;
pub use offsets::Commit;
pub use retention::Retention;

use millpond_metadata::keyed::{BadRecord, Record};
use millpond_wire::messages::TopicPartitions;
use offsets::{GROUP_BYTES, GroupOffsets, OFFSET_BYTES, key, offset_bytes};
use records::{Entry, Key};
use retention::Usage;
use shares::Resource;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

/// Maximum number of groups with members.
pub const GROUPS_MAX: usize = 10_000;
/// Maximum number of members in one group.
pub const MEMBERS_PER_GROUP_MAX: usize = 1_000;
/// Maximum number of members across all groups.
pub const MEMBERS_MAX: usize = 20_000;
/// Maximum number of topics that one member may subscribe to.
pub const TOPICS_PER_MEMBER_MAX: usize = 1_000;
/// Maximum number of offsets in one commit, whose records must fit into one batch.
pub const OFFSETS_PER_COMMIT_MAX: usize = 1_000;
/// Maximum total metadata size of one commit, in bytes, so that it fits into one batch.
pub const METADATA_PER_COMMIT_BYTES_MAX: usize = 256 * 1024;
/// Longest name of a group, a member or a client, in bytes.
pub const NAME_BYTES_MAX: usize = 255;
/// Maximum metadata size of one committed offset, in bytes.
pub const METADATA_BYTES_MAX: usize = 4_096;
/// Default session timeout, in ms.
pub const SESSION_MS_DEFAULT: u32 = 45_000;
/// Shortest session timeout, in ms.
pub const SESSION_MS_MIN: u32 = 1_000;
/// Longest session timeout, in ms.
pub const SESSION_MS_MAX: u32 = 1_800_000;

/// Maximum epoch base. Leaves headroom for all future epochs and keeps them exactly representable
/// as floats.
pub const EPOCHS_AFTER_MAX: u64 = (1 << 48) - 1;

/// Member epoch that signals leaving the group.
const LEAVE: i64 = -1;

/// A partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Part {
    /// Topic.
    pub topic: Arc<str>,
    /// Number.
    pub partition: u32,
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// The topic metadata that the coordinator needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicView {
    /// Distinguishes a recreated topic from its predecessor.
    pub topic_id: u64,
    /// Number of partitions.
    pub partitions: u32,
}

/// Topic metadata by name.
type Topics = BTreeMap<Arc<str>, TopicView>;

/// Returns the `__consumer_offsets` partition that holds a group's state. `partitions` is at
/// least 1.
#[must_use]
pub fn partition_of(group: &str, partitions: u32) -> u32 {
    // FNV-1a. The hash is part of the storage format, since it determines where offsets are found.
    let hash = group
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |h, b| (h ^ u64::from(b)).wrapping_mul(0x0100_0000_01b3));
    (hash % u64::from(partitions.max(1))) as u32
}

/// A member removed by [`Coordinator::expire`], for logging.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expired {
    /// Its group.
    pub group: String,
    /// Its id.
    pub member: String,
}

/// A limit that has been reached.
#[derive(Clone, Copy)]
struct Full {
    what: &'static str,
    max: usize,
}

impl From<Full> for Refused {
    fn from(Full { what, max }: Full) -> Self {
        Self::Full { what, max }
    }
}

impl From<Full> for classic::Refused {
    fn from(Full { what, max }: Full) -> Self {
        Self::Full { what, max }
    }
}

/// All groups of one partition of `__consumer_offsets`.
#[derive(Debug, Default)]
pub struct Coordinator {
    topics: BTreeMap<Arc<str>, TopicView>,
    /// The topics of native groups, in which a recreated topic keeps its id.
    native_topics: Topics,
    /// Classic groups.
    classic: BTreeMap<String, classic::Group>,
    /// Classic groups whose records list members that have left.
    classic_changed: BTreeSet<String>,
    /// Server-assigned groups, of Kafka or of native clients.
    consumer: BTreeMap<String, consumer::Group>,
    /// KIP-848 records that need to be written.
    consumer_changed: BTreeSet<consumer::Changed>,
    offsets: BTreeMap<String, GroupOffsets>,
    /// Pending transactional offsets, by group, partition and producer id.
    pending: BTreeMap<String, BTreeMap<(Part, u64), records::Pending>>,
    /// See [`Coordinator::ends`].
    ends: u64,
    transactions: BTreeMap<String, transactions::Transaction>,
    /// Transactional ids with unpersisted changes.
    transactions_changed: BTreeSet<String>,
    /// Estimated memory use of `transactions`, in bytes.
    transactions_bytes: usize,
    /// Committer and sequence number of non-member commits that are appended but not yet applied.
    written: BTreeMap<Key, (u64, u64)>,
    /// Time and offset of the commits from other regions that are decided but not yet applied.
    /// After a failed append, the repeated import or the next commit removes the entry.
    importing: BTreeMap<Key, (i64, u64)>,
    /// Estimated memory use of committed and pending offsets, in bytes.
    offsets_bytes: usize,
    /// Memory limit for members and offsets together, in bytes; unlimited by default.
    bytes_max: Option<usize>,
    /// The newest epoch issued to a native member.
    last_epoch: i64,
    is_loaded: bool,
    retention: Retention,
    usage: Usage,
    /// Per-user accounting of groups.
    shares: shares::Shares,
}

impl Coordinator {
    /// Creates an empty coordinator whose epochs start at 1.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty coordinator whose epochs start after `base`.
    ///
    /// After a failover `base` is random and thus far from the previous coordinator's epochs. A
    /// request with an old epoch may still arrive after the member has rejoined.
    #[must_use]
    pub fn with_epochs_after(base: u64) -> Self {
        let last_epoch = i64::try_from(base.min(EPOCHS_AFTER_MAX)).expect("the constant fits");
        Self { last_epoch, ..Self::default() }
    }

    /// Sets the approximate memory limit for members and offsets. Above it, requests that would add
    /// state are rejected.
    pub fn bound_bytes(&mut self, bytes_max: usize) {
        self.bytes_max = Some(bytes_max);
    }

    /// Returns the estimated memory use of members, offsets and transactions, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let classic: usize = self.classic.values().map(|group| group.bytes).sum();
        let consumer: usize = self.consumer.values().map(|group| group.bytes).sum();
        let offsets = self.offsets_bytes + self.offsets.len() * GROUP_BYTES + self.usage.bytes();
        offsets + self.transactions_bytes + classic + consumer
    }

    /// Returns the number of groups with members plus the number of groups with committed offsets.
    #[must_use]
    pub fn groups(&self) -> usize {
        self.classic.len() + self.consumer.len() + self.offsets.len()
    }

    /// Returns an upper bound on the members, owned partitions and offsets of any one group.
    /// Classic member metadata counts as the number of offsets of equal size.
    #[must_use]
    pub fn largest(&self) -> usize {
        let offsets = self.offsets.values().map(BTreeMap::len).max().unwrap_or(0);
        let classic = self
            .classic
            .values()
            .map(|group| group.member_count() + group.bytes / OFFSET_BYTES)
            .max()
            .unwrap_or(0);
        let consumer = self.consumer.values().map(consumer::Group::entry_count).max().unwrap_or(0);
        offsets + classic.max(consumer)
    }

    fn bytes_left(&self) -> usize {
        self.bytes_max.map_or(usize::MAX, |max| max.saturating_sub(self.bytes()))
    }

    fn memory_limit_error(&self) -> Full {
        Full {
            what: "bytes for members and committed offsets",
            max: self.bytes_max.unwrap_or(usize::MAX),
        }
    }

    /// Sets the current topics, excluding internal ones, and returns tombstones for the offsets of
    /// deleted topics.
    ///
    /// Such offsets are hidden immediately, so the tombstones may be written later and in several
    /// batches. Each batch must pass through [`Coordinator::still_stale`] right before it is
    /// appended.
    ///
    /// The first call scans all offsets and must follow the replay. Later calls consider only
    /// changed topics.
    pub fn set_topics(&mut self, topics: BTreeMap<Arc<str>, TopicView>) -> Vec<Record> {
        let deleted = self.topics.keys().filter(|name| !topics.contains_key(*name));
        let mut changes: Vec<_> = deleted.map(|name| (Arc::clone(name), None)).collect();
        changes.extend(topics.into_iter().map(|(name, view)| (name, Some(view))));
        self.update_topics(changes)
    }

    /// Like [`Coordinator::set_topics`], for some topics only. `None` stands for a deleted one.
    pub fn update_topics(&mut self, topics: Vec<(Arc<str>, Option<TopicView>)>) -> Vec<Record> {
        let was_loaded = std::mem::replace(&mut self.is_loaded, true);
        let (mut changed, mut gone) = (false, BTreeSet::new());
        for (name, view) in topics {
            let before = match view {
                Some(view) => self.topics.insert(Arc::clone(&name), view),
                None => self.topics.remove(&name),
            };
            changed |= before != view;
            if before.is_some_and(|old| view.is_none_or(|new| new.topic_id != old.topic_id)) {
                gone.insert(name);
            }
        }
        if !was_loaded || changed {
            self.consumer_topics_changed();
        }
        if was_loaded && gone.is_empty() {
            return Vec::new();
        }
        let hit = |part: &Part| !was_loaded || gone.contains(&part.topic);
        let mut tombstones = Vec::new();
        for (group, offsets) in &self.offsets {
            let stale =
                offsets.iter().filter(|(part, value)| hit(part) && !self.is_current(part, value));
            tombstones.extend(stale.map(|(part, _)| records::write(&key(group, part), None)));
        }
        tombstones
    }

    /// Removes members whose session has expired.
    pub fn expire(&mut self, now_ms: u64) -> Vec<Expired> {
        let mut expired = self.expire_classic(now_ms);
        expired.extend(self.expire_consumers(now_ms));
        self.shares.expire(now_ms);
        expired
    }

    /// Removes the members of one group whose session has expired.
    pub fn expire_group(&mut self, now_ms: u64, group: &str) -> Vec<Expired> {
        let mut expired = self.tick(now_ms, group);
        expired.extend(self.expire_consumers_of(now_ms, group));
        expired
    }

    /// Writes all queued changes of Kafka groups and transactions by passing batches to `put`. A
    /// batch that `put` rejects stays queued for the next call.
    pub fn write_changed<E>(
        &mut self,
        mut put: impl FnMut(Vec<Record>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.write_consumers(&mut put)?;
        self.write_usage(&mut put)?;
        while !self.classic_changed.is_empty() {
            let (count, records) = self.classic_to_write();
            put(records)?;
            (0..count).for_each(|_| drop(self.classic_changed.pop_first()));
        }
        while !self.transactions_changed.is_empty() {
            let records = self.transactions_to_write();
            let count = records.len();
            put(records)?;
            (0..count).for_each(|_| drop(self.transactions_changed.pop_first()));
        }
        Ok(())
    }

    /// Applies one record of `__consumer_offsets`. A `None` value is a tombstone.
    pub fn apply(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), BadRecord> {
        match records::read(key, value)? {
            Entry::Offset(key, value) => self.apply_offset(key, value),
            Entry::Group(name, stored) => self.apply_group(name, stored),
            Entry::Epoch(name, stored) => self.apply_epoch(name, stored),
            Entry::Member(name, id, stored) => return self.apply_member(key, name, &id, stored),
            Entry::Transaction(id, stored) => return self.apply_transaction(key, &id, stored),
            Entry::Pending(key, value) => self.apply_pending(key, value),
            Entry::Usage(name, stored) => self.apply_usage(&name, stored),
        }
        Ok(())
    }

    /// Panics if an invariant is broken; run after every step in tests and simulation.
    pub fn check(&self) {
        for (name, group) in &self.classic {
            assert!(!group.is_dead(), "empty group {name} was not removed");
            group.check();
        }
        for (name, group) in &self.consumer {
            assert!(!group.members.is_empty(), "empty group {name} was not removed");
            assert!(!self.classic.contains_key(name), "{name} has more than one group type");
            group.check(self.topics_of(group));
        }
        let offsets =
            self.offsets.values().flat_map(BTreeMap::values).map(|value| offset_bytes(value));
        let pending = self
            .pending
            .values()
            .flat_map(BTreeMap::values)
            .map(|pending| offset_bytes(&pending.value));
        assert_eq!(
            offsets.chain(pending).sum::<usize>(),
            self.offsets_bytes,
            "the memory accounting of offsets is exact"
        );
        assert!(self.offsets.values().all(|p| !p.is_empty()), "empty offset maps are removed");
    }

    /// Checks that a member can be added to `group`, which need not exist.
    fn check_capacity(&self, group: &str) -> Result<(), Full> {
        let full = |what, max| Err(Full { what, max });
        match self.members_of(group) {
            0 if self.groups_with_members() >= GROUPS_MAX => return full("groups", GROUPS_MAX),
            0 => self.check_owner_share(group, Resource::Groups)?,
            MEMBERS_PER_GROUP_MAX.. => return full("members of a group", MEMBERS_PER_GROUP_MAX),
            _ => {}
        }
        if self.members() >= MEMBERS_MAX {
            return full("members", MEMBERS_MAX);
        }
        self.check_owner_share(group, Resource::Members)
    }

    /// Checks that `group` may use more memory, and returns the number of free bytes.
    fn check_memory(&self, group: &str) -> Result<usize, Full> {
        self.check_owner_share(group, Resource::Bytes)?;
        match self.bytes_left() {
            0 => Err(self.memory_limit_error()),
            left => Ok(left),
        }
    }

    /// Returns the number of members of a group, including pending ones.
    fn members_of(&self, group: &str) -> usize {
        self.classic.get(group).map_or(0, classic::Group::member_count)
            + self.consumer.get(group).map_or(0, |group| group.members.len())
    }

    /// Returns the number of members of a group, excluding pending ones.
    fn joined_members(&self, group: &str) -> usize {
        self.classic.get(group).map_or(0, |group| group.members.len())
            + self.consumer.get(group).map_or(0, |group| group.members.len())
    }

    fn groups_with_members(&self) -> usize {
        self.classic.len() + self.consumer.len()
    }

    /// Returns the number of members across all groups.
    fn members(&self) -> usize {
        let classic: usize = self.classic.values().map(classic::Group::member_count).sum();
        let consumer: usize = self.consumer.values().map(|g| g.members.len()).sum();
        classic + consumer
    }

    /// Returns the topic name, sharing the allocation in `topics` if the topic exists.
    fn interned(&self, topic: &str) -> Arc<str> {
        self.topics.get_key_value(topic).map_or_else(|| topic.into(), |(name, _)| Arc::clone(name))
    }
}

fn check_name(what: &'static str, name: &str) -> Result<(), Refused> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        let must = format!("1 to {NAME_BYTES_MAX} bytes long");
        return Err(Refused::Invalid { what, must, actual: format!("{} bytes", name.len()) });
    }
    Ok(())
}

fn at_most(what: &'static str, is: usize, max: usize) -> Result<(), Refused> {
    if is > max {
        return Err(Refused::Invalid {
            what,
            must: format!("at most {max}"),
            actual: is.to_string(),
        });
    }
    Ok(())
}

/// Groups sorted partitions by topic.
pub fn to_wire<'a>(parts: impl IntoIterator<Item = &'a Part>) -> Vec<TopicPartitions> {
    let mut topics: Vec<TopicPartitions> = Vec::new();
    for part in parts {
        match topics.last_mut() {
            Some(t) if t.topic == *part.topic => t.partitions.push(part.partition),
            _ => topics.push(TopicPartitions {
                topic: part.topic.to_string(),
                partitions: vec![part.partition],
            }),
        }
    }
    topics
}
