//! Server-assigned groups (KIP-848): the coordinator computes the assignment, and members
//! reconcile independently. Kafka's consumer group protocol and the native protocol both use them.
//!
//! Groups of Kafka clients survive a coordinator failover: members keep their epochs, which are
//! only 32 bits on the wire. All state is therefore persisted before it is sent to a member. Each
//! method queues its changes for [`Coordinator::write_changed`], and the response waits until they
//! are synced.
//!
//! - `requests`: requests and responses
//! - `native`, `native_epochs`: the adapter for the native protocol
//! - `group`: the group state machine
//! - `member`: reconciliation of one member
//! - `assignors`: computation of the target assignment
//! - `subscription`: resolution of subscriptions
//! - `stored`: the record format

mod assignors;
mod group;
mod member;
pub(crate) mod native;
mod native_epochs;
mod requests;
mod stored;
mod subscription;
#[cfg(test)]
mod tests;

pub use requests::{
    ConsumerHeartbeat, ConsumerHeartbeatResponse, Described, DescribedMember, Parts, Slot, by_topic,
};

pub(crate) use group::Group;
pub(crate) use native_epochs::NativeEpochs;

use crate::{
    Coordinator, Expired, Full, MEMBERS_PER_GROUP_MAX, NAME_BYTES_MAX, SESSION_MS_DEFAULT,
    TOPICS_PER_MEMBER_MAX, Topics,
    classic::{LeavingMember, Refused},
    pattern,
    records::{
        self,
        consumer::{StoredEpoch, StoredMember},
    },
};
use group::{LEAVE, ValidatedFields, unknown};
use member::STATIC_LEAVE;
use millpond_metadata::keyed::{BadRecord, Record};
use millpond_wire::messages::{MemberInfo, TopicPartitions};
use requests::Assignor;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Session timeout in ms, as Kafka's `group.consumer.session.timeout.ms`.
pub const SESSION_MS: u64 = SESSION_MS_DEFAULT as u64;
/// Heartbeat interval of a reconciled member in ms, as Kafka's
/// `group.consumer.heartbeat.interval.ms`.
pub const HEARTBEAT_MS: u32 = 5_000;
/// Heartbeat interval of a member that is revoking or waiting for partitions, in ms.
pub const HEARTBEAT_WAITING_MS: u32 = 500;
/// Maximum total size of one member's topic names, in bytes. They must fit into one record.
const NAMES_BYTES_MAX: usize = 128 * 1024;
/// Maximum record count and approximate byte size of one batch.
const BATCH_RECORDS: usize = 1_000;
const BATCH_BYTES: usize = 256 * 1024;

/// Group and member id of a record to write. An empty member id denotes the group's own record.
pub(crate) type Changed = (String, Arc<str>);

impl Coordinator {
    /// Handles ConsumerGroupHeartbeat, including joins and leaves. A member without an id gets
    /// `new_id`.
    pub fn heartbeat_consumer(
        &mut self,
        now_ms: u64,
        mut request: ConsumerHeartbeat,
        new_id: String,
    ) -> Result<ConsumerHeartbeatResponse, Refused> {
        let validated = self.validate_heartbeat(&request)?;
        if request.member.is_empty() {
            request.member = new_id;
        }
        if self.is_native(&request.group) || self.classic.contains_key(&request.group) {
            return Err(Refused::Inconsistent { protocol_type: String::new() });
        }
        let known = self.consumer.get(&request.group);
        if known.is_none() && request.epoch != 0 {
            return Err(unknown(&request.member));
        }
        self.check_limits(&request, &validated)?;
        let group = self.consumer.entry(request.group.clone()).or_default();
        let response = if [LEAVE, STATIC_LEAVE].contains(&request.epoch) {
            group.leave(&request, &self.topics).map(|()| ConsumerHeartbeatResponse {
                member: request.member.clone(),
                epoch: request.epoch,
                heartbeat_ms: 0,
                assigned: None,
            })
        } else {
            group.heartbeat(now_ms, &request, validated, &self.topics)
        };
        self.queue_changes(&request.group);
        response
    }

