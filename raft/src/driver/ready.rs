//! Processes Raft's `Ready`: writes to the journal, applies committed entries and sends messages.

use super::{Driver, reads::complete_reads};
use crate::{
    members::{Membership, RaftId},
    replica::{PendingSync, Replica},
    storage::to_log,
};
use millpond_log::{HardState, LogError, Members};
use millpond_runtime::{GroupId, Index, NodeId, Rt, SchedulingClass, Term};
use raft::eraftpb::{Entry, EntryType, Message};

impl<R: Rt> Driver<R> {
    /// Processes every pending `Ready` of a replica.
    pub(super) fn drive(&self, replica: &mut Replica<R>) -> Result<(), LogError> {
        while replica.raw.has_ready() {
            let mut ready = replica.raw.ready();
            assert!(
                ready.snapshot().is_empty(),
                "a snapshot reached Raft before the log installed it"
            );
            let before = replica.last_lsn;
            let (entries, committed, number) =
                (ready.take_entries(), ready.take_committed_entries(), ready.number());
            let reads = ready.take_read_states();
            let (mut now, later) = (ready.take_messages(), ready.take_persisted_messages());
            replica.filter_heartbeats(&mut now);
            let vote = ready.hs().map(|hs| (Term(hs.term), hs.vote));
            self.persist(replica, vote, entries)?;
            replica.with_raft(|raw| raw.advance_append_async(ready));
            self.apply(replica, &committed)?;
            self.note_reads(replica, reads);
            self.post(replica, now);
            let pending = PendingSync { lsn: replica.last_lsn, number, messages: later };
            if replica.last_lsn == before && replica.pending_syncs.is_empty() {
                self.complete_sync(replica, pending);
            } else {
                let mut due = self.0.due.borrow_mut();
                if due.is_empty() {
                    self.0.sync_pending.notify_one();
                }
                due.insert((pending.lsn, replica.group));
                replica.pending_syncs.push_back(pending);
            }
        }
        replica.update_transfer();
        if replica.note_role() {
            let leader = replica.leader();
            let node = leader.and_then(|leader| replica.node_of(leader));
            self.count(|c| c.elections += u64::from(leader.is_some()));
            let (group, term) = (replica.group.0, replica.term().0);
            tracing::debug!(
                group,
                term,
                replica = leader,
                node = node.map(|node| node.0),
                leads = replica.is_leader(),
                "group leader changed"
            );
            self.notify_leader(replica.group, node.map(|node| (node, replica.term())));
        }
        Ok(())
    }

    /// Reports a group's current leader to the `on_leader` callback.
    pub(super) fn notify_leader(&self, group: GroupId, leader: Option<(NodeId, Term)>) {
        if let Some(callback) = &*self.0.on_leader.borrow() {
            callback(group, leader);
        }
    }

    /// Appends Raft state to the journal. A new term or vote goes first, so that no stored entry
    /// has a newer term; the applied index goes last.
    fn persist(
        &self,
        replica: &mut Replica<R>,
        vote: Option<(Term, u64)>,
        entries: Vec<Entry>,
    ) -> Result<(), LogError> {
        let (log, group) = (&self.0.log, replica.group);
        if let Some((term, vote)) =
            vote.filter(|new| *new != (replica.hard.term, replica.hard.vote))
        {
            let hard = HardState { term, vote, ..replica.hard };
            replica.last_lsn = log.set_hard_state(group, hard)?;
            replica.hard = hard;
        }
        let has_entries = !entries.is_empty();
        for entry in entries {
            replica.appended_bytes += entry.data.len() as u64;
            replica.last_lsn = log.append_entry(group, to_log(entry), self.0.rt.wall_ms())?;
        }
        if has_entries && replica.applied > replica.hard.commit {
            let hard = HardState { commit: replica.applied, ..replica.hard };
            replica.last_lsn = log.set_hard_state(group, hard)?;
            replica.hard = hard;
        }
        Ok(())
    }

