//! Adapter from the native protocol to KIP-848 groups.
//!
//! Assignment, reconciliation and expiry are those of [`Group`]. The adapter covers the
//! differences:
//!
//! - Native requests can be delayed and duplicated. Only a heartbeat with the member's current
//!   [`NativeEpochs`] epoch reports its owned partitions to the group.
//! - Native clients identify topics by name, so a recreated topic keeps its id in native groups.
//! - Each member chooses its session timeout.
//! - Members are not persisted. After a failover their next heartbeat fails and they rejoin. Each
//!   coordinator issues different epochs ([`Coordinator::with_epochs_after`]).

use super::{
    ConsumerHeartbeat, Group, Slot, group::ValidatedFields, member::Member,
    native_epochs::NativeEpochs, with_names,
};
use crate::{
    Coordinator, LEAVE, NAME_BYTES_MAX, Part, Refused, SESSION_MS_DEFAULT, SESSION_MS_MAX,
    SESSION_MS_MIN, TOPICS_PER_MEMBER_MAX, at_most, check_name,
};
use millpond_wire::messages::{CommitOffsets, GroupHeartbeat, GroupHeartbeatReply};
use std::{collections::BTreeSet, sync::Arc};

/// Time after which a native member that has not acknowledged a revocation is removed, in ms.
pub const REVOKE_MS_MAX: u64 = 300_000;
/// Heartbeat interval of a native member that has its target assignment, in ms.
pub const HEARTBEAT_MS: u64 = 1_000;
/// Heartbeat interval of a native member that waits for partitions, in ms.
pub const HEARTBEAT_WAITING_MS: u64 = 100;

impl Coordinator {
    /// Handles a native heartbeat, including joins and leaves. `host` is for display.
    pub fn heartbeat(
        &mut self,
        now_ms: u64,
        host: &str,
        request: &GroupHeartbeat,
    ) -> Result<GroupHeartbeatReply, Refused> {
        check_name("the group", &request.group)?;
        check_name("the member id", &request.member_id)?;
        if request.member_epoch == LEAVE {
            return Ok(self.leave_native(request));
        }
        let session_ms = u64::from(validate(request)?);
        let known = self.native_sender(request)?;
        let before = known.map(|member| member.assigned.clone()).unwrap_or_default();
        let is_new = known.is_none();
        // A repeated join may be delayed, so it does not change the subscription.
        let names = (is_new || request.member_epoch != 0)
            .then(|| request.topics.iter().map(|topic| self.interned(topic)).collect());
        let validated = ValidatedFields { names, assignor: None, session_ms };
        let heartbeat = ConsumerHeartbeat {
            group: request.group.clone(),
            member: request.member_id.clone(),
            epoch: known.map_or(0, |member| member.epoch),
            rebalance_timeout_ms: Some(REVOKE_MS_MAX as u32),
            owned: known.and_then(|member| self.reported_slots(member, request)),
            client_id: request.client_id.clone(),
            host: host.to_owned(),
            ..ConsumerHeartbeat::default()
        };
        self.check_limits(&heartbeat, &validated)?;

        let group = self.consumer.entry(request.group.clone()).or_insert_with(Group::native);
        let id = request.member_id.as_str().into();
        let member = group.advance(now_ms, &id, is_new, &heartbeat, validated, &self.native_topics);

        let epochs = member.native.get_or_insert_default();
        epochs.acknowledged = epochs.acknowledged.max(request.member_epoch);
        epochs
            .ownerships
            .retain(|slot, _| member.assigned.contains(slot) || member.revoking.contains(slot));
        if is_new || member.assigned != before {
            self.last_epoch += 1;
            let assignment = with_names(&self.native_topics, member.assigned.iter());
            epochs.issue(self.last_epoch, assignment, member.assigned.difference(&before));
        }
        let interval_ms =
            if member.assigned == member.target { HEARTBEAT_MS } else { HEARTBEAT_WAITING_MS };
        let reply = GroupHeartbeatReply {
            member_epoch: epochs.current,
            assigned: epochs.assignment.clone(),
            heartbeat_ms: interval_ms.min(session_ms / 3) as u32,
        };
        self.queue_changes(&request.group);
        Ok(reply)
    }

    /// Removes a member. Leaving twice succeeds, because the first response may have been lost.
    fn leave_native(&mut self, request: &GroupHeartbeat) -> GroupHeartbeatReply {
        if self.native_member(&request.group, &request.member_id).is_ok()
            && let Some((group, topics)) = self.consumer_mut(&request.group)
        {
            group.remove(&[request.member_id.as_str().into()], topics);
            self.queue_changes(&request.group);
        }
        GroupHeartbeatReply { member_epoch: LEAVE, assigned: Vec::new(), heartbeat_ms: 0 }
    }

    /// Validates the sender of a heartbeat. Returns `None` for a new member.
    fn native_sender(&self, request: &GroupHeartbeat) -> Result<Option<&Member>, Refused> {
        let GroupHeartbeat { group, member_id, member_epoch, .. } = request;
        if self.classic.contains_key(group) || self.kafka_consumer(group).is_some() {
            return Err(Refused::WrongGroupType { group: group.clone() });
        }
        let found = self.native_member(group, member_id);
        if *member_epoch == 0 {
            return Ok(found.ok().map(|(member, _)| member));
        }
        let (member, epochs) = found?;
        if !(epochs.acknowledged..=epochs.current).contains(member_epoch) {
            return Err(fenced(group, member_id, epochs, *member_epoch));
        }
        Ok(Some(member))
    }

