//! Handles corruption found at run time. A replica with an unreadable log must not lead, because it could not catch up its followers.
//!
//! A suspect log is verified block by block in the background. If it is corrupt, the replica stops participating. The others elect a leader with an intact log, which catches up lagging replicas. The retired replica never contradicts its votes and acknowledgements; it is only unavailable.
//!
//! The replica is rebuilt under a new id, because an empty log has forgotten those votes and acknowledgements. The old data stays until a peer *addresses* the new replica, which proves that a majority without the old replica has made it a member. Until then, the old data could be the only copy.

use super::Driver;
use crate::members::{Membership, RaftId};
use millpond_log::LogError;
use millpond_runtime::{GroupId, Rt, Share};
use raft::eraftpb::Message;

/// Maximum number of addressed replica ids remembered per group.
const CALLED_MAX: usize = 16;

impl<R: Rt> Driver<R> {
    /// Takes a replica offline so that a new one can replace it.
    pub fn retire(&self, group: GroupId, why: String) {
        self.0.broken.borrow_mut().entry(group).or_insert(why);
        // `with` removes a broken replica.
        self.with(group, |_| ());
    }

    /// Returns the id of the replica stored in the log, whether or not it is running.
    #[must_use]
    pub fn kept(&self, group: GroupId) -> Option<RaftId> {
        let found = self.0.log.replica(group)?;
        Membership::decode(&found.members.bytes).ok().map(|members| members.me)
    }

    /// Returns whether a peer has sent a message to replica `id` while the stored replica is broken. If so, the group added `id` without the broken replica, which may now be deleted.
    #[must_use]
    pub fn is_called(&self, group: GroupId, id: RaftId) -> bool {
        self.0.called.borrow().get(&group).is_some_and(|called| called.contains(&id))
    }

    /// Records the recipient of a message if the group's local replica is broken.
    pub(super) fn note_call(&self, group: GroupId, message: &Message) {
        if self.0.broken.borrow().contains_key(&group) {
            let mut called = self.0.called.borrow_mut();
            let called = called.entry(group).or_default();
            if called.len() < CALLED_MAX {
                called.insert(message.to);
            }
        }
    }

    /// Retires replicas that the log found corrupt, and verifies those with a failed read.
    pub(super) fn heed_damage(&self) {
        for (group, what) in self.0.log.take_damaged() {
            self.retire(group, what);
        }
        for group in self.0.log.take_suspects() {
            self.look_for_damage(group);
        }
    }

    /// Starts a verification if a read error indicates corruption.
    pub(super) fn doubt(&self, group: GroupId, error: &LogError) {
        if error.is_damage() {
            self.look_for_damage(group);
        }
    }

    /// Verifies all segments of a group in the background, unless that is already in progress.
    pub(super) fn look_for_damage(&self, group: GroupId) {
        if self.broken(group).is_some() || !self.0.doubted.borrow_mut().insert(group) {
            return;
        }
        let this = self.clone();
        self.0.rt.spawn("raft damage", Share::Background, async move {
            let looked = this.0.log.verify(group).await;
            this.0.doubted.borrow_mut().remove(&group);
            match looked {
                Err(error) if error.is_damage() => {
                    this.0.log.note_damage(group, &error);
                    this.retire(group, error.to_string());
                }
                Err(error) => tracing::warn!(group = group.0, %error, "corruption check of group failed to run"),
                Ok(()) => tracing::info!(group = group.0, "corruption check of group passed"),
            }
        });
    }
}
