//! Tracks the snapshots that this node receives, and passes their chunks to the receiving tasks.

use crate::wire::{Payload, SnapshotChunk, SnapshotEnd, SnapshotRequest, snapshot_number};
use millpond_runtime::{GroupId, Index, NodeId, Term};
use raft::eraftpb::Message;
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};
use tokio::sync::Notify;

/// The incoming snapshot transfers of a driver, at most one per group.
pub(crate) struct IncomingSnapshots {
    transfers_max: usize,
    by_group: RefCell<BTreeMap<GroupId, Rc<Incoming>>>,
}

impl IncomingSnapshots {
    /// Creates an empty set that refuses more than `transfers_max` transfers.
    pub(crate) fn new(transfers_max: usize) -> Self {
        Self { transfers_max, by_group: RefCell::default() }
    }

    /// Returns the group's transfer, if one is in progress.
    pub(crate) fn get(&self, group: GroupId) -> Option<Rc<Incoming>> {
        self.by_group.borrow().get(&group).cloned()
    }

    /// Adds a transfer. Returns false at the limit.
    pub(crate) fn try_insert(&self, group: GroupId, incoming: &Rc<Incoming>) -> bool {
        let mut by_group = self.by_group.borrow_mut();
        let fits = by_group.len() < self.transfers_max;
        if fits {
            by_group.insert(group, Rc::clone(incoming));
        }
        fits
    }

    /// Removes a transfer that has ended.
    pub(crate) fn remove(&self, group: GroupId) {
        self.by_group.borrow_mut().remove(&group);
    }

    /// Returns the transfers that are being verified or installed.
    pub(crate) fn finishing(&self) -> Vec<(GroupId, Rc<Incoming>)> {
        self.by_group
            .borrow()
            .iter()
            .filter(|(_, incoming)| incoming.finishing.get())
            .map(|(group, incoming)| (*group, Rc::clone(incoming)))
            .collect()
    }
}

/// An incoming snapshot transfer.
pub(crate) struct Incoming {
    number: u64,
    /// The sending node.
    node: NodeId,
    /// The offer.
    offer: Message,
    /// The most recently received chunk.
    chunk: RefCell<Option<SnapshotChunk>>,
    arrived: Notify,
    /// Whether the sender has ended the transfer.
    gone: Cell<bool>,
    /// Whether the snapshot is complete and being verified and installed.
    finishing: Cell<bool>,
    /// An offer from another leader during this transfer, with its node.
    other: RefCell<Option<(NodeId, Message)>>,
}

impl Incoming {
    /// Creates the transfer for an offer from `node`.
    pub(crate) fn new(node: NodeId, offer: Message) -> Self {
        Self {
            number: snapshot_number(offer.get_snapshot()),
            node,
            offer,
            chunk: RefCell::default(),
            arrived: Notify::new(),
            gone: Cell::new(false),
            finishing: Cell::new(false),
            other: RefCell::default(),
        }
    }

    /// Returns the sending node.
    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the offer that started the transfer.
    pub(crate) fn offer(&self) -> &Message {
        &self.offer
    }

    /// Returns the index and term of the snapshot's last entry.
    pub(crate) fn last_entry(&self) -> (Index, Term) {
        let metadata = self.offer.get_snapshot().get_metadata();
        (Index(metadata.index), Term(metadata.term))
    }

    /// Builds the request for a chunk. A request for no bytes is a keepalive.
    pub(crate) fn request(&self, file: u64, position: u64, bytes: usize) -> Payload {
        let (from, to, number) = (self.offer.to, self.offer.from, self.number);
        Payload::Request(SnapshotRequest { from, to, number, file, position, bytes: bytes as u32 })
    }

    /// Builds the notice that the transfer has failed.
    pub(crate) fn failure(&self) -> SnapshotEnd {
        let (from, to, number) = (self.offer.to, self.offer.from, self.number);
        SnapshotEnd { from, to, number, done: false, damaged: false }
    }

    /// Passes a chunk to the receiving task if it belongs to this transfer.
    pub(crate) fn deliver(&self, node: NodeId, chunk: SnapshotChunk) {
        if (self.node, self.number) == (node, chunk.number) {
            *self.chunk.borrow_mut() = Some(chunk);
            self.arrived.notify_one();
        }
    }

    /// Waits for the requested chunk. Returns `None` if the sender ended the transfer.
    pub(crate) async fn wait_for_chunk(&self, file: u64, position: u64) -> Option<SnapshotChunk> {
        loop {
            if self.gone.get() {
                return None;
            }
            let chunk = self
                .chunk
                .borrow_mut()
                .take()
                .filter(|chunk| (chunk.file, chunk.position) == (file, position));
            if chunk.is_some() {
                return chunk;
            }
            self.arrived.notified().await;
        }
    }

    /// Marks the snapshot as no longer available from the sender.
    pub(crate) fn end(&self, node: NodeId, end: &SnapshotEnd) {
        if (self.node, self.number) == (node, end.number) {
            self.gone.set(true);
            self.arrived.notify_one();
        }
    }

    /// Returns whether the sender has ended the transfer.
    pub(crate) fn is_gone(&self) -> bool {
        self.gone.get()
    }

    /// Records that all chunks have arrived.
    pub(crate) fn begin_finishing(&self) {
        self.finishing.set(true);
    }

    /// Remembers an offer of a different snapshot, which gets its response after this transfer.
    pub(crate) fn defer_offer(&self, other: Self) {
        if self.number != other.number {
            *self.other.borrow_mut() = Some((other.node, other.offer));
        }
    }

    /// Takes the last deferred offer, with its node.
    pub(crate) fn take_deferred_offer(&self) -> Option<(NodeId, Message)> {
        self.other.take()
    }
}
