//! BSON's logical time.

use std::fmt;

/// A second, and a position within that second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp {
    /// Seconds since the Unix epoch.
    pub seconds: u32,
    /// The order among timestamps of the same second.
    pub increment: u32,
}

impl Timestamp {
    /// Returns the timestamp whose seconds are the upper half of `bits`.
    pub const fn from_bits(bits: u64) -> Self {
        Self { seconds: (bits >> 32) as u32, increment: bits as u32 }
    }

    /// Returns the timestamp as one number with the same order.
    pub const fn to_bits(self) -> u64 {
        (self.seconds as u64) << 32 | self.increment as u64
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Timestamp({}, {})", self.seconds, self.increment)
    }
}
