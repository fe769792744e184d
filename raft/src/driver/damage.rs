//! Handles corruption found at run time. A replica with an unreadable log must not lead, because it
//! could not catch up its followers.
//!
//! A suspect log is verified block by block in the background. If it is corrupt, the replica stops
//! participating. The others elect a leader with an intact log, which catches up lagging replicas.
//! The retired replica never contradicts its votes and acknowledgements; it is only unavailable.
//! The only voter of a group is not retired: nothing could replace it, and its other records stay
//! readable.
//!
//! The replica is rebuilt under a new id, because an empty log has forgotten those votes and
//! acknowledgements. The old data stays until a peer *addresses* the new replica, which proves that
//! a majority without the old replica has made it a member. Until then, the old data could be the
//! only copy.

use super::Driver;
use crate::members::{Membership, RaftId};
use millpond_log::LogError;
use millpond_runtime::{GroupId, Rt, SchedulingClass};

impl Driver {
    /// Takes a replica offline so that a new one can replace it.
    pub fn retire(&self, group: GroupId, why: String) {
        if self.broken(group).is_none() {
            self.0.health.borrow_mut().mark_broken(group, why);
        }
        // `with` removes a broken replica.
        self.with(group, |_| ());
    }

    /// Returns the id of the replica stored in the log, whether or not it is running.
    #[must_use]
    pub fn stored_replica_id(&self, group: GroupId) -> Option<RaftId> {
        let found = self.0.log.replica(group)?;
        Membership::decode(&found.members.bytes).ok().map(|members| members.me)
    }

    /// Returns whether a peer has sent a message to replica `id` while the stored replica is
    /// broken. If so, the group added `id` without the broken replica, which may now be deleted.
    #[must_use]
    pub fn is_addressed(&self, group: GroupId, id: RaftId) -> bool {
        self.0.health.borrow().is_addressed(group, id)
    }

    /// Retires replicas that the log found corrupt, and verifies those with a failed read.
    pub(super) fn handle_corruption(&self) {
        for (group, what) in self.0.log.take_damaged() {
            self.retire(group, what);
        }
        for group in self.0.log.take_suspects() {
            self.verify_segments(group);
        }
    }

    /// Starts a verification if a read error indicates corruption.
    pub(super) fn on_read_error(&self, group: GroupId, error: &LogError) {
        if error.is_damage() {
            self.verify_segments(group);
        }
    }

    /// Verifies all segments of a group in the background, unless that is already in progress.
    /// Retires the replica if they are corrupt.
    pub fn verify_segments(&self, group: GroupId) {
        if !self.0.health.borrow_mut().begin_verifying(group) {
            return;
        }
        let this = self.clone();
        self.0.rt.spawn("raft damage", SchedulingClass::Background, async move {
            if this.0.log.is_only_copy(group) && this.is_only_voter(group) {
                return this.0.health.borrow_mut().end_verifying(group);
            }
            let verified = this.0.log.verify(group).await;
            this.0.health.borrow_mut().end_verifying(group);
            match verified {
                Err(error) if error.is_damage() && this.is_only_voter(group) => {
                    this.0.log.note_only_copy(group);
                }
                Err(error) if error.is_damage() => {
                    this.0.log.note_damage(group, &error);
                    this.retire(group, error.to_string());
                }
                Err(error) => tracing::warn!(
                    group = group.0,
                    %error,
                    "corruption check of group failed to run"
                ),
                Ok(()) => tracing::info!(group = group.0, "corruption check of group passed"),
            }
        });
    }

    fn is_only_voter(&self, group: GroupId) -> bool {
        self.members(group).is_some_and(|members| {
            members.conf.voters == [members.me] && members.conf.voters_outgoing.is_empty()
        })
    }
}
