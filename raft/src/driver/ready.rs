//! Processes Raft's `Ready`: writes to the journal, applies committed entries and sends messages.

use super::Driver;
use crate::replica::{PendingSync, Replica};
use millpond_log::LogError;
use millpond_runtime::{GroupId, Index, Rt};
use raft::eraftpb::{Entry, EntryType, Message};

impl Driver {
    /// Processes every pending `Ready` of a replica.
    pub(super) fn drive(&self, replica: &mut Replica) -> Result<(), LogError> {
        while let Some(mut ready) = replica.next_ready() {
            assert!(
                ready.snapshot().is_empty(),
                "a snapshot reached Raft before the log installed it"
            );
            let before = replica.last_lsn();
            let (committed, number) = (ready.take_committed_entries(), ready.number());
            let reads = ready.take_read_states();
            let now = replica.take_immediate_messages(&mut ready);
            let later = ready.take_persisted_messages();
            replica.persist(&self.0.rt, &self.0.log, ready)?;
            self.apply(replica, &committed)?;
            replica.confirm_reads(&self.0.config, &self.0.peers.borrow(), &reads);
            self.post(replica, now);
            let pending = PendingSync { lsn: replica.last_lsn(), number, messages: later };
            if replica.last_lsn() == before && !replica.has_pending_syncs() {
                self.complete_sync(replica, pending);
            } else {
                self.0.syncs.push(pending.lsn, replica.group());
                replica.hold_until_synced(pending);
            }
        }
        replica.update_transfer();
        if replica.note_role() {
            let leader = replica.leader();
            let node = leader.and_then(|leader| replica.node_of(leader));
            self.count(|c| c.elections += u64::from(leader.is_some()));
            let (group, term) = (replica.group().0, replica.term().0);
            tracing::debug!(
                group,
                term,
                replica = leader,
                node = node.map(|node| node.0),
                leads = replica.is_leader(),
                "group leader changed"
            );
            self.0
                .callbacks
                .notify_leader(replica.group(), node.map(|node| (node, replica.term())));
        }
        Ok(())
    }

    /// Applies committed entries.
    fn apply(&self, replica: &mut Replica, committed: &[Entry]) -> Result<(), LogError> {
        let Some(last) = committed.last() else { return Ok(()) };
        let (log, group) = (&self.0.log, replica.group());
        for entry in committed {
            if entry.get_entry_type() != EntryType::EntryNormal {
                replica.change_members(log, entry, self.0.rt.mono())?;
                self.count(|c| c.changes += 1);
            }
            self.0.callbacks.notify_committed(group, entry);
        }
        log.commit(group, Index(last.index));
        replica.advance_applied(Index(last.index));
        self.complete_proposals(replica);
        replica.complete_reads();
        self.note_commit(replica);
        Ok(())
    }

    /// Completes each held `Ready` once the journal has synced it, until the driver stops.
    pub(super) async fn complete_syncs(&self) {
        while !self.is_stopping() {
            let Some(lsn) = self.0.syncs.first() else {
                self.0.syncs.wait().await;
                continue;
            };
            if self.0.log.synced(lsn).await.is_err() {
                // The journal has stopped, so the node is about to stop too.
                return;
            }
            let synced = self.0.log.synced_lsn();
            while let Some(group) = self.0.syncs.pop_until(synced) {
                self.with(group, |replica| {
                    while let Some(pending) = replica.take_synced(synced) {
                        self.complete_sync(replica, pending);
                    }
                });
                self.0.rt.yield_if_needed().await;
            }
        }
    }

    /// Reports a `Ready` as durable, so that this replica counts towards the quorum, and sends the
    /// held messages.
    fn complete_sync(&self, replica: &mut Replica, pending: PendingSync) {
        replica.with_raft(|raw| raw.on_persist_ready(pending.number));
        self.post(replica, pending.messages);
    }

    /// Queues messages for sending.
    pub(super) fn post(&self, replica: &Replica, messages: Vec<Message>) {
        for (node, envelope) in replica.address(messages) {
            self.note_offer(node, &envelope);
            self.count(|c| c.messages += 1);
            self.queue(node).push(envelope);
        }
    }

    /// Persists the applied index as the commit index and waits until it is durable.
    ///
    /// Otherwise a restart may forget the commit index until a leader resends it. Call this before
    /// an irreversible action that depends on it.
    pub async fn persist_commit(&self, group: GroupId) -> Result<(), LogError> {
        let lsn = self.with(group, |replica| replica.persist_commit(&self.0.log));
        self.0.log.synced(lsn.unwrap_or(Err(LogError::UnknownGroup { group }))?).await
    }
}
