//! What a record of a replicated collection has for the other regions.

use crate::{codec::wire_struct, time::CommitTime, version::Version};

/// The version of a document, and how the record came about.
#[derive(Clone, Debug, PartialEq)]
pub struct Provenance {
    /// The id of the replication. Versions from an earlier replication of the collection are void.
    pub stream: u64,
    /// The version after the change.
    pub version: Version,
    /// The checksum of the document that the record's update description applies to.
    pub base_checksum: u32,
    /// Set if another region has authored the record.
    pub copied: Option<Copied>,
}

/// The source of a record that was copied from another region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copied {
    /// The region that wrote it first: for a client, or as the result of a merge.
    pub author: u8,
    /// The time of its record there. Unlike the commit time of a transaction, it increases with the
    /// offset, which change streams rely on.
    pub time: CommitTime,
    /// The region from whose log it was read.
    pub via: u8,
}

wire_struct!(Provenance { stream, version, base_checksum, copied });
wire_struct!(Copied { author, time, via });

impl Provenance {
    /// An upper bound of the encoding's size.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        24 + self.version.bytes_max()
    }
}
