//! Reduces leader traffic by deferring commit notifications and suppressing redundant heartbeats.
//!
//! A producer waits only until the leader knows that an entry is committed. Notifying followers
//! immediately, the `raft` crate's default, adds a request and a response per follower for every
//! isolated entry. That costs as much CPU as the entry itself and delays the next one. So the
//! commit index is piggybacked on the next message. If there is none, the group quiesces shortly
//! afterwards (`driver/quiesce.rs`): that message carries the commit index, needs no response, and
//! stops heartbeats until the next entry. If work is in flight or a follower lags, heartbeats are
//! sent instead. System groups notify immediately, because nodes apply their committed entries.
//!
//! An append and its response already prove that both sides are alive, so a heartbeat is redundant.
//! An occasional one is still sent, because the `raft` crate uses heartbeats to detect lost
//! messages.

use super::Driver;
use crate::replica::Replica;
use millpond_runtime::{GroupId, Index, Rt};
use raft::eraftpb::{Message, MessageType};
use std::collections::BTreeSet;

/// Maximum number of consecutive heartbeats suppressed for a follower that is receiving entries.
const SUPPRESSED_MAX: u32 = 2;

/// Tracks the followers that were sent entries since the last heartbeat.
#[derive(Default)]
pub(crate) struct HeartbeatFilter {
    sent: BTreeSet<u64>,
    in_a_row: u32,
}

/// A commit index that followers may not know yet.
#[derive(Clone, Copy)]
pub(super) struct UnannouncedCommit {
    /// Entries up to this one are committed.
    upto: Index,
    /// Whether the announcement was already deferred once.
    deferred: bool,
}

impl<R: Rt> Driver<R> {
    /// Returns whether the group broadcasts its commit index immediately.
    pub(super) fn has_eager_commit(&self, group: GroupId) -> bool {
        group.0 < self.0.config.eager_commit_below
    }

    /// Schedules an announcement of the new commit index if this replica is the leader.
    pub(super) fn note_commit(&self, replica: &Replica<R>) {
        if replica.is_leader() && !self.has_eager_commit(replica.group) && !replica.is_sole_member()
        {
            let mut unannounced = self.0.unannounced.borrow_mut();
            if unannounced.is_empty() {
                self.0.committed.notify_one();
            }
            unannounced
                .entry(replica.group)
                .or_insert(UnannouncedCommit { upto: replica.applied, deferred: false });
        }
    }

    /// Announces commit indexes that no other message has carried, until the driver stops.
    pub(super) async fn announce_commits(&self) {
        while !self.is_stopping() {
            if self.0.unannounced.borrow().is_empty() {
                self.0.committed.notified().await;
                continue;
            }
            self.0.rt.sleep(self.0.config.commit_notify_delay).await;
            let unannounced = std::mem::take(&mut *self.0.unannounced.borrow_mut());
            for (group, commit) in unannounced {
                if self.with(group, |replica| self.announce_commit(replica, commit)) == Some(false)
                {
                    self.0.unannounced.borrow_mut().entry(group).or_insert(commit).deferred = true;
                }
                self.0.rt.yield_if_needed().await;
            }
        }
    }

    /// Announces a commit index by quiescing the group, or else by heartbeats. Returns false to
    /// defer this once, because one follower may acknowledge slightly later than the others.
    fn announce_commit(&self, replica: &mut Replica<R>, commit: UnannouncedCommit) -> bool {
        if !replica.is_leader() || self.try_quiesce(replica) {
            return true;
        }
        if commit.deferred && replica.has_unannounced(commit.upto) {
            replica.heartbeat_filter = HeartbeatFilter::default();
            replica.with_raft(|raw| raw.ping());
        }
        commit.deferred
    }
}

impl<R: Rt> Replica<R> {
    /// Returns whether a follower has the entry but may not know that it is committed.
    fn has_unannounced(&self, index: Index) -> bool {
        let raft = &self.raw.raft;
        raft.prs().iter().any(|(id, progress)| {
            *id != raft.id && progress.committed_index < index.0.min(progress.matched)
        })
    }

    /// Removes redundant heartbeats. Heartbeats that carry a read index request are always sent.
    pub(crate) fn filter_heartbeats(&mut self, messages: &mut Vec<Message>) {
        let has_heartbeats = messages.iter().any(|m| m.get_msg_type() == MessageType::MsgHeartbeat);
        if has_heartbeats {
            if self.heartbeat_filter.in_a_row < SUPPRESSED_MAX {
                let sent = std::mem::take(&mut self.heartbeat_filter.sent);
                messages.retain(|m| {
                    m.get_msg_type() != MessageType::MsgHeartbeat
                        || !m.context.is_empty()
                        || !sent.contains(&m.to)
                });
                self.heartbeat_filter.in_a_row += 1;
            } else {
                self.heartbeat_filter = HeartbeatFilter::default();
            }
        }
        let entries = messages
            .iter()
            .filter(|m| m.get_msg_type() == MessageType::MsgAppend && !m.entries.is_empty());
        self.heartbeat_filter.sent.extend(entries.map(|m| m.to));
    }
}
