//! Encoding of membership changes in log entries: a Raft `ConfChangeV2` whose context maps new
//! replicas to their nodes.

use crate::members::RaftId;
use bytes::{BufMut, BytesMut};
use millpond_runtime::{NodeId, codec::Reader};
use protobuf::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry, EntryType};

/// A single membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a replica that receives all entries but does not vote.
    AddLearner(RaftId, NodeId),
    /// Adds a voter, or promotes a learner.
    AddVoter(RaftId, NodeId),
    /// Removes a replica.
    Remove(RaftId),
}

/// Builds the Raft message for `changes`. Multiple changes go through a joint configuration
/// (Ongaro's thesis, 4.3), which is left automatically.
#[must_use]
pub fn message(changes: &[Change]) -> ConfChangeV2 {
    let mut out = ConfChangeV2::default();
    let mut context = BytesMut::new();
    for change in changes {
        let (what, id, node) = match change {
            Change::AddLearner(id, node) => (ConfChangeType::AddLearnerNode, *id, Some(*node)),
            Change::AddVoter(id, node) => (ConfChangeType::AddNode, *id, Some(*node)),
            Change::Remove(id) => (ConfChangeType::RemoveNode, *id, None),
        };
        let mut single = ConfChangeSingle { node_id: id, ..ConfChangeSingle::default() };
        single.set_change_type(what);
        out.changes.push(single);
        if let Some(node) = node {
            context.put_u64_le(id);
            context.put_u64_le(node.0);
        }
    }
    out.context = context.freeze();
    out
}

/// Decodes an entry's membership change and the nodes of the new replicas. An empty change leaves a
/// joint configuration.
pub(crate) fn decode(entry: &Entry) -> Result<(ConfChangeV2, Vec<(RaftId, NodeId)>), String> {
    let change = match entry.get_entry_type() {
        EntryType::EntryConfChange => {
            let mut old = ConfChange::default();
            old.merge_from_bytes(&entry.data).map_err(|e| e.to_string())?;
            let mut single =
                ConfChangeSingle { node_id: old.node_id, ..ConfChangeSingle::default() };
            single.set_change_type(old.get_change_type());
            ConfChangeV2 {
                changes: vec![single].into(),
                context: old.context,
                ..ConfChangeV2::default()
            }
        }
        _ => {
            let mut new = ConfChangeV2::default();
            new.merge_from_bytes(&entry.data).map_err(|e| e.to_string())?;
            new
        }
    };
    let mut r = Reader::new(&change.context);
    let mut nodes = Vec::new();
    while r.left() > 0 {
        let mut pair =
            || Ok::<_, millpond_runtime::codec::UnexpectedEof>((r.u64()?, NodeId(r.u64()?)));
        nodes.push(pair().map_err(|short| short.to_string())?);
    }
    Ok((change, nodes))
}

#[cfg(test)]
mod tests;
