//! State of one KIP-848 group: members, target assignment and partition ownership.
//!
//! Every change of members, subscriptions or topics starts a new *epoch* with a new *target*
//! assignment. Each member converges on its target independently through its heartbeats
//! ([`Member::reconcile`]). Members whose target is unchanged are not interrupted.
//!
//! A partition never has two consumers: it is assigned to a member only after its previous owner
//! has acknowledged the revocation or been removed. `owners` tracks this.

use super::{
    HEARTBEAT_MS, HEARTBEAT_WAITING_MS, MEMBERS_PER_GROUP_MAX, SESSION_MS, assignors,
    member::{Member, Owners, STATIC_LEAVE},
    requests::{Assignor, ConsumerHeartbeat, ConsumerHeartbeatResponse},
    subscription,
};
use crate::{Topics, classic::Refused};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Member epoch that signals leaving the group.
pub(super) const LEAVE: i32 = -1;

/// State of one KIP-848 group.
#[derive(Debug, Default)]
pub(crate) struct Group {
    /// Whether the members use the native protocol. Such a group is not persisted.
    pub(crate) is_native: bool,
    pub(super) epoch: i32,
    pub(crate) members: BTreeMap<Arc<str>, Member>,
    /// Member ids of static members, by group instance id.
    pub(super) instances: BTreeMap<String, Arc<str>>,
    pub(super) owners: Owners,
    /// Ids of members with unpersisted changes, including removed members. The empty id stands for
    /// the group's own record.
    pub(super) changed: BTreeSet<Arc<str>>,
    /// Estimated memory use, in bytes.
    pub(crate) bytes: usize,
}

impl Group {
    /// Creates an empty group for native members.
    pub(super) fn native() -> Self {
        Self { is_native: true, ..Self::default() }
    }

    /// Handles a heartbeat from a member that is not leaving.
    pub(super) fn heartbeat(
        &mut self,
        now_ms: u64,
        request: &ConsumerHeartbeat,
        validated: ValidatedFields,
        topics: &Topics,
    ) -> Result<ConsumerHeartbeatResponse, Refused> {
        let (id, is_new) = self.resolve_member(request)?;
        let before = self.members.get(&id).map(|m| (m.assigned.clone(), m.epoch));
        self.advance(now_ms, &id, is_new, request, validated, topics);
        let member = &self.members[&id];
        let is_full_request = request.rebalance_timeout_ms.is_some()
            && (request.names.is_some() || request.regex.is_some())
            && request.owned.is_some();
        // A member that joins again or sends an old epoch missed the last response.
        let send_assignment = is_full_request
            || request.epoch == 0
            || before.is_none_or(|(assigned, epoch)| {
                assigned != member.assigned || epoch != request.epoch
            });
        let heartbeat_ms =
            if member.is_reconciled(self.epoch) { HEARTBEAT_MS } else { HEARTBEAT_WAITING_MS };
        let assigned = send_assignment.then(|| member.assigned.clone());
        Ok(ConsumerHeartbeatResponse {
            member: id.to_string(),
            epoch: member.epoch,
            heartbeat_ms,
            assigned,
        })
    }

    /// Applies a heartbeat whose sender is validated: updates the subscription, moves the member
    /// towards its target and extends its session.
    pub(super) fn advance(
        &mut self,
        now_ms: u64,
        id: &Arc<str>,
        is_new: bool,
        request: &ConsumerHeartbeat,
        validated: ValidatedFields,
        topics: &Topics,
    ) -> &mut Member {
        let ValidatedFields { names, assignor, session_ms } = validated;
        let member = self.members.entry(Arc::clone(id)).or_default();
        if member.update(request, names, assignor) || is_new {
            member.topics = subscription::resolve(member, topics);
            self.changed.insert(Arc::clone(id));
            self.assign(topics);
        }
        let member = self.members.get_mut(id).expect("it was found or made above");
        let bytes_before = member.bytes();
        if member.reconcile(id, self.epoch, request.owned.as_ref(), &mut self.owners) {
            self.changed.insert(Arc::clone(id));
        }
        self.bytes = self.bytes + member.bytes() - bytes_before;
        let timeout_ms = u64::from(member.rebalance_timeout_ms);
        member.deadline_ms = Some(now_ms.saturating_add(session_ms));
        let is_revoking = !member.revoking.is_empty();
        member.revoke_by_ms =
            is_revoking.then(|| member.revoke_by_ms.unwrap_or(now_ms.saturating_add(timeout_ms)));
        member
    }