    /// Writes the changed group and member records in batches.
    pub(crate) fn write_consumers<E>(
        &mut self,
        put: &mut impl FnMut(Vec<Record>) -> Result<(), E>,
    ) -> Result<(), E> {
        while !self.consumer_changed.is_empty() {
            let (mut records, mut bytes) = (Vec::new(), 0);
            for (name, id) in &self.consumer_changed {
                if records.len() == BATCH_RECORDS || bytes > BATCH_BYTES {
                    break;
                }
                let record = to_record(name, id, self.kafka_consumer(name));
                bytes += record.key.len() + record.value.as_ref().map_or(0, bytes::Bytes::len);
                records.push(record);
            }
            let count = records.len();
            put(records)?;
            for _ in 0..count {
                self.consumer_changed.pop_first();
            }
        }
        Ok(())
    }

    /// Describes a KIP-848 group; `None` if it has no members.
    #[must_use]
    pub fn described_consumer(&self, group: &str) -> Option<Described> {
        let group = self.kafka_consumer(group)?;
        let names: BTreeMap<u64, &Arc<str>> =
            self.topics.iter().map(|(name, view)| (view.topic_id, name)).collect();
        let parts = |slots: &BTreeSet<Slot>| {
            let part = |(topic_id, partitions)| Parts {
                topic_id,
                topic: names.get(&topic_id).map(ToString::to_string).unwrap_or_default(),
                partitions,
            };
            by_topic(slots).into_iter().map(part).collect()
        };
        let member = |(id, m): (&Arc<str>, &member::Member)| DescribedMember {
            member: id.to_string(),
            instance: m.instance.clone(),
            rack: m.rack.clone(),
            epoch: m.epoch,
            client_id: m.client_id.clone(),
            host: m.host.clone(),
            names: m.names.iter().map(ToString::to_string).collect(),
            regex: m.regex.clone(),
            assigned: parts(&m.assigned),
            target: parts(&m.target),
        };
        let members = group.members.iter().map(member).collect();
        Some(Described {
            state: group.state(),
            epoch: group.epoch,
            assignor: group.assignor().name(),
            members,
        })
    }

    /// Validates the member of an offset fetch for a KIP-848 group. Always succeeds for other group
    /// types.
    pub fn check_member(&self, group: &str, member: &str, epoch: i32) -> Result<(), Refused> {
        match self.kafka_consumer(group) {
            Some(group) if !member.is_empty() || epoch >= 0 => group.validate_member(member, epoch),
            _ => Ok(()),
        }
    }

    /// Removes members at an administrator's request. Returns `None` unless the group is a KIP-848
    /// group.
    pub(crate) fn remove_consumers(
        &mut self,
        name: &str,
        leaving: &[LeavingMember],
    ) -> Option<Vec<Result<(), Refused>>> {
        let group = self.consumer.get_mut(name).filter(|group| !group.is_native)?;
        let mut gone = Vec::new();
        let mut results = Vec::new();
        for one in leaving {
            let id = match &one.instance {
                Some(instance) => group
                    .instances
                    .get(instance)
                    .filter(|id| one.member.is_empty() || ***id == *one.member),
                None => group.members.get_key_value(&*one.member).map(|(id, _)| id),
            };
            results
                .push(id.map(|id| gone.push(Arc::clone(id))).ok_or_else(|| unknown(&one.member)));
        }
        group.remove(&gone, &self.topics);
        self.queue_changes(name);
        Some(results)
    }

    /// Removes members whose session or revocation deadline has passed.
    pub(crate) fn expire_consumers(&mut self, now_ms: u64) -> Vec<Expired> {
        let names: Vec<String> = self.consumer.keys().cloned().collect();
        names.iter().flat_map(|name| self.expire_consumers_of(now_ms, name)).collect()
    }

    pub(crate) fn expire_consumers_of(&mut self, now_ms: u64, name: &str) -> Vec<Expired> {
        let Some((group, topics)) = self.consumer_mut(name) else { return Vec::new() };
        let overdue = group.overdue(now_ms);
        group.remove(&overdue, topics);
        self.queue_changes(name);
        overdue.iter().map(|id| Expired { group: name.into(), member: id.to_string() }).collect()
    }

    /// Updates all KIP-848 groups after a topic change.
    pub(crate) fn consumer_topics_changed(&mut self) {
        self.update_native_topics();
        let names: Vec<String> = self.consumer.keys().cloned().collect();
        for name in names {
            if let Some((group, topics)) = self.consumer_mut(&name) {
                group.topics_changed(topics);
            }
            self.queue_changes(&name);
        }
    }

