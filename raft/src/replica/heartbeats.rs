//! Suppresses redundant heartbeats.
//!
//! An append and its response already prove that both sides are alive, so a heartbeat is redundant.
//! An occasional one is still sent, because the `raft` crate uses heartbeats to detect lost
//! messages.

use super::Replica;
use millpond_runtime::Index;
use raft::eraftpb::{Message, MessageType};
use std::collections::BTreeSet;

/// Maximum number of consecutive heartbeats suppressed for a follower that is receiving entries.
const SUPPRESSED_MAX: u32 = 2;

/// Tracks the followers that were sent entries since the last heartbeat.
#[derive(Default)]
pub(super) struct HeartbeatFilter {
    sent: BTreeSet<u64>,
    in_a_row: u32,
}

impl HeartbeatFilter {
    /// Removes redundant heartbeats. Heartbeats that carry a read index request are always sent.
    #[inline]
    pub(super) fn filter(&mut self, messages: &mut Vec<Message>) {
        let has_heartbeats = messages.iter().any(|m| m.get_msg_type() == MessageType::MsgHeartbeat);
        if has_heartbeats {
            if self.in_a_row < SUPPRESSED_MAX {
                let sent = std::mem::take(&mut self.sent);
                messages.retain(|m| {
                    m.get_msg_type() != MessageType::MsgHeartbeat
                        || !m.context.is_empty()
                        || !sent.contains(&m.to)
                });
                self.in_a_row += 1;
            } else {
                *self = Self::default();
            }
        }
        let entries = messages
            .iter()
            .filter(|m| m.get_msg_type() == MessageType::MsgAppend && !m.entries.is_empty());
        self.sent.extend(entries.map(|m| m.to));
    }
}

impl Replica {
    /// Returns whether a follower has the entry but may not know that it is committed.
    pub(crate) fn has_unannounced(&self, index: Index) -> bool {
        let raft = &self.raw.raft;
        raft.prs().iter().any(|(id, progress)| {
            *id != raft.id && progress.committed_index < index.0.min(progress.matched)
        })
    }

    /// Makes Raft send a heartbeat to every follower, without suppressing any.
    pub(crate) fn force_heartbeats(&mut self) {
        self.heartbeat_filter = HeartbeatFilter::default();
        self.with_raft(|raw| raw.ping());
    }
}
