//! Stamps, which identify writes, and version vectors, which summarise sets of writes.

use crate::{
    codec::{Wire, wire_struct},
    error::Malformed,
    time::CommitTime,
};
use bytes::Bytes;

/// The identity and the rank of a write. Stamps are ordered by epoch, then time, then region.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// The epoch of the collection's replication in which the write was made.
    pub epoch: u32,
    /// The time of the write. It is later than every write of the document that the writer saw.
    pub time: CommitTime,
    /// The region that made the write.
    pub region: u8,
}

impl Stamp {
    /// The size of the encoding.
    pub(super) const BYTES: usize = 13;
}

wire_struct!(Stamp { epoch, time, region });

/// A version vector: the time of each region's latest write that a state reflects.
///
/// The entries are sorted by region. A region without such a write has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Vector(Vec<(u8, CommitTime)>);

impl Vector {
    /// Whether the write with `stamp` is reflected.
    pub(super) fn contains(&self, stamp: Stamp) -> bool {
        self.reaches(stamp.region, stamp.time)
    }

    /// Whether every write of `other` is reflected.
    pub(super) fn covers(&self, other: &Self) -> bool {
        other.0.iter().all(|&(region, time)| self.reaches(region, time))
    }

    fn reaches(&self, region: u8, time: CommitTime) -> bool {
        self.0.iter().any(|entry| entry.0 == region && entry.1 >= time)
    }

    /// The number of regions that have a write.
    pub(super) fn regions(&self) -> usize {
        self.0.len()
    }

    /// Returns the latest time of any region.
    pub(super) fn latest(&self) -> Option<CommitTime> {
        self.0.iter().map(|entry| entry.1).max()
    }

    /// Raises the time of `region` to at least `time`.
    pub(super) fn raise(&mut self, region: u8, time: CommitTime) {
        match self.0.binary_search_by_key(&region, |entry| entry.0) {
            Ok(index) => self.0[index].1 = self.0[index].1.max(time),
            Err(index) => self.0.insert(index, (region, time)),
        }
    }

    /// Returns the smallest vector that covers both.
    pub(super) fn join(&self, other: &Self) -> Self {
        let mut joined = self.clone();
        other.0.iter().for_each(|&(region, time)| joined.raise(region, time));
        joined
    }

    /// The size of the encoding.
    pub(super) fn bytes(&self) -> usize {
        4 + 9 * self.0.len()
    }
}

impl Wire for Vector {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let entries: Vec<(u8, CommitTime)> = Wire::take(input)?;
        let is_sorted = entries.is_sorted_by(|a, b| a.0 < b.0);
        if is_sorted { Ok(Self(entries)) } else { Err(Malformed("version vector")) }
    }
}
