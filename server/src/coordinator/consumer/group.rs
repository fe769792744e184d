//! State of one KIP-848 group: members, target assignment and partition ownership.
//!
//! Every change of members, subscriptions or topics starts a new *epoch* with a new *target* assignment. Each member converges on its target independently through its heartbeats ([`Member::reconcile`]). Members whose target is unchanged are not interrupted.
//!
//! A partition never has two consumers: it is assigned to a member only after its previous owner has acknowledged the revocation or been removed. `owners` tracks this.

use super::{
    HEARTBEAT_MS, HEARTBEAT_WAITING_MS, MEMBERS_PER_GROUP_MAX, SESSION_MS,
    asked::{Beat, Beaten},
    member::{AWAY, Member, Owners},
    share::{self, Assignor},
    subscription,
};
use crate::coordinator::{TopicView, classic::Refused};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Member epoch that signals leaving the group.
pub(super) const LEAVE: i32 = -1;

/// Topic metadata by name.
pub(super) type Topics = BTreeMap<Arc<str>, TopicView>;

/// State of one KIP-848 group.
#[derive(Debug, Default)]
pub(in super::super) struct Group {
    pub(super) epoch: i32,
    pub(in super::super) members: BTreeMap<Arc<str>, Member>,
    /// Member ids of static members, by group instance id.
    pub(super) instances: BTreeMap<String, Arc<str>>,
    pub(super) owners: Owners,
    /// Ids of members with unpersisted changes, including removed members. The empty id stands for the group's own record.
    pub(super) changed: BTreeSet<Arc<str>>,
    /// Estimated memory use, in bytes.
    pub(in super::super) bytes: usize,
}

impl Group {
    /// Handles a heartbeat from a member that is not leaving.
    pub(super) fn beat(&mut self, now_ms: u64, beat: &Beat, said: Said, topics: &Topics) -> Result<Beaten, Refused> {
        let (id, is_new) = self.speaker(beat)?;
        let before = self.members.get(&id).map(|m| (m.assigned.clone(), m.epoch));
        let Said { names, assignor } = said;
        let member = self.members.entry(Arc::clone(&id)).or_default();
        if member.update(beat, names, assignor) || is_new {
            member.topics = subscription::resolve(member, topics);
            self.changed.insert(Arc::clone(&id));
            self.assign(topics);
        }
        let member = self.members.get_mut(&id).expect("it was found or made above");
        if member.reconcile(&id, self.epoch, beat.owned.as_ref(), &mut self.owners) {
            self.changed.insert(Arc::clone(&id));
        }
        let timeout_ms = u64::from(member.rebalance_timeout_ms);
        member.deadline_ms = Some(now_ms.saturating_add(SESSION_MS));
        let gives_up = !member.revoking.is_empty();
        member.revoke_by_ms = gives_up.then(|| member.revoke_by_ms.unwrap_or(now_ms.saturating_add(timeout_ms)));
        let says_all = beat.rebalance_timeout_ms.is_some() && (beat.names.is_some() || beat.regex.is_some()) && beat.owned.is_some();
        // A member that joins again or sends an old epoch missed the last response.
        let is_news =
            says_all || beat.epoch == 0 || before.is_none_or(|(assigned, epoch)| assigned != member.assigned || epoch != beat.epoch);
        let heartbeat_ms = if member.is_settled(self.epoch) { HEARTBEAT_MS } else { HEARTBEAT_WAITING_MS };
        let assigned = is_news.then(|| member.assigned.clone());
        let beaten = Beaten { member: id.to_string(), epoch: member.epoch, heartbeat_ms, assigned };
        self.weigh();
        Ok(beaten)
    }

