//! Keeps one time of an incarnation readable.

use crate::{
    error::Result,
    shared::Shared,
    types::{Incarnation, Time},
};
use std::rc::{Rc, Weak};

/// A guard that keeps reads at its time valid after the horizon has passed that time.
///
/// It holds no memtable and no file: flushes and compactions keep the one version of each key that
/// it can read. It does not prevent expiry, and does not hide later writes at or before its time.
#[derive(Debug)]
pub struct Snapshot {
    shared: Weak<Shared>,
    incarnation: Incarnation,
    time: Time,
}

impl Snapshot {
    pub(crate) fn new(shared: &Rc<Shared>, incarnation: Incarnation, at: Time) -> Result<Self> {
        let time = shared.incarnations.borrow_mut().pin(incarnation, at)?;
        Ok(Self { shared: Rc::downgrade(shared), incarnation, time })
    }

    /// Returns the time to read at.
    #[must_use]
    pub fn time(&self) -> Time {
        self.time
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        if let Some(shared) = self.shared.upgrade()
            && shared.incarnations.borrow_mut().unpin(self.incarnation, self.time)
        {
            // Compaction may have waited for the snapshot.
            shared.status.notify();
        }
    }
}