    /// Returns the partitions that a member may be consuming; `None` if the heartbeat predates the
    /// current assignment. Assigned partitions count even if the member has not acquired them yet.
    fn reported_slots(&self, member: &Member, request: &GroupHeartbeat) -> Option<BTreeSet<Slot>> {
        member.native.as_ref().filter(|epochs| epochs.current == request.member_epoch)?;
        let owned = request.owned.iter().flat_map(|owned| {
            owned
                .partitions
                .iter()
                .filter_map(|partition| self.native_slot(&owned.topic, *partition))
        });
        let revoking = owned.filter(|slot| member.revoking.contains(slot));
        Some(revoking.chain(member.assigned.iter().copied()).collect())
    }

    /// Validates the member and epoch of a commit.
    pub(crate) fn native_committer(
        &self,
        request: &CommitOffsets,
    ) -> Result<&NativeEpochs, Refused> {
        let (_, epochs) = self.native_member(&request.group, &request.member_id)?;
        if !(epochs.joined..=epochs.current).contains(&request.member_epoch) {
            return Err(fenced(&request.group, &request.member_id, epochs, request.member_epoch));
        }
        Ok(epochs)
    }

    /// Checks that a member has owned `part` since the commit's epoch and has sent no newer commit,
    /// and records the sequence number.
    pub(crate) fn accept_native_commit(
        &self,
        epochs: &NativeEpochs,
        request: &CommitOffsets,
        part: &Part,
    ) -> Result<(), Refused> {
        let (topic, partition) = (&*part.topic, part.partition);
        let ownership = self
            .native_slot(topic, partition)
            .and_then(|slot| epochs.ownerships.get(&slot))
            .filter(|ownership| ownership.since_epoch <= request.member_epoch)
            .ok_or_else(|| Refused::NotAssigned {
                topic: topic.into(),
                partition,
                member: request.member_id.clone(),
            })?;
        if request.sequence > 0 {
            if request.sequence < ownership.commit_sequence.get() {
                return Err(Refused::Superseded { topic: topic.into(), partition });
            }
            ownership.commit_sequence.set(request.sequence);
        }
        Ok(())
    }

    /// Updates `native_topics` from `topics`. A deleted topic stays, without partitions, while a
    /// member may be consuming it.
    pub(super) fn update_native_topics(&mut self) {
        let groups = self.consumer.values().filter(|group| group.is_native);
        let owned: BTreeSet<u64> =
            groups.flat_map(|group| group.owners.keys()).map(|slot| slot.topic_id).collect();
        self.native_topics.retain(|name, view| {
            view.partitions = 0;
            self.topics.contains_key(name) || owned.contains(&view.topic_id)
        });
        for (name, view) in &self.topics {
            self.native_topics.entry(Arc::clone(name)).or_insert(*view).partitions =
                view.partitions;
        }
    }

    fn native_slot(&self, topic: &str, partition: u32) -> Option<Slot> {
        Some(Slot { topic_id: self.native_topics.get(topic)?.topic_id, partition })
    }

    fn native_member(&self, group: &str, id: &str) -> Result<(&Member, &NativeEpochs), Refused> {
        let member = self.consumer.get(group).and_then(|group| group.members.get(id));
        member
            .and_then(|member| Some((member, member.native.as_deref()?)))
            .ok_or_else(|| Refused::UnknownMember { group: group.into(), member: id.into() })
    }
}

fn fenced(group: &str, member: &str, epochs: &NativeEpochs, received: i64) -> Refused {
    Refused::FencedMember {
        group: group.into(),
        member: member.into(),
        current: epochs.current,
        received,
    }
}

/// Validates the fields that do not depend on group state, and returns the session timeout in ms.
fn validate(request: &GroupHeartbeat) -> Result<u32, Refused> {
    at_most("topics of a member", request.topics.len(), TOPICS_PER_MEMBER_MAX)?;
    at_most("bytes of a client id", request.client_id.len(), NAME_BYTES_MAX)?;
    let timeout = if request.session_timeout_ms == 0 {
        SESSION_MS_DEFAULT
    } else {
        request.session_timeout_ms
    };
    if !(SESSION_MS_MIN..=SESSION_MS_MAX).contains(&timeout) {
        let must = format!("from {SESSION_MS_MIN} to {SESSION_MS_MAX}");
        return Err(Refused::Invalid {
            what: "session_timeout_ms",
            must,
            actual: timeout.to_string(),
        });
    }
    if request.member_epoch < 0 {
        let must = "0, -1 or an assigned epoch".into();
        return Err(Refused::Invalid {
            what: "member_epoch",
            must,
            actual: request.member_epoch.to_string(),
        });
    }
    for topic in &request.topics {
        check_name("a topic", topic)?;
    }
    Ok(timeout)
}
