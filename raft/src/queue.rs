//! Per-node send queue for the messages of all groups. When full, it drops new messages, which Raft
//! tolerates.

use crate::wire::{CUT_BYTES, Envelope};
use millpond_runtime::NodeId;
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};
use tokio::sync::Notify;

/// The heartbeats that a node gets after its last message, or after it was last named a partner.
pub(crate) const LINGER_HEARTBEATS: u8 = 20;

/// The send queues of a driver, one per node.
pub(crate) struct SendQueues {
    bytes_max: usize,
    /// Whether all nodes get heartbeats.
    is_mesh: Cell<bool>,
    by_node: RefCell<BTreeMap<NodeId, Rc<Queue>>>,
}

impl SendQueues {
    /// Creates an empty set. Each queue drops messages beyond `bytes_max`.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, is_mesh: Cell::new(true), by_node: RefCell::default() }
    }

    /// Whether no node has a queue.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_node.borrow().is_empty()
    }

    /// Returns a node's queue, if it has one.
    pub(crate) fn get(&self, node: NodeId) -> Option<Rc<Queue>> {
        self.by_node.borrow().get(&node).cloned()
    }

    /// Returns a node's queue, creating it on first use.
    pub(crate) fn get_or_create(&self, node: NodeId) -> Rc<Queue> {
        let new = || Rc::new(Queue::new(self.bytes_max));
        Rc::clone(self.by_node.borrow_mut().entry(node).or_insert_with(new))
    }

    pub(crate) fn is_mesh(&self) -> bool {
        self.is_mesh.get()
    }

    pub(crate) fn set_mesh(&self, is_mesh: bool) {
        self.is_mesh.set(is_mesh);
    }

    /// Requests that a frame is sent soon to each node that gets heartbeats.
    pub(crate) fn request_heartbeats(&self) {
        for queue in self.by_node.borrow().values() {
            let left = queue.heartbeats_left.get();
            queue.heartbeats_left.set(left.saturating_sub(1));
            if left > 0 || self.is_mesh() {
                queue.request_heartbeat();
            }
        }
    }

    /// Wakes the consumers of all queues.
    pub(crate) fn wake_all(&self) {
        self.by_node.borrow().values().for_each(|queue| queue.wake());
    }
}

/// Bounded FIFO queue of messages to one node.
pub(crate) struct Queue {
    bytes_max: usize,
    waiting: RefCell<(VecDeque<Envelope>, usize)>,
    /// Whether a frame must be sent even without messages.
    heartbeat_due: Cell<bool>,
    /// The heartbeats that the node still gets if the cluster is no mesh.
    heartbeats_left: Cell<u8>,
    /// Whether the link to the node is connected.
    connected: Cell<bool>,
    pushed: Notify,
}

impl Queue {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            waiting: RefCell::default(),
            heartbeat_due: Cell::new(false),
            heartbeats_left: Cell::new(0),
            connected: Cell::new(false),
            pushed: Notify::new(),
        }
    }

    /// Keeps the heartbeats to the node going for a while.
    pub(crate) fn keep_linked(&self) {
        self.heartbeats_left.set(LINGER_HEARTBEATS);
    }

    /// Enqueues a message, or drops it if the queue is full.
    pub(crate) fn push(&self, envelope: Envelope) {
        self.keep_linked();
        let (waiting, bytes) = &mut *self.waiting.borrow_mut();
        let len = envelope.frame_bytes();
        if *bytes > 0 && *bytes + len > self.bytes_max {
            return;
        }
        // The consumer waits only on an empty queue.
        if waiting.is_empty() {
            self.pushed.notify_one();
        }
        *bytes += len;
        waiting.push_back(envelope);
    }

    /// Requests that a frame is sent soon, even an empty one.
    pub(crate) fn request_heartbeat(&self) {
        self.heartbeat_due.set(true);
        self.pushed.notify_one();
    }

    /// Waits for the messages of the next frame. Returns `None` if only woken by [`Queue::wake`].
    pub(crate) async fn take(&self) -> Option<Vec<Envelope>> {
        if self.waiting.borrow().0.is_empty() && !self.heartbeat_due.get() {
            self.pushed.notified().await;
        }
        let beat = self.heartbeat_due.take();
        let (waiting, bytes) = &mut *self.waiting.borrow_mut();
        let mut len = 0;
        let fits = |next: &&Envelope| {
            let fits = len < CUT_BYTES;
            len += if fits { next.frame_bytes() } else { 0 };
            fits
        };
        let n = waiting.iter().take_while(fits).count();
        let taken: Vec<Envelope> = waiting.drain(..n).collect();
        *bytes -= len;
        (beat || !taken.is_empty()).then_some(taken)
    }

    /// Takes the urgent messages, for a frame between the pieces of another. Returns `None` if no
    /// frame is due.
    pub(crate) fn take_urgent(&self) -> Option<Vec<Envelope>> {
        let (waiting, bytes) = &mut *self.waiting.borrow_mut();
        let (mut taken, mut len) = (Vec::new(), 0);
        waiting.retain(|envelope| {
            let takes = len < CUT_BYTES && envelope.is_urgent();
            if takes {
                len += envelope.frame_bytes();
                taken.push(envelope.clone());
            }
            !takes
        });
        *bytes -= len;
        (self.heartbeat_due.take() || !taken.is_empty()).then_some(taken)
    }

    /// Returns the number and total bytes of queued messages.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        let (waiting, bytes) = &*self.waiting.borrow();
        (waiting.len(), *bytes)
    }

    /// Returns whether the link to the node is connected.
    pub(crate) fn is_connected(&self) -> bool {
        self.connected.get()
    }

    /// Records the link's connection state.
    pub(crate) fn set_connected(&self, connected: bool) {
        self.connected.set(connected);
    }

    /// Drops all queued messages, which would be stale by the time the node is reachable again.
    pub(crate) fn clear(&self) {
        *self.waiting.borrow_mut() = Default::default();
    }

    /// Wakes the consumer.
    pub(crate) fn wake(&self) {
        self.pushed.notify_one();
    }
}

#[cfg(test)]
mod tests;
