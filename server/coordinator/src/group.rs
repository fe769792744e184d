//! One native consumer group: members, target assignment and partition ownership.
//!
//! A partition never has two consumers. A member *may own* a partition (`may_own`) from the moment
//! a reply assigns it, whether or not the reply arrives, until the member acknowledges its
//! revocation or is removed. During that time it is not assigned to any other member.
//!
//! Acknowledgements are tied to epochs. Every reply that changes an assignment carries a new epoch,
//! and only a heartbeat with the latest epoch can acknowledge a revocation. An older epoch means
//! that the member missed the last reply, which is then repeated, or that the heartbeat was delayed
//! and its reply will be ignored.

use crate::{Part, Refused, assignor};
use assignor::Subscriber;
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Time after which a member that has not acknowledged a revocation is removed, in ms.
pub const REVOKE_MS_MAX: u64 = 300_000;
/// Time between heartbeats of a member with nothing to wait for, in ms.
pub const HEARTBEAT_MS: u64 = 1_000;
/// Time between heartbeats of a member that waits for partitions which others still own, in ms.
pub const HEARTBEAT_WAITING_MS: u64 = 100;

/// One member.
#[derive(Debug)]
pub(crate) struct Member {
    /// The epoch of the newest reply that changed `assigned`.
    pub(crate) epoch: i64,
    /// The epoch issued when the member joined. Older epochs belong to an earlier membership, whose
    /// partitions may have had other owners since.
    pub(crate) joined: i64,
    /// The latest epoch that the member has acknowledged.
    seen: i64,
    pub(crate) topics: BTreeSet<Arc<str>>,
    /// The target assignment.
    target: BTreeSet<Part>,
    /// The assignment in the last reply: the part of `target` that no other member owned.
    pub(crate) assigned: BTreeSet<Part>,
    /// Partitions that the member may be consuming: `assigned` plus unacknowledged revocations.
    pub(crate) may_own: BTreeSet<Part>,
    /// The epoch at which each partition was assigned, except those assigned on joining.
    assignment_epochs: BTreeMap<Part, i64>,
    deadline_ms: u64,
    timeout_ms: u64,
    revoking_since_ms: Option<u64>,
    pub(crate) client_id: String,
    pub(crate) host: String,
    /// The member's highest commit sequence number for each partition.
    pub(crate) commits: RefCell<BTreeMap<Part, u64>>,
}

/// A validated heartbeat.
pub(crate) struct Heartbeat<'a> {
    pub(crate) group: &'a str,
    pub(crate) member: &'a str,
    /// 0 to join, else the last epoch received.
    pub(crate) epoch: i64,
    pub(crate) topics: BTreeSet<Arc<str>>,
    pub(crate) owned: BTreeSet<Part>,
    pub(crate) timeout_ms: u64,
    pub(crate) client_id: &'a str,
    pub(crate) host: &'a str,
}

/// The members of one native group. Committed offsets are stored separately.
#[derive(Debug, Default)]
pub(crate) struct Group {
    /// The group epoch, incremented by every change of members, subscriptions or topics.
    pub(crate) epoch: i64,
    pub(crate) members: BTreeMap<Arc<str>, Member>,
    /// The possible owner of each partition: an index over all members' `may_own`.
    holder: BTreeMap<Part, Arc<str>>,
    /// Estimated memory use of the members as of the last assignment, in bytes.
    pub(crate) bytes: usize,
}

/// Fixed memory overhead of a member, in bytes.
const MEMBER_BYTES: usize = 1_024;
/// Memory per subscribed topic, excluding its name, in bytes.
const TOPIC_BYTES: usize = 64;
/// Memory per partition in `target`, `assigned`, `may_own` and `holder`, in bytes.
const PART_BYTES: usize = 256;

impl Member {
    fn bytes(&self) -> usize {
        let topics: usize = self.topics.iter().map(|name| TOPIC_BYTES + name.len()).sum();
        MEMBER_BYTES + topics + self.target.len() * PART_BYTES
    }

    /// Returns whether the member has owned `part` without interruption since `epoch` (compare
    /// KIP-1251).
    pub(crate) fn may_own_since(&self, part: &Part, epoch: i64) -> bool {
        self.may_own.contains(part)
            && self.assignment_epochs.get(part).is_none_or(|given| *given <= epoch)
    }
}

