//! Flags that decide whether a core serves requests.

use std::cell::Cell;

/// Whether a core is catching up on metadata, giving up its leaderships or stopping.
#[derive(Debug, Default)]
pub struct Lifecycle {
    catching_up: Cell<bool>,
    draining: Cell<bool>,
    stopping: Cell<bool>,
}

impl Lifecycle {
    /// Whether the node is catching up on metadata, during which clients get a retriable error.
    pub fn is_catching_up(&self) -> bool {
        self.catching_up.get()
    }

    /// Whether the node is about to stop and transfers leadership wherever possible.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.get()
    }

    /// Whether the core has stopped accepting requests.
    pub fn is_stopping(&self) -> bool {
        self.stopping.get()
    }

    pub(super) fn set_catching_up(&self, catching_up: bool) {
        self.catching_up.set(catching_up);
    }

    pub(crate) fn begin_drain(&self) {
        self.draining.set(true);
    }

    pub(super) fn begin_stop(&self) {
        self.stopping.set(true);
    }
}
