//! Value types and size limits of the public API.

use bytes::Bytes;
use millpond_runtime::Offset;

/// The longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 64 << 10;
/// The longest value, in bytes. Larger data stays in the log, and the value holds its offset.
pub const VALUE_BYTES_MAX: usize = 256 << 10;
/// The longest owner tag of an incarnation, in bytes.
pub const OWNER_BYTES_MAX: usize = 256;
/// The longest [`Progress::state`], in bytes.
pub const STATE_BYTES_MAX: usize = 1024;
/// Estimated memory of an incarnation without its owner tag and state, in bytes. The owner decides
/// how many incarnations exist, so they are not part of the store's memory budget.
pub const INCARNATION_BYTES: usize = 320;

/// The key space of one shard, from its creation until it is dropped or rebuilt.
///
/// A number that never reached the manifest may be allocated again after a crash, when no data
/// with that number exists. Across restarts, identify an incarnation by its owner tag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u32);

/// An ordered map within an incarnation, such as the documents or an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tree(pub u16);

/// A commit time. The owner chooses the unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub u64);

impl Time {
    /// The earliest time. A key that is always written at this time has no history.
    pub const ZERO: Self = Self(0);
    /// The time at which a read returns the newest version.
    pub const LATEST: Self = Self(u64::MAX);
}

/// How far an incarnation has applied its log. It is flushed atomically with the data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The owner's position in the log.
    pub applied: Offset,
    /// The last commit time. The store keeps the maximum of all values and of the times of all entries.
    pub time: Time,
    /// The earliest time that can be read without a snapshot, and the clock for expiry. The store
    /// keeps the maximum.
    pub horizon: Time,
    /// Opaque state of the owner, at most [`STATE_BYTES_MAX`] bytes.
    pub state: Bytes,
}

/// Description of an incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IncarnationInfo {
    /// The incarnation.
    pub incarnation: Incarnation,
    /// The tag that it was created with.
    pub owner: Bytes,
    /// Progress of the last write.
    pub progress: Progress,
    /// Progress that survives a crash; `None` before the first flush.
    pub flushed: Option<Progress>,
}

/// The value of a key from a commit time on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The time of the write.
    pub time: Time,
    /// A copy of the value.
    pub value: Bytes,
}

/// The order of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Ascending keys.
    Forward,
    /// Descending keys.
    Reverse,
}

impl Direction {
    pub(crate) fn reversed(self) -> Self {
        match self {
            Self::Forward => Self::Reverse,
            Self::Reverse => Self::Forward,
        }
    }

    /// Whether `a` comes strictly before `b`.
    pub(crate) fn precedes<T: Ord>(self, a: T, b: T) -> bool {
        match self {
            Self::Forward => a < b,
            Self::Reverse => a > b,
        }
    }

    /// Returns the index that follows `index` among `len` items, if there is one.
    pub(crate) fn step(self, index: usize, len: usize) -> Option<usize> {
        match self {
            Self::Forward => Some(index + 1).filter(|next| *next < len),
            Self::Reverse => index.checked_sub(1),
        }
    }

    /// Returns the index of the first of `len` items. `len` is not zero.
    pub(crate) fn start(self, len: usize) -> usize {
        match self {
            Self::Forward => 0,
            Self::Reverse => len - 1,
        }
    }
}