    /// Handles a member that leaves permanently, or temporarily if it is static.
    pub(super) fn leave(&mut self, beat: &Beat, topics: &Topics) -> Result<(), Refused> {
        let id = match &beat.instance {
            None => self.members.get_key_value(&*beat.member).map(|(id, _)| Arc::clone(id)).ok_or_else(|| unknown(&beat.member))?,
            Some(instance) => self.by_name(&beat.member, instance)?,
        };
        if beat.epoch == LEAVE {
            self.remove(&[id], topics);
            return Ok(());
        }
        let member = self.members.get_mut(&id).expect("it was found above");
        // A departed member no longer consumes, so its pending revocations are complete.
        for slot in std::mem::take(&mut member.revoking) {
            self.owners.remove(&slot);
        }
        (member.epoch, member.revoke_by_ms) = (AWAY, None);
        self.changed.insert(id);
        self.weigh();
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
                member.revoke_by_ms = Some(now_ms.saturating_add(u64::from(member.rebalance_timeout_ms)));
            }
            if deadline_ms <= now_ms || member.revoke_by_ms.is_some_and(|by| by <= now_ms) {
                overdue.push(Arc::clone(id));
            }
        }
        overdue
    }

    /// Resolves subscriptions after a topic change or a restore, and reassigns only if the target is no longer valid.
    pub(super) fn topics_changed(&mut self, topics: &Topics) {
        let mut patterns = subscription::Patterns::default();
        for member in self.members.values_mut() {
            member.topics = subscription::resolve_with(member, topics, &mut patterns);
        }
        if !self.is_sound(topics) {
            self.assign(topics);
        }
        self.weigh();
    }

    /// Validates the member id and epoch of an offset commit or fetch.
    pub(in super::super) fn knows(&self, member: &str, epoch: i32) -> Result<(), Refused> {
        let known = self.members.get(member).ok_or_else(|| unknown(member))?;
        if known.epoch == epoch { Ok(()) } else { Err(Refused::StaleEpoch { is: known.epoch, said: epoch }) }
    }

    /// Returns the name of the group's state.
    pub(in super::super) fn state(&self) -> &'static str {
        if self.members.values().all(|m| m.is_settled(self.epoch)) { "stable" } else { "reconciling" }
    }

    /// Restores a member from its record. `None` is a tombstone.
    pub(super) fn read_back(&mut self, id: &str, member: Option<Member>) {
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
    fn speaker(&mut self, beat: &Beat) -> Result<(Arc<str>, bool), Refused> {
        if let Some(instance) = beat.instance.as_ref().filter(|instance| beat.epoch != 0 || self.instances.contains_key(*instance)) {
            if beat.epoch == 0 {
                return self.come_back(beat, instance).map(|id| (id, false));
            }
            let id = self.by_name(&beat.member, instance)?;
            self.check_epoch(&id, beat)?;
            return Ok((id, false));
        }
        match self.members.get_key_value(&*beat.member).map(|(id, _)| Arc::clone(id)) {
            Some(id) if beat.epoch == 0 => Ok((id, false)),
            Some(id) => self.check_epoch(&id, beat).map(|()| (id, false)),
            None if beat.epoch != 0 => Err(unknown(&beat.member)),
            None if self.members.len() >= MEMBERS_PER_GROUP_MAX => {
                Err(Refused::Full { what: "members of a group", max: MEMBERS_PER_GROUP_MAX })
            }
            None => {
                let id: Arc<str> = beat.member.as_str().into();
                if let Some(instance) = &beat.instance {
                    self.instances.insert(instance.clone(), Arc::clone(&id));
                }
                self.members.insert(Arc::clone(&id), Member { instance: beat.instance.clone(), ..Member::default() });
                Ok((id, true))
            }
        }
    }

    /// Handles a join with a known instance id. Succeeds if the previous member left temporarily or has the same member id.
    fn come_back(&mut self, beat: &Beat, instance: &str) -> Result<Arc<str>, Refused> {
        let old = self.instances.get(instance).cloned().ok_or_else(|| unknown(&beat.member))?;
        if *old == *beat.member {
            return Ok(old);
        }
        if self.members.get(&old).is_some_and(|m| m.epoch != AWAY) || self.members.contains_key(&*beat.member) {
            return Err(Refused::Unreleased { instance: instance.to_owned() });
        }
        let mut member = self.members.remove(&old).ok_or_else(|| unknown(&beat.member))?;
        let id: Arc<str> = beat.member.as_str().into();
        (member.epoch, member.epoch_before) = (0, 0);
        member.held().for_each(|slot| drop(self.owners.insert(*slot, Arc::clone(&id))));
        self.instances.insert(instance.to_owned(), Arc::clone(&id));
        self.members.insert(Arc::clone(&id), member);
        self.changed.extend([old, Arc::clone(&id)]);
        Ok(id)
    }

    fn by_name(&self, member: &str, instance: &str) -> Result<Arc<str>, Refused> {
        match self.instances.get(instance) {
            None => Err(unknown(member)),
            Some(id) if **id != *member => Err(Refused::Fenced { instance: instance.to_owned() }),
            Some(id) => Ok(Arc::clone(id)),
        }
    }

    /// Accepts the current member epoch, or, after a lost response, the previous one if the member owns only assigned partitions.
    fn check_epoch(&self, id: &Arc<str>, beat: &Beat) -> Result<(), Refused> {
        let member = self.members.get(id).ok_or_else(|| unknown(id))?;
        let has_its_own = || beat.owned.as_ref().is_some_and(|owned| owned.is_subset(&member.assigned));
        if beat.epoch == member.epoch || (beat.epoch == member.epoch_before && beat.epoch < member.epoch && has_its_own()) {
            return Ok(());
        }
        Err(Refused::FencedEpoch { is: member.epoch, said: beat.epoch })
    }

    /// Starts a new epoch and computes its target assignment.
    fn assign(&mut self, topics: &Topics) {
        // Saturation is safe: reconciliation is driven by the target, even if the epoch no longer changes.
        self.epoch = self.epoch.saturating_add(1);
        self.changed.insert("".into());
        let targets = share::share(topics, &self.members);
        for ((id, member), target) in self.members.iter_mut().zip(targets) {
            if member.target != target {
                member.target = target;
                self.changed.insert(Arc::clone(id));
            }
        }
        self.weigh();
    }

    /// Returns whether every subscribed partition is in the target of exactly one of its subscribers.
    fn is_sound(&self, topics: &Topics) -> bool {
        let mut meant = BTreeSet::new();
        let wanted: BTreeSet<&Arc<str>> = self.members.values().flat_map(|m| &m.topics).collect();
        let all: usize = wanted.iter().filter_map(|topic| topics.get(*topic)).map(|view| view.partitions as usize).sum();
        let each = self.members.values().all(|member| {
            let own: BTreeMap<u64, u32> =
                member.topics.iter().filter_map(|topic| topics.get(topic)).map(|view| (view.topic_id, view.partitions)).collect();
            member.target.iter().all(|slot| own.get(&slot.topic_id).is_some_and(|count| slot.partition < *count) && meant.insert(*slot))
        });
        each && meant.len() == all
    }

    fn weigh(&mut self) {
        self.bytes = self.members.values().map(Member::bytes).sum();
    }

    pub(super) fn assignor(&self) -> Assignor {
        share::preferred(&self.members)
    }

    /// Panics if an invariant is broken.
    pub(in super::super) fn check(&self, topics: &Topics) {
        assert!(self.is_sound(topics), "every subscribed partition is targeted at exactly one subscriber");
        let mut held = 0;
        for (id, member) in &self.members {
            assert!(member.epoch <= self.epoch, "{id} is ahead of its group");
            assert!(member.assigned.is_disjoint(&member.revoking), "{id} has a partition that is both assigned and being revoked");
            for slot in member.held() {
                assert_eq!(self.owners.get(slot), Some(id), "{slot:?} has one possible reader");
                held += 1;
            }
        }
        assert_eq!(held, self.owners.len(), "no partition is owned by a removed member");
        let named = self.members.iter().filter_map(|(id, m)| Some((m.instance.clone()?, Arc::clone(id))));
        assert_eq!(named.collect::<BTreeMap<_, _>>(), self.instances, "instance ids match the static members");
    }
}

/// The validated and parsed fields of a heartbeat.
pub(super) struct Said {
    pub(super) names: Option<BTreeSet<Arc<str>>>,
    pub(super) assignor: Option<Assignor>,
}

pub(super) fn unknown(member: &str) -> Refused {
    Refused::UnknownMember { member: member.to_owned() }
}
