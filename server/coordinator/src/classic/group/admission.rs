//! Admission of members to a classic group, and the decision whether a join triggers a rebalance.

use super::{Group, INITIAL_DELAY_MS, InitialDelay, Phase, unknown};
use crate::{
    classic::{
        GROUP_RECORD_BYTES_MAX, at_most,
        member::Member,
        requests::{Join, Joined, Refused},
    },
    records::classic::StoredMember,
};
use prost::Message;

/// Outcome of admitting a member.
pub(super) enum Admitted {
    /// The member waits for the next generation.
    Waits(String),
    /// The member is part of the current generation.
    Now(Joined),
    /// Like `Now`, but the response waits until the new member id is persisted.
    OnceWritten(Joined),
}

impl Group {
    pub(super) fn admit(
        &mut self,
        now_ms: u64,
        join: &Join,
        new_id: String,
    ) -> Result<Admitted, Refused> {
        if !self.is_compatible(join) {
            return Err(Refused::Inconsistent { protocol_type: self.protocol_type.clone() });
        }
        if join.member.is_empty() {
            if let Some(old) =
                join.instance.as_ref().and_then(|instance| self.instances.get(instance)).cloned()
            {
                self.check_replacement_fits(&old, &new_id, join)?;
                return Ok(self.replace_static_member(now_ms, &old, new_id, join));
            }
            if join.requires_member_id && join.instance.is_none() {
                let until_ms = now_ms.saturating_add(u64::from(join.session_timeout_ms));
                self.pending_members.insert(new_id.clone(), until_ms);
                return Err(Refused::MemberIdRequired { member: new_id });
            }
            return Ok(self.add(now_ms, new_id, join));
        }
        // An instance id in use belongs to another member id, so `resolve_member_id` fences the
        // join.
        let is_taken = join.instance.as_ref().is_some_and(|id| self.instances.contains_key(id));
        if !is_taken && self.pending_members.remove(&join.member).is_some() {
            return Ok(self.add(now_ms, join.member.clone(), join));
        }
        let id = self.resolve_member_id(&join.member, join.instance.as_deref())?;
        let member = self.members.get_mut(&id).ok_or_else(|| unknown(&join.member))?;
        member.extend_session(now_ms);
        let same = member.protocols == join.protocols;
        match self.phase {
            Phase::Empty => return Err(unknown(&join.member)),
            Phase::Preparing { .. } => {}
            // A retry after a lost response.
            Phase::Completing { .. } if same => return Ok(Admitted::Now(self.joined(&id))),
            // A rejoining leader does trigger a rebalance: it rejoins when topic metadata changes.
            Phase::Stable if same && id != self.leader => {
                return Ok(Admitted::Now(self.joined(&id)));
            }
            Phase::Completing { .. } | Phase::Stable => self.prepare(now_ms),
        }
        self.members.get_mut(&id).expect("it was found above").update(join);
        Ok(Admitted::Waits(id))
    }

    /// Returns whether the joining member shares the protocol type and at least one protocol with
    /// all other members.
    fn is_compatible(&self, join: &Join) -> bool {
        let itself = join
            .instance
            .as_ref()
            .and_then(|instance| self.instances.get(instance))
            .unwrap_or(&join.member);
        let mut others = self
            .members
            .iter()
            .filter(|(id, _)| *id != itself)
            .map(|(_, member)| member)
            .peekable();
        let kind = others.peek().is_none() || self.protocol_type == join.protocol_type;
        let others: Vec<&Member> = others.collect();
        let common =
            join.protocols.iter().any(|p| others.iter().all(|member| member.supports(&p.name)));
        kind && common && !join.protocol_type.is_empty()
    }

    fn add(&mut self, now_ms: u64, id: String, join: &Join) -> Admitted {
        let mut member = Member::new(join);
        member.extend_session(now_ms);
        if self.members.is_empty() {
            self.protocol_type.clone_from(&join.protocol_type);
            self.leader.clone_from(&id);
        }
        if let Some(instance) = &join.instance {
            self.instances.insert(instance.clone(), id.clone());
        }
        self.members.insert(id.clone(), member);
        match &mut self.phase {
            Phase::Empty => {
                let left_ms = u64::from(join.rebalance_timeout_ms).saturating_sub(INITIAL_DELAY_MS);
                let first = Some(InitialDelay { left_ms, grown: false });
                self.phase =
                    Phase::Preparing { until_ms: now_ms.saturating_add(INITIAL_DELAY_MS), first };
            }
            Phase::Preparing { first, .. } => first.iter_mut().for_each(|first| first.grown = true),
            Phase::Completing { .. } | Phase::Stable => self.prepare(now_ms),
        }
        Admitted::Waits(id)
    }

    /// Checks that the record of a stable group stays within its limit if `id` replaces `old`.
    fn check_replacement_fits(&self, old: &str, id: &str, join: &Join) -> Result<(), Refused> {
        if self.phase != Phase::Stable {
            return Ok(());
        }
        let mut stored = self.stored(|member| member.assignment.clone());
        if let Some(member) = stored.members.iter_mut().find(|member| member.id == old) {
            let assignment = member.assignment.clone();
            *member = StoredMember::new(id, &Member::new(join), &self.protocol, assignment);
        }
        if stored.leader == old {
            id.clone_into(&mut stored.leader);
        }
        stored.protocol_type.clone_from(&join.protocol_type);
        at_most("the group metadata", stored.encoded_len(), GROUP_RECORD_BYTES_MAX)
    }

    /// Replaces a static member with a new process that has the same instance id (KIP-345).
    fn replace_static_member(
        &mut self,
        now_ms: u64,
        old: &str,
        id: String,
        join: &Join,
    ) -> Admitted {
        let mut member = self.members.remove(old).expect("instance ids map to existing members");
        let instance = join.instance.clone().unwrap_or_default();
        member.refuse(&Refused::Fenced { instance: instance.clone() });
        member.update(join);
        member.extend_session(now_ms);
        self.instances.insert(instance, id.clone());
        self.members.insert(id.clone(), member);
        let led = self.leader == old;
        if led {
            self.leader.clone_from(&id);
        }
        if self.members.len() == 1 {
            self.protocol_type.clone_from(&join.protocol_type);
        }
        match self.phase {
            Phase::Stable if self.select_protocol() == self.protocol => {
                let mut joined = self.joined(&id);
                joined.skip_assignment = led && join.may_skip;
                if led && !join.may_skip {
                    // Report the old member id as the leader, so that the client does not compute
                    // an assignment that would be ignored.
                    old.clone_into(&mut joined.leader);
                    joined.members.clear();
                }
                return Admitted::OnceWritten(joined);
            }
            Phase::Stable | Phase::Completing { .. } => self.prepare(now_ms),
            Phase::Empty | Phase::Preparing { .. } => {}
        }
        Admitted::Waits(id)
    }
}
