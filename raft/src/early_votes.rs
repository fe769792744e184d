//! Pre-vote requests for new groups whose local replica does not exist yet.
//!
//! Nodes create their replicas at slightly different times. Keeping the first request until then
//! saves the candidate a retry. To Raft it is a delayed message.

use millpond_runtime::{GroupId, NodeId};
use raft::eraftpb::{Message, MessageType};
use std::collections::BTreeMap;

/// Maximum requests kept. Beyond it, that of the lowest group id, the oldest group, is dropped.
const REQUESTS_MAX: usize = 1024;

/// The node that sent a message, and its incarnation.
type Sender = (NodeId, u64);

/// The latest early request of each group.
#[derive(Default)]
pub(crate) struct EarlyVotes(BTreeMap<GroupId, (Sender, Message)>);

impl EarlyVotes {
    /// Whether a message opens the first election of its group.
    #[inline]
    pub(crate) fn is_first_request(message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgRequestPreVote
            && message.term == 1
            && message.context.is_empty()
    }

    pub(crate) fn keep(&mut self, group: GroupId, sender: Sender, request: Message) {
        self.0.insert(group, (sender, request));
        if self.0.len() > REQUESTS_MAX {
            self.0.pop_first();
        }
    }

    pub(crate) fn take(&mut self, group: GroupId) -> Option<(Sender, Message)> {
        self.0.remove(&group)
    }
}
