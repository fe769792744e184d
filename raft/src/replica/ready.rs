//! A replica's steps in processing a `Ready`. `driver/ready.rs` calls them in order.

use super::Replica;
use crate::{
    members::{Membership, RaftId},
    storage::to_log,
};
use millpond_log::{HardState, Log, LogError, Lsn, Members};
use millpond_runtime::{Index, Nanos, Rt, Runtime, Term};
use raft::{
    Ready,
    eraftpb::{Entry, Message},
};

/// Messages held until the journal has synced up to `lsn`.
pub(crate) struct PendingSync {
    pub(crate) lsn: Lsn,
    /// Number of the originating `Ready`.
    pub(crate) number: u64,
    /// Messages to send after the sync.
    pub(crate) messages: Vec<Message>,
}

impl Replica {
    /// Takes Raft's next `Ready`. The caller must pass it to [`Self::persist`].
    pub(crate) fn next_ready(&mut self) -> Option<Ready> {
        self.raw.has_ready().then(|| self.raw.ready())
    }

    /// Takes the messages that need not wait for a sync, without redundant heartbeats.
    pub(crate) fn take_immediate_messages(&mut self, ready: &mut Ready) -> Vec<Message> {
        let mut messages = ready.take_messages();
        self.heartbeat_filter.filter(&mut messages);
        messages
    }

    /// Appends a `Ready` to the journal, without waiting for the sync.
    ///
    /// A new term or vote goes first, so that no stored entry has a newer term; the applied index
    /// goes last.
    pub(crate) fn persist(
        &mut self,
        rt: &Runtime,
        log: &Log,
        mut ready: Ready,
    ) -> Result<(), LogError> {
        let vote = ready.hs().map(|hs| (Term(hs.term), hs.vote));
        if let Some((term, vote)) = vote.filter(|new| *new != (self.hard.term, self.hard.vote)) {
            self.set_hard_state(log, HardState { term, vote, ..self.hard })?;
        }
        let entries = ready.take_entries();
        let has_entries = !entries.is_empty();
        for entry in entries {
            self.appended_bytes += entry.data.len() as u64;
            self.last_lsn = log.append_entry(self.group, to_log(entry), rt.wall_ms())?;
        }
        if has_entries {
            self.persist_commit(log)?;
        }
        self.with_raft(|raw| raw.advance_append_async(ready));
        Ok(())
    }

    /// Appends the applied index to the journal as the commit index, if it has advanced. Returns
    /// the journal position that makes it durable.
    pub(crate) fn persist_commit(&mut self, log: &Log) -> Result<Lsn, LogError> {
        if self.applied > self.hard.commit {
            self.set_hard_state(log, HardState { commit: self.applied, ..self.hard })?;
        }
        Ok(self.last_lsn)
    }

    fn set_hard_state(&mut self, log: &Log, hard: HardState) -> Result<(), LogError> {
        self.last_lsn = log.set_hard_state(self.group, hard)?;
        self.hard = hard;
        Ok(())
    }

    /// Returns the journal position of this group's last append.
    pub(crate) fn last_lsn(&self) -> Lsn {
        self.last_lsn
    }

    /// Returns the entry bytes appended since the replica was opened.
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.appended_bytes
    }

    /// Records that the entries up to `index` are applied.
    pub(crate) fn advance_applied(&mut self, index: Index) {
        self.applied = index;
        self.with_raft(|raw| raw.advance_apply_to(index.0));
    }

    /// Applies a committed membership change.
    pub(crate) fn change_members(
        &mut self,
        log: &Log,
        entry: &Entry,
        now: Nanos,
    ) -> Result<(), LogError> {
        let group = self.group;
        let wrong = |what: String| LogError::Replica {
            group,
            what: format!("invalid membership change in entry {}: {what}", entry.index),
        };
        let (change, nodes) = crate::change::decode(entry).map_err(wrong)?;
        let conf = self
            .with_raft(|raw| raw.apply_conf_change(&change))
            .map_err(|e| wrong(e.to_string()))?;
        self.lease.reset(now);
        self.members.nodes.extend(nodes);
        let known = |id: &RaftId| {
            [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next]
                .iter()
                .any(|list| list.contains(id))
        };
        self.members.nodes.retain(|id, _| known(id));
        if !known(&self.members.me) && self.is_leader() {
            // The `raft` crate assumes that the leader is a member.
            self.with_raft(|raw| raw.raft.become_follower(raw.raft.term, 0));
        }
        self.members.conf = conf;
        let members = Members { index: Index(entry.index), bytes: self.members.encode() };
        self.last_lsn = log.set_members(group, members)?;
        let Membership { me: replica_id, conf, nodes } = &self.members;
        tracing::debug!(
            group = group.0,
            term = entry.term,
            entry = entry.index,
            replica = replica_id,
            voters = ?conf.voters,
            learners = ?conf.learners,
            nodes = ?nodes.values().map(|node| node.0).collect::<Vec<_>>(),
            "group membership changed"
        );
        Ok(())
    }

    /// Returns whether an earlier `Ready` still waits for the journal.
    pub(crate) fn has_pending_syncs(&self) -> bool {
        !self.pending_syncs.is_empty()
    }

    /// Holds the messages of a `Ready` until the journal has synced.
    pub(crate) fn hold_until_synced(&mut self, pending: PendingSync) {
        self.pending_syncs.push_back(pending);
    }

    /// Takes the oldest held `Ready` if its journal position is at or before `synced`.
    pub(crate) fn take_synced(&mut self, synced: Lsn) -> Option<PendingSync> {
        self.pending_syncs.pop_front_if(|pending| pending.lsn <= synced)
    }
}
