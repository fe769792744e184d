//! Batches that wait on their partition's core before they are appended.
//!
//! Each holds a permit from the forwarding pool of the core that received it, which bounds the
//! queues: producers wait when that pool is empty.

use bytes::BytesMut;
use millpond_batch::Header;
use millpond_partition::{NodeError, Partition, Pending};
use millpond_resources::MemoryPermit;
use millpond_runtime::{FxHashMap, GroupId};
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
};
use tokio::sync::oneshot;

/// Result of an append on the owning core.
pub(crate) type Appended = Result<Pending, NodeError>;

/// Metadata of a validated batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Checked {
    pub(crate) header: Header,
    /// For a verified transactional batch: the producer's last transaction that had ended in the
    /// partition before verification.
    pub(crate) ended: Option<i32>,
    /// Whether it may skip a sequence of its producer; see [`Attempts`](crate::produce::Attempts).
    pub(crate) may_skip: bool,
}

/// A batch forwarded over the mesh.
pub struct ForwardedAppend {
    pub(crate) group: GroupId,
    pub(crate) batch: BytesMut,
    pub(crate) checked: Checked,
    /// Whether the response waits for the sync.
    pub(crate) synced: bool,
    pub(crate) reply: oneshot::Sender<Appended>,
    /// The sending core's memory, released once the batch is in the tail.
    pub(crate) _charge: MemoryPermit,
}

/// Forwarded batches that wait for log capacity, in arrival order.
#[derive(Default)]
pub(crate) struct ForwardedQueue {
    queue: RefCell<VecDeque<ForwardedAppend>>,
    draining: Cell<bool>,
}

impl ForwardedQueue {
    /// Whether a task is draining the queue. New batches must then queue to keep their order.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.get()
    }

    /// Queues a batch. Returns true if the caller must start the task that drains the queue.
    pub(crate) fn push(&self, append: ForwardedAppend) -> bool {
        self.queue.borrow_mut().push_back(append);
        !self.draining.replace(true)
    }

    /// Returns the oldest batch. After `None` the draining task must end.
    pub(crate) fn pop(&self) -> Option<ForwardedAppend> {
        let next = self.queue.borrow_mut().pop_front();
        self.draining.set(next.is_some());
        next
    }
}

/// Batches that wait for a leadership transfer to end, by group and in arrival order.
#[derive(Default)]
pub(crate) struct TransferQueues {
    queues: RefCell<FxHashMap<GroupId, VecDeque<ForwardedAppend>>>,
}

impl TransferQueues {
    /// Whether batches for a partition have to wait.
    pub(crate) fn must_queue(&self, partition: &Partition) -> bool {
        partition.is_transferring() || self.queues.borrow().contains_key(&partition.group)
    }

    /// Queues a batch. Returns true if the caller must start the task that empties its queue.
    pub(crate) fn push(&self, append: ForwardedAppend) -> bool {
        let mut queues = self.queues.borrow_mut();
        let queue = queues.entry(append.group).or_default();
        queue.push_back(append);
        queue.len() == 1
    }

    /// Removes and returns a group's batches.
    pub(crate) fn take(&self, group: GroupId) -> VecDeque<ForwardedAppend> {
        self.queues.borrow_mut().remove(&group).unwrap_or_default()
    }
}
