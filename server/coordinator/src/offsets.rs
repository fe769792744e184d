//! Committed offsets: validation of commits, their records, and the in-memory state.
//!
//! A commit is validated here, written and synced by the node, and only then applied. Offsets refer
//! to their topic by id. Those of a deleted topic are hidden at once, and their tombstones are
//! written later.

use crate::{
    Coordinator, Full, METADATA_BYTES_MAX, METADATA_PER_COMMIT_BYTES_MAX, OFFSETS_PER_COMMIT_MAX,
    Part, Refused, at_most, check_name, classic,
    consumer::NativeEpochs,
    records::{self, Entry, Key, Value},
};
use millpond_metadata::keyed::Record;
use millpond_wire::messages::{
    CommitFailure, CommitOffsets, CommitOffsetsReply, FetchOffsets, FetchOffsetsReply, Position,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Memory per committed offset, excluding its metadata, in bytes.
pub(crate) const OFFSET_BYTES: usize = 256;
/// Fixed memory overhead of a group with committed offsets, in bytes.
pub(crate) const GROUP_BYTES: usize = 512;

/// The offset that stands for a deletion, in a topic that other regions have too. No client sees
/// it, and it expires like any other. To Kafka it is a negative offset that no client uses.
pub(crate) const DELETED: u64 = u64::from_be_bytes(*b"\x80deleted");

/// Committed offsets of one group. Values are boxed because most groups have few, while a B-tree
/// node reserves space for eleven.
pub(crate) type GroupOffsets = BTreeMap<Part, Box<Value>>;

/// Commit time and optional client-specified expiry time, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CommitTime {
    pub(crate) at_ms: i64,
    pub(crate) expires_ms: Option<i64>,
    /// As in [`Value`].
    pub(crate) producer_id: Option<u64>,
}

pub(crate) fn offset_bytes(value: &Value) -> usize {
    OFFSET_BYTES + value.metadata.len()
}

/// Returns whether a consumer can read from this offset.
///
/// Kafka clients also commit negative offsets, such as -1 and -2 to reset a group. These are stored
/// in two's complement and returned unchanged to Kafka clients; other clients see no committed
/// offset.
fn is_readable(offset: u64) -> bool {
    i64::try_from(offset).is_ok()
}

/// A validated commit: the records to write and the reply to send once they are synced.
#[must_use = "a commit takes effect only when its records are synced and applied"]
#[derive(Clone, Debug, PartialEq)]
pub struct Commit {
    /// Records to append as one batch. Empty if every offset was rejected.
    pub records: Vec<Record>,
    /// To be sent after the sync.
    pub reply: CommitOffsetsReply,
}

impl Coordinator {
    /// Validates a commit. Rejected offsets are listed in the reply; the whole request fails if the
    /// sender may not commit.
    pub fn commit(&self, now_ms: i64, request: &CommitOffsets) -> Result<Commit, Refused> {
        check_name("the group", &request.group)?;
        let metadata: usize = request.offsets.iter().map(|p| p.metadata.len()).sum();
        at_most("offsets in a commit", request.offsets.len(), OFFSETS_PER_COMMIT_MAX)?;
        at_most("bytes of metadata in a commit", metadata, METADATA_PER_COMMIT_BYTES_MAX)?;
        if let Some(position) =
            request.offsets.iter().find(|position| !is_readable(position.offset))
        {
            return Err(Refused::Invalid {
                what: "an offset",
                must: format!("at most {}", i64::MAX),
                actual: position.offset.to_string(),
            });
        }
        let member = self.committer(request)?;
        Ok(self.commit_by(CommitTime { at_ms: now_ms, ..CommitTime::default() }, request, member))
    }

    /// Fails if the group has no offset in a partition, and no memory for one.
    pub fn check_room(
        &self,
        group: &str,
        topic: &str,
        partition: u32,
    ) -> Result<(), classic::Refused> {
        let part = Part { topic: self.interned(topic), partition };
        let is_known = self.offsets.get(group).is_some_and(|all| all.contains_key(&part));
        if is_known { Ok(()) } else { Ok(self.check_memory(group).map(drop)?) }
    }

