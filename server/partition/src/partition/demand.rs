//! What the readers of a partition need from the task that orders the changes of its shards.

use std::cell::Cell;
use tokio::sync::Notify;

/// The link between the readers of a partition and its sequencer.
#[derive(Default)]
pub struct Demand {
    /// Whether the partition's own shard is sealed, so that its log holds order records.
    is_ordered: Cell<bool>,
    /// Whether a reader has waited for records since the sequencer last looked.
    has_reader: Cell<bool>,
    /// Whether the sequencer follows the shards closely, because it has had readers lately.
    is_active: Cell<bool>,
    /// The number of requests for an order that includes all acknowledged writes, and of those that
    /// are served.
    requested: Cell<u64>,
    served: Cell<u64>,
    wanted: Notify,
    progress: Notify,
}

impl Demand {
    /// Whether the changes of the partition are in the logs of other shards.
    pub fn is_ordered(&self) -> bool {
        self.is_ordered.get()
    }

    /// See [`Self::is_ordered`].
    pub fn set_ordered(&self, is_ordered: bool) {
        self.is_ordered.set(is_ordered);
    }

    /// Whether the log may be far behind the shards.
    pub fn is_dormant(&self) -> bool {
        self.is_ordered() && !self.is_active.get()
    }

    /// Notes that a reader waits for records.
    pub(super) fn note_reader(&self) {
        if self.is_ordered() && !self.has_reader.replace(true) && !self.is_active.get() {
            self.wanted.notify_one();
        }
    }

    /// Waits until the log has all writes that were acknowledged before the call.
    pub(super) async fn request(&self) {
        let number = self.requested.get() + 1;
        self.requested.set(number);
        self.has_reader.set(true);
        self.wanted.notify_one();
        while self.served.get() < number {
            self.progress.notified().await;
        }
    }

    /// For the sequencer: returns whether there was a reader since the last call.
    pub fn take_reader(&self) -> bool {
        self.has_reader.take()
    }

    /// For the sequencer: sets whether it follows the shards closely.
    pub fn set_active(&self, is_active: bool) {
        self.is_active.set(is_active);
    }

    /// For the sequencer: returns the number of the last request, unless that is served.
    pub fn open_request(&self) -> Option<u64> {
        Some(self.requested.get()).filter(|number| *number > self.served.get())
    }

    /// For the sequencer: completes the requests up to this one.
    pub fn serve(&self, number: u64) {
        self.served.set(self.served.get().max(number));
        self.progress.notify_waiters();
    }

    /// For the sequencer: waits for a request, or for a reader while it is not active.
    pub async fn wanted(&self) {
        self.wanted.notified().await;
    }
}
