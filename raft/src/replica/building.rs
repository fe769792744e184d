//! Replicas whose store is still building: they vote and append, but avoid leadership.
//!
//! Such a replica marks its responses, so that the leader does not transfer leadership to it. The
//! group does not quiesce meanwhile, so heartbeats report the end of the build.
//!
//! It may have the only complete log of a majority, or all replicas may be building. It therefore
//! does campaign once the group has had no leader for several election timeouts.

use super::Replica;
use crate::members::RaftId;
use raft::eraftpb::{Message, MessageType};

/// The `priority` in the responses of a building replica. Raft reads that field only in votes.
const BUILDING: i64 = -1;
/// Election timeouts by which a building replica delays its campaign.
const DELAY_TIMEOUTS: usize = 4;

fn is_response(message: &Message) -> bool {
    matches!(
        message.get_msg_type(),
        MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
    )
}

impl Replica {
    /// Sets the state, and returns a message that reports it to the leader, which may be quiescent.
    pub(crate) fn set_building(&mut self, is_building: bool) -> Option<Message> {
        self.is_building = is_building;
        let to = self.leader().filter(|_| !self.is_leader())?;
        let mut report =
            Message { from: self.members.me, to, term: self.term().0, ..Message::default() };
        report.set_msg_type(MessageType::MsgHeartbeatResponse);
        Some(report)
    }

    /// Returns whether the replica leaves elections to the other voters. The first election is
    /// exempt, because an empty log has nothing to build from.
    pub(crate) fn avoids_leading(&self) -> bool {
        self.is_building && self.term().0 > 0 && self.members.conf.voters != [self.members.me]
    }

    /// Advances Raft's timers by one tick, with a longer election timeout while building.
    pub(super) fn tick_raft(&mut self) {
        let is_delayed = self.avoids_leading() && !self.is_leader();
        let raft = &mut self.raw.raft;
        let timeout = raft.randomized_election_timeout() + DELAY_TIMEOUTS * raft.election_timeout();
        if is_delayed && raft.election_elapsed < timeout {
            // The time still counts, so that the replica grants votes.
            raft.election_elapsed += 1;
        } else {
            self.with_raft(|raw| raw.tick());
        }
    }

    /// Adds this replica's state to an outgoing message.
    pub(super) fn mark_building(&self, message: &mut Message) {
        if self.is_building && is_response(message) {
            message.priority = BUILDING;
        }
    }

    /// Records the sender's state from an incoming message.
    pub(crate) fn note_building(&mut self, message: &Message) {
        if is_response(message) {
            let is_member = |id: &RaftId| self.members.nodes.contains_key(id);
            self.building_peers.retain(|id| *id != message.from && is_member(id));
            if message.priority == BUILDING && is_member(&message.from) {
                self.building_peers.push(message.from);
            }
        }
    }

    /// Returns whether the last response of replica `id` reported that it is building.
    pub(crate) fn is_peer_building(&self, id: RaftId) -> bool {
        self.building_peers.contains(&id)
    }
}
