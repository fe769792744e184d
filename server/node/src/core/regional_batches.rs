//! Bounds on the batches that wait for the home of their topic.

use millpond_resources::{MemoryPermit, Pool};
use millpond_runtime::Nanos;
use std::cell::Cell;

/// How long batches wait for a move of their home before they are refused.
const HOLD_NS: Nanos = 4_000_000_000;

/// The memory and the time that a core gives to batches for replicated topics.
pub(crate) struct RegionalBatches {
    /// Memory for the batches that this core has forwarded. Their receiver needs another pool.
    forwarded: Pool,
    /// A version of the map, and the time until which batches wait for its moves.
    hold: Cell<(u64, Nanos)>,
}

impl RegionalBatches {
    /// Creates the bounds. Producers wait once `bytes_max` of forwarded batches are in flight.
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { forwarded: Pool::new(bytes_max), hold: Cell::default() }
    }

    /// Waits for the memory of a batch that is to be forwarded.
    pub(crate) async fn reserve(&self, bytes: usize) -> MemoryPermit {
        self.forwarded.take(bytes).await
    }

    /// Whether a batch still waits for a move in this version of the map. The wait blocks the other
    /// topics of its connection, so all batches together wait at most [`HOLD_NS`].
    pub(crate) fn may_hold(&self, map_version: u64, now: Nanos) -> bool {
        if self.hold.get().0 != map_version {
            self.hold.set((map_version, now + HOLD_NS));
        }
        now < self.hold.get().1
    }
}