impl Group {
    /// Handles a heartbeat and returns the member id. `next_epoch` is the next unused epoch.
    pub(crate) fn heartbeat(
        &mut self,
        now_ms: u64,
        request: Heartbeat<'_>,
        topics: &BTreeMap<Arc<str>, u32>,
        next_epoch: &mut i64,
    ) -> Result<Arc<str>, Refused> {
        let id = match self.members.get_key_value(request.member) {
            Some((id, _)) => Arc::clone(id),
            None if request.epoch == 0 => self.join(&request, topics),
            None => return Err(unknown(request.group, request.member)),
        };
        self.apply_heartbeat(&id, &request, topics)?;
        let member = self.members.get_mut(&id).expect("found or joined above");
        member.deadline_ms = now_ms.saturating_add(member.timeout_ms);
        self.grant(&id, next_epoch);
        let member = self.members.get_mut(&id).expect("found or joined above");
        let revoking = member.may_own.len() > member.assigned.len();
        member.revoking_since_ms = revoking.then(|| member.revoking_since_ms.unwrap_or(now_ms));
        Ok(id)
    }

    /// Removes a member and releases its partitions immediately.
    pub(crate) fn remove(&mut self, member: &str, topics: &BTreeMap<Arc<str>, u32>) -> bool {
        let Some(gone) = self.members.remove(member) else { return false };
        for part in &gone.may_own {
            self.holder.remove(part);
        }
        self.assign(topics);
        true
    }

    /// Returns the members whose session or revocation deadline has passed.
    pub(crate) fn overdue(&self, now_ms: u64) -> Vec<Arc<str>> {
        let late = |m: &Member| {
            m.deadline_ms <= now_ms
                || m.revoking_since_ms.is_some_and(|t| t.saturating_add(REVOKE_MS_MAX) <= now_ms)
        };
        self.members.iter().filter(|(_, m)| late(m)).map(|(id, _)| Arc::clone(id)).collect()
    }

    /// Recomputes the target assignment.
    pub(crate) fn assign(&mut self, topics: &BTreeMap<Arc<str>, u32>) {
        self.epoch += 1;
        let subscribers: Vec<Subscriber<'_>> = self
            .members
            .values()
            .map(|m| Subscriber { topics: &m.topics, previous: &m.target, holds: &m.may_own })
            .collect();
        let targets = assignor::assign(topics, &subscribers);
        for (member, target) in self.members.values_mut().zip(targets) {
            member.target = target;
        }
        self.bytes = self.members.values().map(Member::bytes).sum();
    }

    /// Returns whether a heartbeat could increase memory use by adding a member or changing a
    /// subscription.
    pub(crate) fn would_grow(&self, request: &Heartbeat<'_>) -> bool {
        self.members.get(request.member).is_none_or(|member| member.topics != request.topics)
    }

    /// Returns the approximate number of members plus owned and assigned partitions.
    pub(crate) fn entry_count(&self) -> usize {
        self.members.len() + 2 * self.holder.len()
    }

