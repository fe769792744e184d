//! One state of a replicated document, and its replication metadata.

use super::{
    marks::Mark,
    stamp::{Stamp, Vector},
};
use crate::{codec::Wire, error::Malformed, time::CommitTime};
use bytes::Bytes;
use millpond_bson::Document;
use std::cmp::Ordering;

/// The replication metadata of one state of a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The stamp of the last write, or the higher stamp of two merged states.
    pub stamp: Stamp,
    /// Contains `stamp`.
    pub(super) vector: Vector,
    /// The stamps of the fields. Without marks, all fields have `stamp`.
    pub(super) marks: Option<Box<Mark>>,
}

impl Version {
    /// Returns the version of a write from before the collection was replicated.
    #[must_use]
    pub fn implicit(region: u8, time: CommitTime) -> Self {
        Self::following(Vector::default(), Stamp { epoch: 0, time, region })
    }

    /// Returns the version of a write by `stamp`'s region that has seen both versions.
    ///
    /// A region reverts a write by storing the earlier contents again with this version.
    #[must_use]
    pub fn overriding(local: Option<&Self>, remote: &Self, stamp: Stamp) -> Self {
        let seen = local.map_or_else(|| remote.vector.clone(), |it| it.vector.join(&remote.vector));
        Self::following(seen, stamp)
    }

    /// Returns the version, without marks, of a write that has seen the writes of `vector`.
    pub(super) fn following(mut vector: Vector, mut stamp: Stamp) -> Self {
        stamp.time = vector.latest().map_or(stamp.time, |latest| latest.next().max(stamp.time));
        vector.raise(stamp.region, stamp.time);
        Self { stamp, vector, marks: None }
    }

    /// Whether this state reflects every write that `other` reflects.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        self.vector.covers(&other.vector)
    }

    /// Whether the state reflects writes of more than one region.
    #[must_use]
    pub fn has_several_writers(&self) -> bool {
        self.vector.regions() > 1
    }

    /// Returns an upper bound of the size of the encoding.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        Stamp::BYTES + self.vector.bytes() + 1 + self.marks.as_deref().map_or(0, Mark::bytes)
    }
}

impl Wire for Version {
    fn put(&self, out: &mut Vec<u8>) {
        self.stamp.put(out);
        self.vector.put(out);
        self.marks.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (stamp, vector) = (Stamp::take(input)?, Vector::take(input)?);
        if !vector.contains(stamp) {
            return Err(Malformed("version: its vector lacks its stamp"));
        }
        Ok(Self { stamp, vector, marks: Wire::take(input)? })
    }
}

/// One state of a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    /// The replication metadata.
    pub version: Version,
    /// The contents, or `None` if the document is deleted.
    pub document: Option<Document>,
}

impl Versioned {
    /// Compares two states in a total order that begins with the stamps.
    pub(super) fn rank(&self, other: &Self) -> Ordering {
        let (ours, theirs) = (&self.version, &other.version);
        (ours.stamp.cmp(&theirs.stamp))
            .then_with(|| self.document_bytes().cmp(&other.document_bytes()))
            .then_with(|| ours.marks.cmp(&theirs.marks))
            .then_with(|| ours.vector.cmp(&theirs.vector))
    }

    fn document_bytes(&self) -> Option<&[u8]> {
        self.document.as_ref().map(Document::as_bytes)
    }
}
