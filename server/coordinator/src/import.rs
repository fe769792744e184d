//! Takes over the offsets that a group has committed in another region. The latest commit wins.
//!
//! The offset of a transaction belongs to that transaction's results. So it replaces any other, and
//! the group's members must join again: what they have loaded is outdated.
//!
//! A tombstone has no time, so another region's commit would bring a deleted offset back. Where
//! other regions have the topic, the deletion is therefore a commit of [`DELETED`].

use crate::{
    Coordinator, Part, check_name,
    classic::LeavingMember,
    offsets::{DELETED, key},
    records::{self, Entry, Value},
};
use millpond_metadata::keyed::Record;
use millpond_wire::messages::Position;

/// The offsets that one call renews. With the largest metadata they still fit into a batch.
const RENEWED_MAX: usize = 100;

/// An offset as a record of `__consumer_offsets` has it.
#[derive(Clone, Debug, PartialEq)]
pub struct CommittedOffset {
    /// The group.
    pub group: String,
    /// The offset, without a leader epoch: each region has its own.
    pub position: Position,
    /// When it was committed, in milliseconds since 1970.
    pub committed_ms: i64,
    /// Set if a transaction has committed it: the id of its producer, or 0 for one on documents.
    pub producer_id: Option<u64>,
    /// Whether it was committed in another region than that of the record.
    pub is_imported: bool,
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
        let Value { committed_ms, producer_id, is_imported, topic_id, .. } = value;
        Some((
            Self { group: key.group, position, committed_ms, producer_id, is_imported },
            topic_id,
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

    /// Returns the record of an offset from another region, which is `None` unless that is later
    /// than the group's own. One with a producer id is always taken.
    ///
    /// # Errors
    /// While it cannot be taken over: the group has members here, which have positions of their
    /// own; the partition is not known yet; or a later import is not applied yet.
    pub fn import(&mut self, offset: &CommittedOffset) -> Result<Option<Record>, Deferred> {
        let &CommittedOffset { ref group, ref position, committed_ms, producer_id, .. } = offset;
        let part = Part { topic: self.interned(&position.topic), partition: position.partition };
        let known = self.offsets.get(group).and_then(|all| all.get(&part));
        let known =
            known.filter(|it| self.is_current(&part, it)).map(|it| (it.committed_ms, it.offset));
        let (key, rank) = (key(group, &part), (committed_ms, position.offset));
        let is_stale =
            if producer_id.is_some() { known == Some(rank) } else { known >= Some(rank) };
        if is_stale || check_name("the group", group).is_err() {
            return Ok(None);
        }
        let view = self.topics.get(&part.topic).filter(|it| part.partition < it.partitions);
        let is_possible = self.importing.get(&key).is_none_or(|later| *later <= rank)
            && self.joined_members(group) == 0
            && (known.is_some() || self.check_memory(group).is_ok());
        let view = view.filter(|_| is_possible || producer_id.is_some()).ok_or(Deferred)?;
        let value = Value {
            offset: position.offset,
            metadata: position.metadata.clone(),
            topic_id: view.topic_id,
            committed_ms,
            // As in the region of a transaction on documents, its offset does not expire.
            expires_ms: (producer_id == Some(0)).then_some(i64::MAX),
            producer_id,
            is_imported: true,
            ..Value::default()
        };
        let record = records::write(&key, Some(&value));
        self.importing.insert(key, rank);
        Ok(Some(record))
    }

    /// Returns new commits of the old offsets that members here rely on, in the topics whose ids
    /// `is_replicated` accepts. Other regions see no members, and would let them expire.
    pub fn renew_offsets(&self, now_ms: i64, is_replicated: impl Fn(u64) -> bool) -> Vec<Record> {
        let old_ms = now_ms.saturating_sub(self.retention.offsets_ms / 4);
        let mut records = Vec::new();
        for (group, offsets) in self.offsets.iter().filter(|(group, _)| self.has_members(group)) {
            let is_due = |(part, it): &(&Part, &Value)| {
                it.committed_ms < old_ms
                    && it.expires_ms.is_none()
                    && it.offset != DELETED
                    && is_replicated(it.topic_id)
                    && !self.is_pending(group, part)
            };
            let due = offsets.iter().map(|(part, it)| (part, &**it)).filter(is_due);
            records.extend(due.take(RENEWED_MAX - records.len()).map(|(part, old)| {
                let new = Value {
                    committed_ms: now_ms,
                    producer_id: None,
                    is_imported: false,
                    ..old.clone()
                };
                records::write(&key(group, part), Some(&new))
            }));
        }
        records
    }

    /// Removes the members of a group that have joined through Kafka's protocol.
    pub fn expel(&mut self, now_ms: u64, group: &str) {
        let classic =
            self.described(group).into_iter().flat_map(|it| it.members).map(|it| it.member);
        let others = self.described_consumer(group).into_iter().flat_map(|it| it.members);
        let all = classic.chain(others.map(|it| it.member));
        let leaving = Vec::from_iter(all.map(|member| LeavingMember { member, instance: None }));
        if !leaving.is_empty() {
            // Each of them is a member, so none is refused.
            let _ = self.leave_classic(now_ms, group, &leaving);
        }
    }
}

/// An offset of another region cannot be taken over at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deferred;
