//! Quiescence: idle groups stop ticking and sending heartbeats.
//!
//! When a group is idle and all replicas have the whole log, the leader sends each a `MsgBeat` and
//! stops ticking. A follower in the same state quiesces too. Any other follower treats the message
//! as a heartbeat, and its response wakes the leader. Any other message also wakes its recipient.
//! Only timers are affected: a quiescent replica votes, responds and appends as usual. The message
//! also carries the commit index, so a leader with an unannounced commit quiesces immediately
//! (`driver/commits.rs`). Thousands of rarely written groups thus need no ticks or heartbeats
//! between writes.
//!
//! Leader failure is detected per node: nodes exchange empty frames as heartbeats for all groups.
//! Followers wake when their leader's node is silent for an election timeout or changes its
//! incarnation. A new incarnation means that the node restarted or lost one of its leaders; its
//! remaining leaders wake and send heartbeats.
//!
//! If a quiesce message is lost, the follower keeps ticking and eventually requests votes, which
//! wakes the leader. A delayed quiesce message whose incarnation differs from its frame's is not
//! obeyed: the leader may have failed since, and that would not be signalled again.

use super::Replica;
use raft::{
    ProgressState, StateRole,
    eraftpb::{Message, MessageType},
};

impl Replica {
    pub(crate) fn is_quiescent(&self) -> bool {
        self.quiescent
    }

    /// Ends quiescence and resets the idle timer.
    pub(crate) fn wake(&mut self) {
        (self.quiescent, self.idle_ticks) = (false, 0);
    }

    /// Ends quiescence on a message from a member. Heartbeats do not reset the idle timer.
    pub(crate) fn wake_on(&mut self, message: &Message) {
        // Only members wake the group: a replica unaware of its removal keeps requesting votes.
        if self.members.nodes.contains_key(&message.from) {
            match message.get_msg_type() {
                MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse => {
                    self.quiescent = false;
                }
                _ => self.wake(),
            }
        }
    }

    /// Quiesces a leader without pending work, and returns the messages for its followers.
    pub(crate) fn quiesce_leader(&mut self, incarnation: u64) -> Option<Vec<Message>> {
        if !self.may_quiesce() {
            return None;
        }
        self.quiescent = true;
        let raft = &self.raw.raft;
        let others = raft.prs().iter().map(|(id, _)| *id).filter(|id| *id != raft.id);
        let message_to = |to| {
            let (term, commit) = (raft.term, raft.raft_log.committed);
            let mut message = Message {
                from: raft.id,
                to,
                term,
                commit,
                index: incarnation,
                ..Message::default()
            };
            message.set_msg_type(MessageType::MsgBeat);
            message
        };
        Some(others.map(message_to).collect())
    }

    /// Returns whether nothing is in flight and the whole log is durable.
    fn is_idle(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        self.pending_syncs.is_empty()
            && self.reads.is_empty()
            && self.waiters.is_empty()
            && log.persisted == log.last_index()
    }

    /// Returns whether this replica is a leader without pending work.
    fn may_quiesce(&self) -> bool {
        let raft = &self.raw.raft;
        let last = raft.raft_log.last_index();
        let membership_stable = self.members.conf.voters_outgoing.is_empty()
            && self.members.conf.learners_next.is_empty();
        self.is_leader()
            && self.is_idle()
            && (raft.raft_log.committed, self.applied.0) == (last, last)
            && membership_stable
            && !self.members.nodes.keys().any(|id| self.is_peer_building(*id))
            && raft.lead_transferee.is_none()
            && raft.pending_read_count() == 0
            && !raft.has_pending_conf()
            && raft.prs().iter().all(|(id, progress)| {
                // A formerly unreachable follower stays in the probe state until the next entry.
                self.members.nodes.contains_key(id)
                    && progress.matched == last
                    && progress.state != ProgressState::Snapshot
            })
    }

    /// Handles a quiesce message from a node in `incarnation`, and returns whether this follower
    /// quiesced. It must have the leader's whole, committed log and know the leader's node.
    pub(crate) fn quiesce_follower(&mut self, message: &Message, incarnation: u64) -> bool {
        let raft = &self.raw.raft;
        let may = (raft.state, raft.term, raft.leader_id)
            == (StateRole::Follower, message.term, message.from)
            && message.index == incarnation
            && self.is_idle()
            && raft.raft_log.last_index() == message.commit
            && self.members.nodes.contains_key(&message.from);
        if may {
            // This replica acknowledged the index to the leader in this term, so the logs match up
            // to it.
            self.with_raft(|raw| raw.raft.raft_log.commit_to(message.commit));
            self.quiescent = true;
        }
        may
    }
}
