//! The topics that were deleted so recently that a consumer may still be processing their records.
//!
//! During that time, an offset without a topic id may belong to the deleted topic or to a new one of
//! the same name. `transactions/offsets.rs` uses this list to decide which.

use millpond_runtime::Nanos;
use std::{cell::RefCell, collections::BTreeMap};

/// How long a consumer can hold records: Kafka's default of `max.poll.interval.ms`.
const REMEMBERED_NS: Nanos = 300 * 1_000_000_000;
/// Names that a core remembers. When it is full, it forgets the oldest.
const NAMES_MAX: usize = 1024;

/// The last topic that had a name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deleted {
    pub(crate) topic_id: u64,
    /// Whether this core has returned records of the topic that has the name now.
    pub(crate) is_successor_read: bool,
    at: Nanos,
}

/// The deletions that this core has applied since it started, by name.
#[derive(Default)]
pub(crate) struct DeletedTopics(RefCell<BTreeMap<String, Deleted>>);

impl DeletedTopics {
    /// Notes that a topic has lost its name.
    pub(crate) fn add(&self, name: &str, topic_id: u64, now: Nanos) {
        let mut all = self.0.borrow_mut();
        if all.len() >= NAMES_MAX {
            let oldest = all.iter().min_by_key(|(_, it)| it.at).map(|(name, _)| name.clone());
            all.remove(&oldest.unwrap_or_default());
        }
        all.insert(name.to_owned(), Deleted { topic_id, is_successor_read: false, at: now });
    }

    /// Returns the topic that has lost this name within the last five minutes.
    pub(crate) fn get(&self, name: &str, now: Nanos) -> Option<Deleted> {
        self.0.borrow().get(name).copied().filter(|it| now - it.at < REMEMBERED_NS)
    }

    /// Notes that a fetch returns records of the topic that has this name now.
    pub(crate) fn note_read(&self, name: &str) {
        if let Some(deleted) = self.0.borrow_mut().get_mut(name) {
            deleted.is_successor_read = true;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }
}
