//! Space accounting for journal files. No I/O.
//!
//! Entries leave a reserve for control frames. Ordinary control frames leave half of it for those
//! that reclaim journal space (flush, drop, retention), so a full journal can always be drained. If
//! that is exhausted too, one file beyond the configured maximum is created, for reclaiming frames
//! only.

use super::format::FIRST_COMMIT;

/// Priority of a frame when journal space is short.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// Data; may not use the reserve.
    Entry,
    /// A control frame; may use half of the reserve.
    Control,
    /// A control frame that frees journal space; may use all space.
    Reclaim,
}

/// Placement of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fit {
    /// In the file that is being written.
    Here,
    /// In the next prepared one.
    Next,
    /// Nowhere.
    No,
}

/// Remaining journal space, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    /// Position of the next commit in the current file.
    pub(crate) position: u64,
    /// The length of that file.
    pub(crate) file_len: u64,
    /// Capacity of the prepared files, minus their checkpoints.
    pub(crate) prepared: u64,
    /// Space reserved for control frames.
    pub(crate) reserve: u64,
    /// Space in files beyond the configured maximum, for `Class::Reclaim` only.
    pub(crate) extra: u64,
}

impl Layout {
    /// Bytes left in all files.
    pub(crate) fn left(&self) -> u64 {
        self.file_len.saturating_sub(self.position) + self.prepared
    }

    /// Returns the bytes that a commit of this class must leave free.
    fn must_leave(&self, class: Class) -> u64 {
        match class {
            Class::Entry => self.reserve + self.extra,
            Class::Control => self.reserve / 2 + self.extra,
            Class::Reclaim => 0,
        }
    }

    /// Whether a commit of `len` bytes fits at `position` of the current file.
    pub(crate) fn fits_at(&self, position: u64, len: u64, class: Class) -> bool {
        let end = position + len;
        let left = self.file_len.saturating_sub(end) + self.prepared;
        end <= self.file_len && left >= self.must_leave(class)
    }

    /// Chooses the file for a commit of `len` bytes.
    pub(crate) fn fit(&self, len: u64, class: Class) -> Fit {
        if self.fits_at(self.position, len, class) {
            Fit::Here
        } else if self.position + len > self.file_len
            && self.prepared > 0
            && (class == Class::Reclaim
                || self.prepared >= FIRST_COMMIT + len + self.must_leave(class))
        {
            Fit::Next
        } else {
            Fit::No
        }
    }
}

#[cfg(test)]
mod tests;