    /// Applies committed entries.
    fn apply(&self, replica: &mut Replica<R>, committed: &[Entry]) -> Result<(), LogError> {
        let Some(last) = committed.last() else { return Ok(()) };
        let (log, group) = (&self.0.log, replica.group);
        for entry in committed {
            if entry.get_entry_type() != EntryType::EntryNormal {
                self.change_members(replica, entry)?;
            }
            if let Some(callback) = &*self.0.on_committed.borrow() {
                callback(group, entry);
            }
        }
        log.commit(group, Index(last.index));
        replica.applied = Index(last.index);
        replica.with_raft(|raw| raw.advance_apply_to(last.index));
        self.notify_applied(replica);
        complete_reads(replica);
        self.note_commit(replica);
        Ok(())
    }

    /// Applies a committed membership change.
    fn change_members(&self, replica: &mut Replica<R>, entry: &Entry) -> Result<(), LogError> {
        let group = replica.group;
        let wrong = |what: String| LogError::Replica {
            group,
            what: format!("invalid membership change in entry {}: {what}", entry.index),
        };
        let (change, nodes) = crate::change::decode(entry).map_err(wrong)?;
        let conf = replica
            .with_raft(|raw| raw.apply_conf_change(&change))
            .map_err(|e| wrong(e.to_string()))?;
        replica.lease.reset(self.0.rt.mono());
        replica.members.nodes.extend(nodes);
        let known = |id: &RaftId| {
            [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next]
                .iter()
                .any(|list| list.contains(id))
        };
        replica.members.nodes.retain(|id, _| known(id));
        if !known(&replica.members.me) && replica.is_leader() {
            // The `raft` crate assumes that the leader is a member.
            replica.with_raft(|raw| raw.raft.become_follower(raw.raft.term, 0));
        }
        replica.members.conf = conf;
        let members = Members { index: Index(entry.index), bytes: replica.members.encode() };
        replica.last_lsn = self.0.log.set_members(group, members)?;
        self.count(|c| c.changes += 1);
        let Membership { me: replica_id, conf, nodes } = &replica.members;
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

    /// Reports a `Ready` as durable, so that this replica counts towards the quorum, and sends the
    /// held messages.
    pub(super) fn complete_sync(&self, replica: &mut Replica<R>, pending: PendingSync) {
        replica.with_raft(|raw| raw.on_persist_ready(pending.number));
        self.post(replica, pending.messages);
    }

    /// Queues messages for sending.
    pub(super) fn post(&self, replica: &Replica<R>, messages: Vec<Message>) {
        for (node, envelope) in replica.address(messages) {
            self.note_offer(node, &envelope);
            self.count(|c| c.messages += 1);
            self.queue(node).push(envelope);
        }
    }

    /// Handles a Raft write that the log rejected. Nothing in it was acknowledged, so the replica
    /// restarts from its durable state, as after a crash.
    pub(super) fn on_write_rejected(
        &self,
        mut replica: Replica<R>,
        group: GroupId,
        error: &LogError,
    ) {
        replica.fail_waiters();
        let term = replica.term().0;
        if matches!(error, LogError::Stopped { .. }) {
            return;
        }
        if !error.is_retryable() {
            tracing::error!(group = group.0, term, %error, "replica log rejected a Raft write");
            self.0.broken.borrow_mut().insert(group, error.to_string());
            return;
        }
        tracing::warn!(group = group.0, term, %error, "restarting replica");
        self.count(|c| c.restarts += 1);
        let (this, lsn) = (self.clone(), replica.last_lsn);
        self.0.rt.spawn("raft replica restart", SchedulingClass::Serve, async move {
            this.0.log.wait_for_capacity().await;
            if this.0.log.synced(lsn).await.is_ok()
                && !this.is_stopping()
                && let Err(error) = this.open(group)
            {
                tracing::error!(group = group.0, term, %error, "replica restart failed");
                this.0.broken.borrow_mut().insert(group, error.to_string());
            }
        });
    }
}
