//! Validates peer messages before passing them to the `raft` crate, which trusts its peers and
//! panics on inconsistent input.

use super::Driver;
use crate::{
    early_votes::EarlyVotes,
    members::RaftId,
    replica::Replica,
    wire::{self, Envelope, Frame, Payload, WireError},
};
use bytes::Bytes;
use millpond_runtime::{NodeId, Rt};
use raft::{
    StateRole,
    eraftpb::{Entry, EntryType, Message, MessageType},
};

impl Driver {
    /// Processes a frame from node `from`.
    pub fn receive(&self, from: NodeId, frame: &Bytes) -> Result<(), WireError> {
        let Frame { incarnation, envelopes } = wire::decode(frame)?;
        self.on_peer_frame(from, incarnation);
        for envelope in envelopes {
            let Envelope { group, payload } = envelope;
            match payload {
                Payload::Raft(message) => {
                    check_batches(&message)?;
                    self.0.health.borrow_mut().note_addressed(group, message.to);
                    if EarlyVotes::is_first_request(&message) && !self.0.log.is_replica(group) {
                        self.0.early_votes.borrow_mut().keep(group, (from, incarnation), message);
                        continue;
                    }
                    self.with(group, |replica| self.step(replica, (from, incarnation), message));
                }
                Payload::Request(request) => self.serve_chunk(group, from, request),
                Payload::Chunk(chunk) => self.on_chunk(group, from, chunk),
                Payload::End(end) => self.end_snapshot(group, from, end),
            }
        }
        Ok(())
    }

    /// Reports that messages to a node were not delivered.
    pub(crate) fn unreachable(&self, node: NodeId) {
        self.fail_unstarted_offers(node);
        for group in self.groups(|replica| !replica.is_quiescent() && replica.is_leader()) {
            self.with(group, |replica| {
                let there: Vec<RaftId> = replica
                    .members()
                    .nodes
                    .iter()
                    .filter(|(_, at)| **at == node)
                    .map(|(id, _)| *id)
                    .collect();
                for id in there {
                    replica.with_raft(|raw| raw.report_unreachable(id));
                }
            });
        }
    }

    /// Passes a message to Raft if Raft can handle it safely.
    pub(super) fn step(
        &self,
        replica: &mut Replica,
        (from, incarnation): (NodeId, u64),
        mut message: Message,
    ) {
        if message.to != replica.members().me {
            // Addressed to an earlier incarnation of this replica.
            return;
        }
        replica.record_sender(message.from, from);
        if replica.must_withhold_vote(&self.0.config, &message, incarnation, || self.0.rt.mono()) {
            return;
        }
        if message.get_msg_type() == MessageType::MsgTransferLeader {
            replica.revoke_lease();
        }
        replica.note_building(&message);
        if message.get_msg_type() == MessageType::MsgTimeoutNow && replica.avoids_leading() {
            // The transfer times out, and the leader continues.
            return;
        }
        if message.get_msg_type() == MessageType::MsgBeat {
            if replica.quiesce_follower(&message, incarnation) {
                return;
            }
            // Treat it as a heartbeat: the response makes the leader send any missing entries.
            message.set_msg_type(MessageType::MsgHeartbeat);
            message.index = 0;
        }
        replica.wake_on(&message);
        if message.get_msg_type() == MessageType::MsgAppend && !message.entries.is_empty() {
            // The leader sends the rest again.
            let kept = self.count_fitting(replica, &message.entries);
            self.count(|c| c.refused += (message.entries.len() - kept) as u64);
            message.entries.truncate(kept);
        }
        if let Some(why) = find_inconsistency(replica, &message) {
            self.0.health.borrow_mut().mark_broken(replica.group(), why);
            return;
        }
        if message.get_msg_type() == MessageType::MsgSnapshot {
            return self.on_snapshot_offer(replica, from, message);
        }
        if message.get_msg_type() == MessageType::MsgReadIndex
            && replica.is_leader()
            && replica.members().nodes.len() > self.0.config.mesh_nodes_max
        {
            return self.batch_read(replica.group(), message);
        }
        // A message that Raft rejects has no effect.
        let _ = replica.with_raft(|raw| raw.step(message));
    }

    /// Returns how many leading entries of a message the log has capacity for.
    ///
    /// Three kinds always fit. Entries already present confirm the match with the leader, which
    /// advances the commit index and frees capacity. Entries without records are tiny. An entry
    /// that overwrites another reuses its space.
    fn count_fitting(&self, replica: &Replica, entries: &[Entry]) -> usize {
        let (log, raft_log) = (&self.0.log, &replica.raft().raft_log);
        let all_but_last =
            entries.split_last().map_or(0, |(_, before)| before.iter().map(|e| e.data.len()).sum());
        if log.has_capacity_after(replica.group(), entries.len() - 1, all_but_last) {
            return entries.len();
        }
        let (mut taken, mut bytes) = (0, 0);
        for (kept, entry) in entries.iter().enumerate() {
            if raft_log.match_term(entry.index, entry.term)
                || entry.get_entry_type() != EntryType::EntryNormal
                || entry.data.is_empty()
            {
                continue;
            }
            let replaces = taken == 0 && entry.index <= raft_log.last_index();
            if !replaces && !log.has_capacity_after(replica.group(), taken, bytes) {
                return kept;
            }
            (taken, bytes) = (taken + 1, bytes + entry.data.len());
        }
        entries.len()
    }
}

/// Validates the record batches in a peer's message before they are stored.
fn check_batches(message: &Message) -> Result<(), WireError> {
    if message.get_msg_type() != MessageType::MsgAppend {
        return Ok(());
    }
    for entry in message
        .entries
        .iter()
        .filter(|e| e.get_entry_type() == EntryType::EntryNormal && !e.data.is_empty())
    {
        millpond_batch::check(&entry.data)
            .map_err(|e| WireError::Malformed(format!("entry {}: {e}", entry.index)))?;
    }
    Ok(())
}

/// Describes how the message contradicts the local log, if the replica has lost entries or
/// diverged.
fn find_inconsistency(replica: &Replica, message: &Message) -> Option<String> {
    let raft = replica.raft();
    if message.term < raft.term {
        return None;
    }
    let (last, committed) = (raft.raft_log.last_index(), raft.raft_log.committed);
    match message.get_msg_type() {
        MessageType::MsgHeartbeat if message.commit > last => Some(format!(
            "entries lost: the replica acknowledged entry {} to the leader, but its log ends at \
             {last}",
            message.commit
        )),
        MessageType::MsgSnapshot => {
            let of = message.get_snapshot().get_metadata();
            let differs = of.index == committed && !raft.raft_log.match_term(of.index, of.term);
            differs.then(|| {
                format!(
                    "log diverged: committed entry {committed} differs from the leader's snapshot"
                )
            })
        }
        MessageType::MsgAppend if raft.state != StateRole::Leader => {
            let differs = |e: &&Entry| {
                e.index <= committed
                    && raft.raft_log.term(e.index).is_ok_and(|term| term != 0 && term != e.term)
            };
            message.entries.iter().find(differs).map(|e| {
                format!("log diverged: committed entry {} differs from the leader's", e.index)
            })
        }
        _ => None,
    }
}