    /// Returns the commit of those offsets that are beyond the group's. It needs no member.
    ///
    /// They belong to a transaction that has committed, after [`Coordinator::check_room`]. So no
    /// limit refuses them, and they never expire.
    pub fn advance(&self, now_ms: i64, request: &CommitOffsets) -> Commit {
        let mut request = request.clone();
        let known = self.offsets.get(&request.group);
        request.offsets.retain(|new| {
            let part = Part { topic: self.interned(&new.topic), partition: new.partition };
            let old = known.and_then(|all| all.get(&part)).filter(|it| self.is_current(&part, it));
            old.is_none_or(|old| !is_readable(old.offset) || old.offset < new.offset)
        });
        let time = CommitTime { at_ms: now_ms, expires_ms: Some(i64::MAX), producer_id: Some(0) };
        self.commit_within(Ok(usize::MAX), time, &request, None)
    }

    /// Validates each offset of a commit whose sender is already validated.
    pub(crate) fn commit_by(
        &self,
        time: CommitTime,
        request: &CommitOffsets,
        member: Option<&NativeEpochs>,
    ) -> Commit {
        self.commit_within(self.check_memory(&request.group), time, request, member)
    }

    fn commit_within(
        &self,
        mut bytes_left: Result<usize, Full>,
        time: CommitTime,
        request: &CommitOffsets,
        member: Option<&NativeEpochs>,
    ) -> Commit {
        let mut commit = Commit { records: Vec::new(), reply: CommitOffsetsReply::default() };
        for (number, position) in request.offsets.iter().enumerate() {
            match self.offset_record(time, request, member, position, &mut bytes_left) {
                Ok(record) => commit.records.extend(record),
                Err(refused) => commit.reply.failures.push(CommitFailure {
                    position: number as u32,
                    failure: Some(refused.failure()),
                }),
            }
        }
        commit
    }

    /// Registers appended commit records, so that an older commit from the same client cannot
    /// follow them.
    pub fn written(&mut self, records: &[Record]) {
        for record in records {
            if let Ok(Entry::Offset(key, Some(value))) =
                records::read(&record.key, record.value.as_deref())
                && value.committer != 0
            {
                self.written.insert(key, (value.committer, value.sequence));
            }
        }
    }

    /// Applies a committed offset record.
    pub(crate) fn apply_offset(&mut self, key: Key, value: Option<Value>) {
        if value
            .as_ref()
            .is_some_and(|value| self.written.get(&key) == Some(&(value.committer, value.sequence)))
        {
            self.written.remove(&key);
        }
        let applied = value.as_ref().map(|value| (value.committed_ms, value.offset));
        if self.importing.get(&key).is_some_and(|importing| Some(*importing) <= applied) {
            self.importing.remove(&key);
        }
        let part = Part { topic: self.interned(&key.topic), partition: key.partition };
        let offsets = self.offsets.entry(key.group.clone()).or_default();
        let added = value.as_ref().map_or(0, offset_bytes);
        let replaced = match value {
            Some(value) => offsets.insert(part, Box::new(value)),
            None => offsets.remove(&part),
        };
        self.offsets_bytes =
            self.offsets_bytes + added - replaced.as_ref().map_or(0, |value| offset_bytes(value));
        if offsets.is_empty() {
            self.offsets.remove(&key.group);
        }
    }

    /// All committed offsets of a group as Kafka's clients have committed them, negative ones
    /// included.
    #[must_use]
    pub fn fetch_all_offsets(&self, group: &str) -> FetchOffsetsReply {
        FetchOffsetsReply { offsets: self.current_offsets(group).collect() }
    }

    /// The committed offsets of a group from which a consumer can read.
    #[must_use]
    pub fn fetch_offsets(&self, request: &FetchOffsets) -> FetchOffsetsReply {
        let requested: BTreeSet<(&str, u32)> = request
            .partitions
            .iter()
            .flat_map(|t| t.partitions.iter().map(|p| (t.topic.as_str(), *p)))
            .collect();
        let all = self.readable_offsets(&request.group);
        let wanted = all.filter(|p| {
            request.partitions.is_empty() || requested.contains(&(p.topic.as_str(), p.partition))
        });
        FetchOffsetsReply { offsets: wanted.collect() }
    }

    /// Filters tombstones from [`Coordinator::set_topics`] down to those whose offsets still belong
    /// to deleted topics.
    #[must_use]
    pub fn still_stale(&self, tombstones: &[Record]) -> Vec<Record> {
        let is_stale = |record: &&Record| {
            let Ok(Entry::Offset(Key { group, topic, partition }, _)) =
                records::read(&record.key, None)
            else {
                return false;
            };
            let part = Part { topic: self.interned(&topic), partition };
            self.offsets
                .get(&group)
                .and_then(|offsets| offsets.get(&part))
                .is_some_and(|value| !self.is_current(&part, value))
        };
        tombstones.iter().filter(is_stale).cloned().collect()
    }

