//! Log sequence numbers of the journal.

use std::fmt;

/// Sequence number of a journal frame, counted from 1 since the journal was opened.
///
/// Increases without gaps. Not comparable across restarts, since all recovered frames are already
/// durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lsn(pub u64);

impl Lsn {
    /// Returns the next LSN.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