    /// Applies a group epoch record during replay. Later records were written here and are already
    /// in memory.
    pub(crate) fn apply_epoch(&mut self, name: String, stored: Option<StoredEpoch>) {
        if self.is_loaded {
            return;
        }
        match stored {
            Some(stored) => self.consumer.entry(name).or_default().epoch = stored.epoch,
            None => drop(self.consumer.remove(&name)),
        }
    }

    /// Applies a member record during replay. Later records were written here and are already in
    /// memory.
    pub(crate) fn apply_member(
        &mut self,
        key: &[u8],
        name: String,
        id: &str,
        stored: Option<StoredMember>,
    ) -> Result<(), BadRecord> {
        if self.is_loaded {
            return Ok(());
        }
        let corrupt = || {
            BadRecord::new(
                millpond_metadata::catalog::OFFSETS,
                key,
                "invalid partition list in a member record",
            )
        };
        let member = stored.map(|stored| stored.restore().ok_or_else(corrupt)).transpose()?;
        if member.is_some() || self.consumer.contains_key(&name) {
            self.consumer.entry(name).or_default().restore_member(id, member);
        }
        Ok(())
    }

    /// Checks the limits that apply if a heartbeat adds a member or extends a subscription.
    fn check_limits(
        &self,
        request: &ConsumerHeartbeat,
        validated: &ValidatedFields,
    ) -> Result<(), Full> {
        let group = self.consumer.get(&request.group);
        let grows = match group.and_then(|group| group.members.get(&*request.member)) {
            None if request.epoch == 0 => {
                self.check_capacity(&request.group)?;
                true
            }
            Some(member) if request.epoch >= 0 => {
                let regex = request.regex.as_ref().filter(|regex| !regex.is_empty());
                validated.names.as_ref().is_some_and(|names| !names.is_subset(&member.names))
                    || regex.is_some() && regex != member.regex.as_ref()
            }
            _ => false,
        };
        if grows {
            self.check_memory(&request.group)?;
        }
        Ok(())
    }

    /// Queues the group's changes for writing, and removes the group if it is empty.
    fn queue_changes(&mut self, name: &str) {
        let Some(group) = self.consumer.get_mut(name) else { return };
        let changed = std::mem::take(&mut group.changed);
        let is_persisted = !group.is_native;
        if group.members.is_empty() {
            self.consumer.remove(name);
            if !changed.is_empty() {
                self.note_emptied(name);
            }
        }
        if is_persisted {
            self.consumer_changed.extend(changed.into_iter().map(|id| (name.to_owned(), id)));
        }
    }

    /// Validates the heartbeat fields that do not depend on group state.
    fn validate_heartbeat(&self, request: &ConsumerHeartbeat) -> Result<ValidatedFields, Refused> {
        let is_name = |name: &str| (1..=NAME_BYTES_MAX).contains(&name.len());
        if !is_name(&request.group) {
            return Err(Refused::GroupName);
        }
        let invalid = |what| Err(Refused::Invalid { what });
        let texts = [
            Some(&request.client_id),
            request.rack.as_ref(),
            request.instance.as_ref(),
            Some(&request.member),
        ];
        if texts.into_iter().flatten().any(|text| text.len() > NAME_BYTES_MAX) {
            return Err(Refused::TooLong { what: "an id or a name", max: NAME_BYTES_MAX });
        }
        match request.epoch {
            0 if request.rebalance_timeout_ms.is_none() => {
                return invalid("the rebalance timeout is required when joining");
            }
            0 if request.owned.as_ref().is_some_and(|owned| !owned.is_empty()) => {
                return invalid("the owned partitions must be empty when joining");
            }
            0 if request.names.is_none() && request.regex.is_none() => {
                return invalid("topic names or a regular expression are required when joining");
            }
            STATIC_LEAVE if request.instance.is_none() => {
                return invalid("member epoch -2 requires an instance id");
            }
            STATIC_LEAVE | LEAVE | 1.. if request.member.is_empty() => {
                return invalid("the member id is required");
            }
            STATIC_LEAVE..=i32::MAX => {}
            _ => return invalid("the member epoch must be an assigned epoch, 0, -1 or -2"),
        }
        if [&request.instance, &request.rack].into_iter().flatten().any(String::is_empty) {
            return invalid("the instance id and the rack id must not be empty");
        }
        let names = request.names.as_deref().unwrap_or_default();
        if names.len() > TOPICS_PER_MEMBER_MAX
            || names.iter().map(String::len).sum::<usize>() > NAMES_BYTES_MAX
        {
            return Err(Refused::TooLong { what: "the list of topics", max: NAMES_BYTES_MAX });
        }
        if names.iter().any(|name| !is_name(name)) {
            return invalid("a topic name must be 1 to 255 bytes long");
        }
        if let Some(regex) = request.regex.as_deref().filter(|regex| !regex.is_empty()) {
            pattern::compile_anchored(regex)?;
        }
        let assignor = request.assignor.as_deref().map(|name| {
            Assignor::named(name).ok_or_else(|| Refused::Assignor { requested: name.into() })
        });
        let names = request
            .names
            .as_ref()
            .map(|names| names.iter().map(|name| self.interned(name)).collect());
        Ok(ValidatedFields { names, assignor: assignor.transpose()?, session_ms: SESSION_MS })
    }