    /// Handles a member that leaves permanently, or temporarily if it is static.
    pub(super) fn leave(
        &mut self,
        request: &ConsumerHeartbeat,
        topics: &Topics,
    ) -> Result<(), Refused> {
        let id = match &request.instance {
            None => self
                .members
                .get_key_value(&*request.member)
                .map(|(id, _)| Arc::clone(id))
                .ok_or_else(|| unknown(&request.member))?,
            Some(instance) => self.static_member_id(&request.member, instance)?,
        };
        if request.epoch == LEAVE {
            self.remove(&[id], topics);
            return Ok(());
        }
        let member = self.members.get_mut(&id).expect("it was found above");
        // A departed member no longer consumes, so its pending revocations are complete.
        for slot in std::mem::take(&mut member.revoking) {
            self.owners.remove(&slot);
        }
        (member.epoch, member.revoke_by_ms) = (STATIC_LEAVE, None);
        self.changed.insert(id);
        self.estimate_memory();
        Ok(())
    }

    /// Removes members and releases their partitions immediately.
    pub(super) fn remove(&mut self, gone: &[Arc<str>], topics: &Topics) {
        if gone.is_empty() {
            return;
        }
        for id in gone {
            let Some(member) = self.members.remove(id) else { continue };
            member.held().for_each(|slot| drop(self.owners.remove(slot)));
            if let Some(instance) = &member.instance {
                self.instances.remove(instance);
            }
            self.changed.insert(Arc::clone(id));
        }
        self.assign(topics);
    }

    /// Returns the members whose session or revocation deadline has passed.
    pub(super) fn overdue(&mut self, now_ms: u64) -> Vec<Arc<str>> {
        let mut overdue = Vec::new();
        for (id, member) in &mut self.members {
            let deadline_ms = *member.deadline_ms.get_or_insert(now_ms.saturating_add(SESSION_MS));
            if member.revoke_by_ms.is_none() && !member.revoking.is_empty() {
                member.revoke_by_ms =
                    Some(now_ms.saturating_add(u64::from(member.rebalance_timeout_ms)));
            }
            if deadline_ms <= now_ms || member.revoke_by_ms.is_some_and(|by| by <= now_ms) {
                overdue.push(Arc::clone(id));
            }
        }
        overdue
    }

    /// Resolves subscriptions after a topic change or a restore, and reassigns only if the target
    /// is no longer valid.
    pub(super) fn topics_changed(&mut self, topics: &Topics) {
        let mut patterns = subscription::Patterns::default();
        for member in self.members.values_mut() {
            member.topics = subscription::resolve_with(member, topics, &mut patterns);
        }
        if !self.is_target_valid(topics) {
            self.assign(topics);
        }
        self.estimate_memory();
    }

    /// Validates the member id and epoch of an offset commit or fetch.
    pub(crate) fn validate_member(&self, member: &str, epoch: i32) -> Result<(), Refused> {
        let known = self.members.get(member).ok_or_else(|| unknown(member))?;
        if known.epoch == epoch {
            Ok(())
        } else {
            Err(Refused::StaleEpoch { current: known.epoch, received: epoch })
        }
    }