    /// `empty`, `stable` or `reconciling`.
    pub(crate) fn state(&self) -> &'static str {
        let is_reconciled = |m: &Member| m.assigned == m.target && m.may_own == m.assigned;
        match self.members.len() {
            0 => "empty",
            _ if self.members.values().all(is_reconciled) => "stable",
            _ => "reconciling",
        }
    }

    /// Time within which the member's next heartbeat should come, in ms.
    pub(crate) fn heartbeat_ms(&self, member: &Member) -> u64 {
        let wanted =
            if member.assigned == member.target { HEARTBEAT_MS } else { HEARTBEAT_WAITING_MS };
        wanted.min(member.timeout_ms / 3)
    }

    /// Returns whether any member subscribes to one of `topics`.
    pub(crate) fn subscribes_to_any(&self, topics: &BTreeSet<Arc<str>>) -> bool {
        self.members.values().any(|m| m.topics.intersection(topics).next().is_some())
    }

    fn join(&mut self, request: &Heartbeat<'_>, topics: &BTreeMap<Arc<str>, u32>) -> Arc<str> {
        let id: Arc<str> = request.member.into();
        let member = Member {
            epoch: 0,
            joined: 0,
            seen: 0,
            topics: request.topics.clone(),
            target: BTreeSet::new(),
            assigned: BTreeSet::new(),
            may_own: BTreeSet::new(),
            assignment_epochs: BTreeMap::new(),
            deadline_ms: 0,
            timeout_ms: request.timeout_ms,
            revoking_since_ms: None,
            client_id: request.client_id.to_owned(),
            host: request.host.to_owned(),
            commits: RefCell::default(),
        };
        self.members.insert(Arc::clone(&id), member);
        self.assign(topics);
        id
    }

    /// Applies the subscription and the acknowledged revocations of a heartbeat.
    fn apply_heartbeat(
        &mut self,
        id: &Arc<str>,
        request: &Heartbeat<'_>,
        topics: &BTreeMap<Arc<str>, u32>,
    ) -> Result<(), Refused> {
        let member = self.members.get_mut(id).expect("the caller has found it");
        if request.epoch == 0 {
            // A join, possibly retried or delayed, acknowledges nothing.
            return Ok(());
        }
        if request.epoch > member.epoch || request.epoch < member.seen.max(member.joined) {
            return Err(Refused::FencedMember {
                group: request.group.into(),
                member: request.member.into(),
                current: member.epoch,
                received: request.epoch,
            });
        }
        member.seen = request.epoch;
        member.timeout_ms = request.timeout_ms;
        member.host = request.host.to_owned();
        if request.epoch == member.epoch {
            let is_revoked = |p: &Part| !member.assigned.contains(p) && !request.owned.contains(p);
            for part in member.may_own.extract_if(.., |p| is_revoked(p)) {
                member.assignment_epochs.remove(&part);
                self.holder.remove(&part);
            }
        }
        if member.topics != request.topics {
            member.topics = request.topics.clone();
            self.assign(topics);
        }
        Ok(())
    }

    /// Assigns the member those target partitions that no other member may own.
    fn grant(&mut self, id: &Arc<str>, next_epoch: &mut i64) {
        let member = self.members.get_mut(id).expect("the caller has found it");
        let free = |p: &&Part| self.holder.get(*p).is_none_or(|holder| holder == id);
        let assigned: BTreeSet<Part> = member.target.iter().filter(free).cloned().collect();
        if assigned == member.assigned && member.epoch != 0 {
            return;
        }
        for part in assigned.difference(&member.assigned) {
            if member.may_own.insert(part.clone()) && member.epoch != 0 {
                member.assignment_epochs.insert(part.clone(), *next_epoch);
            }
            self.holder.insert(part.clone(), Arc::clone(id));
        }
        member.assigned = assigned;
        if member.epoch == 0 {
            member.joined = *next_epoch;
        }
        member.epoch = *next_epoch;
        *next_epoch += 1;
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self, topics: &BTreeMap<Arc<str>, u32>) {
        let mut held = 0;
        let mut targets = BTreeSet::new();
        for (id, m) in &self.members {
            assert!(m.seen <= m.epoch, "{id} acknowledged an epoch that was never issued");
            assert!(
                (1..=m.epoch).contains(&m.joined),
                "the join epoch of {id} is between 1 and its current epoch"
            );
            assert!(m.assigned.is_subset(&m.may_own), "{id} may own all its assigned partitions");
            assert!(
                m.assignment_epochs
                    .iter()
                    .all(|(part, epoch)| m.may_own.contains(part) && *epoch <= m.epoch),
                "the assignment epochs of {id} cover only owned partitions and do not exceed \
                 its epoch"
            );
            assert!(
                m.assigned.is_subset(&m.target) || self.state() == "reconciling",
                "{id} has a pending revocation in a stable group"
            );
            held += m.may_own.len();
            for part in &m.may_own {
                assert_eq!(self.holder.get(part), Some(id), "{part} has one possible owner");
            }
            for part in &m.target {
                assert!(targets.insert(part.clone()), "{part} is in the target of only one member");
                assert!(m.topics.contains(&part.topic), "{part} is subscribed to by {id}");
                assert!(
                    topics.get(&part.topic).is_some_and(|n| part.partition < *n),
                    "{part} exists"
                );
            }
        }
        assert_eq!(held, self.holder.len(), "no partition is owned by a removed member");
        let wanted: BTreeSet<&Arc<str>> = self.members.values().flat_map(|m| &m.topics).collect();
        let all: u32 = wanted.iter().filter_map(|t| topics.get(*t)).sum();
        assert_eq!(
            targets.len(),
            all as usize,
            "every subscribed partition is in a member's target"
        );
    }
}

pub(crate) fn unknown(group: &str, member: &str) -> Refused {
    Refused::UnknownMember { group: group.into(), member: member.into() }
}