    /// Returns whether the group has native members.
    pub(crate) fn is_native(&self, name: &str) -> bool {
        self.consumer.get(name).is_some_and(|group| group.is_native)
    }

    /// Returns the group if its members use Kafka's consumer group protocol.
    fn kafka_consumer(&self, name: &str) -> Option<&Group> {
        self.consumer.get(name).filter(|group| !group.is_native)
    }

    /// Returns the topics under the ids that `group` uses.
    pub(crate) fn topics_of(&self, group: &Group) -> &Topics {
        if group.is_native { &self.native_topics } else { &self.topics }
    }

    /// Returns a group together with [`Coordinator::topics_of`] it.
    fn consumer_mut(&mut self, name: &str) -> Option<(&mut Group, &Topics)> {
        let group = self.consumer.get_mut(name)?;
        let topics = if group.is_native { &self.native_topics } else { &self.topics };
        Some((group, topics))
    }

    /// Describes the members for the native protocol.
    pub(crate) fn consumer_infos(&self, group: &Group) -> Vec<MemberInfo> {
        let topics = self.topics_of(group);
        let info = |(id, m): (&Arc<str>, &member::Member)| MemberInfo {
            member_id: id.to_string(),
            client_id: m.client_id.clone(),
            host: m.host.clone(),
            epoch: m.native.as_ref().map_or(i64::from(m.epoch), |epochs| epochs.current),
            owned: with_names(topics, m.held()),
            assigned: match &m.native {
                Some(epochs) => epochs.assignment.clone(),
                None => with_names(topics, m.target.iter()),
            },
        };
        group.members.iter().map(info).collect()
    }
}

impl Group {
    pub(crate) fn epoch(&self) -> i64 {
        i64::from(self.epoch)
    }

    /// The topics that its members subscribe to.
    pub(crate) fn subscribed(&self) -> BTreeSet<String> {
        self.members.values().flat_map(|m| &m.topics).map(ToString::to_string).collect()
    }

    /// Returns the approximate number of members plus owned and target partitions.
    pub(crate) fn entry_count(&self) -> usize {
        self.members.len() + 2 * self.owners.len()
    }
}

fn to_record(name: &str, id: &str, group: Option<&Group>) -> Record {
    if id.is_empty() {
        return records::write_epoch(
            name,
            group.map(|group| StoredEpoch { epoch: group.epoch }).as_ref(),
        );
    }
    let member = group.and_then(|group| group.members.get(id)).map(StoredMember::new);
    records::write_member(name, id, member.as_ref())
}

/// Groups partitions by topic name, omitting deleted topics.
fn with_names<'a>(topics: &Topics, slots: impl Iterator<Item = &'a Slot>) -> Vec<TopicPartitions> {
    let by_topic = by_topic(&slots.copied().collect());
    let named =
        topics.iter().filter_map(|(name, view)| Some((name, by_topic.get(&view.topic_id)?)));
    named
        .map(|(name, partitions)| TopicPartitions {
            topic: name.to_string(),
            partitions: partitions.clone(),
        })
        .collect()
}