    /// Returns the name of the group's state.
    pub(crate) fn state(&self) -> &'static str {
        if self.members.values().all(|m| m.is_reconciled(self.epoch)) {
            "stable"
        } else {
            "reconciling"
        }
    }

    /// Restores a member from its record. `None` is a tombstone.
    pub(super) fn restore_member(&mut self, id: &str, member: Option<Member>) {
        if self.members.remove(id).is_some() {
            // Keep the partitions and instance ids that another member's record has claimed since.
            self.owners.retain(|_, owner| **owner != *id);
            self.instances.retain(|_, named| **named != *id);
        }
        let Some(member) = member else { return };
        // The record of a removed group may have been deleted before those of its members.
        self.epoch = self.epoch.max(member.epoch);
        let id: Arc<str> = id.into();
        member.held().for_each(|slot| drop(self.owners.insert(*slot, Arc::clone(&id))));
        if let Some(instance) = &member.instance {
            self.instances.insert(instance.clone(), Arc::clone(&id));
        }
        self.members.insert(id, member);
    }

    /// Finds or creates the sender of a heartbeat. Returns its id and whether it is new.
    fn resolve_member(&mut self, request: &ConsumerHeartbeat) -> Result<(Arc<str>, bool), Refused> {
        if let Some(instance) = request
            .instance
            .as_ref()
            .filter(|instance| request.epoch != 0 || self.instances.contains_key(*instance))
        {
            if request.epoch == 0 {
                return self.replace_static_member(request, instance).map(|id| (id, false));
            }
            let id = self.static_member_id(&request.member, instance)?;
            self.check_epoch(&id, request)?;
            return Ok((id, false));
        }
        match self.members.get_key_value(&*request.member).map(|(id, _)| Arc::clone(id)) {
            Some(id) if request.epoch == 0 => Ok((id, false)),
            Some(id) => self.check_epoch(&id, request).map(|()| (id, false)),
            None if request.epoch != 0 => Err(unknown(&request.member)),
            None if self.members.len() >= MEMBERS_PER_GROUP_MAX => {
                Err(Refused::Full { what: "members of a group", max: MEMBERS_PER_GROUP_MAX })
            }
            None => {
                let id: Arc<str> = request.member.as_str().into();
                if let Some(instance) = &request.instance {
                    self.instances.insert(instance.clone(), Arc::clone(&id));
                }
                self.members.insert(
                    Arc::clone(&id),
                    Member { instance: request.instance.clone(), ..Member::default() },
                );
                Ok((id, true))
            }
        }
    }

    /// Handles a join with a known instance id. Succeeds if the previous member left temporarily or
    /// has the same member id.
    fn replace_static_member(
        &mut self,
        request: &ConsumerHeartbeat,
        instance: &str,
    ) -> Result<Arc<str>, Refused> {
        let old = self.instances.get(instance).cloned().ok_or_else(|| unknown(&request.member))?;
        if *old == *request.member {
            return Ok(old);
        }
        if self.members.get(&old).is_some_and(|m| m.epoch != STATIC_LEAVE)
            || self.members.contains_key(&*request.member)
        {
            return Err(Refused::Unreleased { instance: instance.to_owned() });
        }
        let mut member = self.members.remove(&old).ok_or_else(|| unknown(&request.member))?;
        let id: Arc<str> = request.member.as_str().into();
        (member.epoch, member.epoch_before) = (0, 0);
        member.held().for_each(|slot| drop(self.owners.insert(*slot, Arc::clone(&id))));
        self.instances.insert(instance.to_owned(), Arc::clone(&id));
        self.members.insert(Arc::clone(&id), member);
        self.changed.extend([old, Arc::clone(&id)]);
        Ok(id)
    }

    fn static_member_id(&self, member: &str, instance: &str) -> Result<Arc<str>, Refused> {
        match self.instances.get(instance) {
            None => Err(unknown(member)),
            Some(id) if **id != *member => Err(Refused::Fenced { instance: instance.to_owned() }),
            Some(id) => Ok(Arc::clone(id)),
        }
    }

    /// Accepts the current member epoch, or, after a lost response, the previous one if the member
    /// owns only assigned partitions.
    fn check_epoch(&self, id: &Arc<str>, request: &ConsumerHeartbeat) -> Result<(), Refused> {
        let member = self.members.get(id).ok_or_else(|| unknown(id))?;
        let owns_only_assigned =
            || request.owned.as_ref().is_some_and(|owned| owned.is_subset(&member.assigned));
        if request.epoch == member.epoch
            || (request.epoch == member.epoch_before
                && request.epoch < member.epoch
                && owns_only_assigned())
        {
            return Ok(());
        }
        Err(Refused::FencedEpoch { current: member.epoch, received: request.epoch })
    }

    /// Starts a new epoch and computes its target assignment.
    fn assign(&mut self, topics: &Topics) {
        // Saturation is safe: reconciliation is driven by the target, even if the epoch no longer
        // changes.
        self.epoch = self.epoch.saturating_add(1);
        self.changed.insert("".into());
        let targets = assignors::assign(topics, &self.members);
        for ((id, member), target) in self.members.iter_mut().zip(targets) {
            if member.target != target {
                member.target = target;
                self.changed.insert(Arc::clone(id));
            }
        }
        self.estimate_memory();
    }

    /// Returns whether every subscribed partition is in the target of exactly one of its
    /// subscribers.
    fn is_target_valid(&self, topics: &Topics) -> bool {
        let mut targeted = BTreeSet::new();
        let wanted: BTreeSet<&Arc<str>> = self.members.values().flat_map(|m| &m.topics).collect();
        let all: usize = wanted
            .iter()
            .filter_map(|topic| topics.get(*topic))
            .map(|view| view.partitions as usize)
            .sum();
        let each = self.members.values().all(|member| {
            let own: BTreeMap<u64, u32> = member
                .topics
                .iter()
                .filter_map(|topic| topics.get(topic))
                .map(|view| (view.topic_id, view.partitions))
                .collect();
            member.target.iter().all(|slot| {
                own.get(&slot.topic_id).is_some_and(|count| slot.partition < *count)
                    && targeted.insert(*slot)
            })
        });
        each && targeted.len() == all
    }

    fn estimate_memory(&mut self) {
        self.bytes = self.members.values().map(Member::bytes).sum();
    }

    pub(super) fn assignor(&self) -> Assignor {
        assignors::preferred(&self.members)
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self, topics: &Topics) {
        assert!(
            self.is_target_valid(topics),
            "every subscribed partition is targeted at exactly one subscriber"
        );
        let bytes: usize = self.members.values().map(Member::bytes).sum();
        assert_eq!(bytes, self.bytes, "the memory estimate is up to date");
        let mut held = 0;
        for (id, member) in &self.members {
            assert_eq!(member.native.is_some(), self.is_native, "{id} uses its group's protocol");
            if let Some(epochs) = &member.native {
                assert!(
                    [1, epochs.joined, epochs.acknowledged, epochs.current].is_sorted(),
                    "the native epochs of {id} are in order"
                );
                assert_eq!(
                    epochs.ownerships.len(),
                    member.held().count(),
                    "{id} can commit its partitions"
                );
            }
            assert!(member.epoch <= self.epoch, "{id} is ahead of its group");
            assert!(
                member.assigned.is_disjoint(&member.revoking),
                "{id} has a partition that is both assigned and being revoked"
            );
            for slot in member.held() {
                assert_eq!(self.owners.get(slot), Some(id), "{slot:?} has one possible reader");
                held += 1;
            }
        }
        assert_eq!(held, self.owners.len(), "no partition is owned by a removed member");
        let named =
            self.members.iter().filter_map(|(id, m)| Some((m.instance.clone()?, Arc::clone(id))));
        assert_eq!(
            named.collect::<BTreeMap<_, _>>(),
            self.instances,
            "instance ids match the static members"
        );
    }
}

/// The validated and parsed fields of a heartbeat.
pub(super) struct ValidatedFields {
    pub(super) names: Option<BTreeSet<Arc<str>>>,
    pub(super) assignor: Option<Assignor>,
    pub(super) session_ms: u64,
}

pub(super) fn unknown(member: &str) -> Refused {
    Refused::UnknownMember { member: member.to_owned() }
}
