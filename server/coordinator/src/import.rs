//! Takes over the offsets that a group has committed in another region. The latest commit wins.
//!
//! A tombstone has no time, so another region's commit would bring a deleted offset back. Where
//! other regions have the topic, the deletion is therefore a commit of [`DELETED`].

use crate::{
    Commit, Coordinator, Part, check_name,
    offsets::{CommitTime, DELETED, key},
    records::{self, Entry, Value},
};
use millpond_metadata::keyed::Record;
use millpond_wire::messages::{CommitOffsets, Position};

/// An offset as a record of `__consumer_offsets` has it.
#[derive(Clone, Debug, PartialEq)]
pub struct CommittedOffset {
    /// The group.
    pub group: String,
    /// The offset, without a leader epoch: each region has its own.
    pub position: Position,
    /// When it was committed, in milliseconds since 1970.
    pub committed_ms: i64,
}

impl CommittedOffset {
    /// Decodes a record. Returns the offset and the id of its topic; `None` for any other record.
    #[must_use]
    pub fn read(key: &[u8], value: Option<&[u8]>) -> Option<(Self, u64)> {
        let Ok(Entry::Offset(key, Some(value))) = records::read(key, value) else { return None };
        let position = Position {
            topic: key.topic,
            partition: key.partition,
            offset: value.offset,
            metadata: value.metadata,
            leader_epoch: None,
        };
        Some((
            Self { group: key.group, position, committed_ms: value.committed_ms },
            value.topic_id,
        ))
    }
}

impl Coordinator {
    /// Replaces the tombstones of offsets in the topics whose ids `is_replicated` accepts with
    /// commits that delete them in all regions.
    pub fn delete_everywhere(
        &self,
        now_ms: i64,
        tombstones: &mut [Record],
        is_replicated: impl Fn(u64) -> bool,
    ) {
        for record in tombstones {
            let Ok(Entry::Offset(key, _)) = records::read(&record.key, None) else { continue };
            let part = Part { topic: self.interned(&key.topic), partition: key.partition };
            let old = self.offsets.get(&key.group).and_then(|all| all.get(&part));
            let Some(old) = old.filter(|old| is_replicated(old.topic_id)) else { continue };
            let importing_ms = self.importing.get(&key).map_or(0, |(ms, _)| *ms);
            let committed_ms = now_ms.max(old.committed_ms.max(importing_ms).saturating_add(1));
            let topic_id = old.topic_id;
            let deleted = Value { offset: DELETED, topic_id, committed_ms, ..Value::default() };
            *record = records::write(&key, Some(&deleted));
        }
    }

    /// Returns the commit of an offset from another region, which is empty unless that is later
    /// than the group's own. Returns `None` while it cannot be taken over: the group has members
    /// here, which have positions of their own; the partition is not known yet; or a later import is
    /// not applied yet.
    #[must_use]
    pub fn import(&mut self, offset: &CommittedOffset) -> Option<Commit> {
        let CommittedOffset { group, position, committed_ms } = offset;
        let part = Part { topic: self.interned(&position.topic), partition: position.partition };
        let known = self.offsets.get(group).and_then(|all| all.get(&part));
        let known = known.filter(|it| self.is_current(&part, it));
        let (key, rank) = (key(group, &part), (*committed_ms, position.offset));
        let is_stale = known.is_some_and(|known| (known.committed_ms, known.offset) >= rank);
        if !is_stale && self.importing.get(&key).is_some_and(|later| *later > rank) {
            return None;
        }
        let mut request = CommitOffsets { group: group.clone(), ..CommitOffsets::default() };
        if !is_stale && check_name("the group", group).is_ok() {
            request.offsets.push(position.clone());
        }
        let time = CommitTime { at_ms: *committed_ms, expires_ms: None };
        let commit = self.commit_by(time, &request, None);
        let is_possible = is_stale || self.joined_members(group) == 0;
        let commit = (is_possible && commit.reply.failures.is_empty()).then_some(commit)?;
        if !commit.records.is_empty() {
            self.importing.insert(key, rank);
        }
        Some(commit)
    }
}