    /// Validates and returns the committing member; `None` for a non-member commit.
    fn committer(&self, request: &CommitOffsets) -> Result<Option<&NativeEpochs>, Refused> {
        if !request.member_id.is_empty() {
            return self.native_committer(request).map(Some);
        }
        match self.joined_members(&request.group) {
            0 => Ok(None),
            members => Err(Refused::NotEmpty { group: request.group.clone(), members }),
        }
    }

    fn offset_record(
        &self,
        time: CommitTime,
        request: &CommitOffsets,
        member: Option<&NativeEpochs>,
        position: &Position,
        bytes_left: &mut Result<usize, Full>,
    ) -> Result<Option<Record>, Refused> {
        let Position { topic, partition, offset, metadata, leader_epoch } = position;
        at_most("bytes of metadata", metadata.len(), METADATA_BYTES_MAX)?;
        let (name, view) = self
            .topics
            .get_key_value(&**topic)
            .filter(|(_, view)| *partition < view.partitions)
            .ok_or_else(|| Refused::UnknownPartition {
                topic: topic.clone(),
                partition: *partition,
            })?;
        let part = Part { topic: Arc::clone(name), partition: *partition };
        if let Some(epochs) = member {
            self.accept_native_commit(epochs, request, &part)?;
        }
        let non_member_id =
            if member.is_none() && request.sequence > 0 { request.committer } else { 0 };
        let sequence = if non_member_id == 0 { 0 } else { request.sequence };
        let known = self.offsets.get(&request.group).and_then(|p| p.get(&part));
        // Other regions order the commits by their times, also if this clock is behind.
        let key = key(&request.group, &part);
        let latest = known.map(|it| (it.committed_ms, it.offset));
        let latest = latest.max(self.importing.get(&key).copied());
        let ahead_ms = latest.filter(|it| *it > (time.at_ms, *offset)).map(|(ms, _)| ms);
        let value = Value {
            offset: *offset,
            metadata: metadata.clone(),
            topic_id: view.topic_id,
            committer: non_member_id,
            sequence,
            leader_epoch: *leader_epoch,
            committed_ms: ahead_ms.map_or(time.at_ms, |ms| ms.saturating_add(1)),
            expires_ms: time.expires_ms,
            producer_id: time.producer_id,
            is_imported: false,
        };
        let more =
            offset_bytes(&value).saturating_sub(known.map_or(0, |value| offset_bytes(value)));
        if more > 0 {
            *bytes_left = Ok((*bytes_left)?.checked_sub(more).ok_or(self.memory_limit_error())?);
        }
        let newest = self
            .written
            .get(&key)
            .copied()
            .or_else(|| known.map(|value| (value.committer, value.sequence)));
        if non_member_id != 0
            && newest
                .is_some_and(|(committer, newest)| committer == non_member_id && newest > sequence)
        {
            // Report success, as if this commit had been applied before the newer one.
            return Ok(None);
        }
        Ok(Some(records::write(&key, Some(&value))))
    }

    pub(crate) fn readable_offsets(&self, group: &str) -> impl Iterator<Item = Position> {
        self.current_offsets(group).filter(|position| is_readable(position.offset))
    }

    /// Returns the offsets of a group that are not [`DELETED`].
    pub(crate) fn offsets_of(&self, group: &str) -> impl Iterator<Item = (&Part, &Value)> {
        let all = self.offsets.get(group).into_iter().flatten();
        all.map(|(part, value)| (part, &**value)).filter(|(_, value)| value.offset != DELETED)
    }

    pub(crate) fn has_offsets(&self, group: &str) -> bool {
        self.offsets_of(group).next().is_some()
    }

    fn current_offsets(&self, group: &str) -> impl Iterator<Item = Position> {
        let offsets = self.offsets_of(group);
        offsets.filter(|(part, value)| self.is_current(part, value)).map(|(part, value)| Position {
            topic: part.topic.to_string(),
            partition: part.partition,
            offset: value.offset,
            metadata: value.metadata.clone(),
            leader_epoch: value.leader_epoch,
        })
    }

    pub(crate) fn is_current(&self, part: &Part, value: &Value) -> bool {
        self.topics.get(&part.topic).is_some_and(|view| view.topic_id == value.topic_id)
    }
}

pub(crate) fn key(group: &str, part: &Part) -> Key {
    Key { group: group.to_owned(), topic: part.topic.to_string(), partition: part.partition }
}
