//! Reduces leader traffic by deferring commit notifications.
//!
//! A producer waits only until the leader knows that an entry is committed. Notifying followers
//! immediately, the `raft` crate's default, adds a request and a response per follower for every
//! isolated entry. That costs as much CPU as the entry itself and delays the next one. So the
//! commit index is piggybacked on the next message. If there is none, the group quiesces shortly
//! afterwards (`replica/quiesce.rs`): that message carries the commit index, needs no response, and
//! stops heartbeats until the next entry. If work is in flight or a follower lags, heartbeats are
//! sent instead. System groups notify immediately, because nodes apply their committed entries.

use super::Driver;
use crate::{pending::UnannouncedCommit, replica::Replica};
use millpond_runtime::Rt;

impl Driver {
    /// Schedules an announcement of the new commit index if this replica is the leader.
    pub(super) fn note_commit(&self, replica: &Replica) {
        if replica.is_leader()
            && !self.0.config.has_eager_commit(replica.group())
            && !replica.is_sole_member()
        {
            self.0.unannounced.push(replica.group(), replica.applied());
        }
    }

    /// Announces commit indexes that no other message has carried, until the driver stops.
    pub(super) async fn announce_commits(&self) {
        while !self.is_stopping() {
            if self.0.unannounced.is_empty() {
                self.0.unannounced.wait().await;
                continue;
            }
            self.0.rt.sleep(self.0.config.commit_notify_delay).await;
            for (group, commit) in self.0.unannounced.take() {
                if self.with(group, |replica| self.announce_commit(replica, commit)) == Some(false)
                {
                    self.0.unannounced.defer(group, commit);
                }
                self.0.rt.yield_if_needed().await;
            }
        }
    }

    /// Announces a commit index by quiescing the group, or else by heartbeats. Returns false to
    /// defer this once, because one follower may acknowledge slightly later than the others.
    fn announce_commit(&self, replica: &mut Replica, commit: UnannouncedCommit) -> bool {
        if !replica.is_leader() || self.try_quiesce(replica) {
            return true;
        }
        if commit.deferred && replica.has_unannounced(commit.upto) {
            replica.force_heartbeats();
        }
        commit.deferred
    }

    /// Quiesces a group without pending work and notifies the followers. Returns whether it
    /// quiesced.
    pub(super) fn try_quiesce(&self, replica: &mut Replica) -> bool {
        let Some(messages) = replica.quiesce_leader(self.incarnation()) else { return false };
        self.count(|c| c.quiesced += 1);
        self.post(replica, messages);
        true
    }
}
