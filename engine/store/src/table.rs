//! Tables: immutable files of sorted entries.
//!
//! ```text
//! table:   file header | section | section | ... | root | zeros
//! section: data block | data block | ... | filter | index
//! ```
//!
//! Every part is a [`crate::block`] in a [`crate::frame`]. An index has one entry per data block,
//! and the root has one per section. Such an entry sorts at or after all entries that it covers and
//! before all later ones. The last entry of the root has the table's last key and time.

pub(crate) mod builder;
pub(crate) mod obsolete;
pub(crate) mod reader;
pub(crate) mod run_cursor;

use crate::{
    entry::incarnation_of,
    error::{FormatError, ensure},
    frame,
    types::Incarnation,
};
use bytes::BufMut;
use millpond_runtime::codec::Reader;
use obsolete::Obsolete;
use std::ops::RangeInclusive;

pub(crate) const MAGIC: [u8; 4] = *b"MPT1";
/// Length to which the first and last key of a table are cut, which bounds its memory.
pub(crate) const BOUND_BYTES_MAX: usize = 128;
/// Exceeds every real size and table number, and keeps sums of decoded ones from overflowing.
pub(crate) const NUMBER_MAX: u64 = 1 << 40;

pub(crate) fn file_name(number: u64) -> String {
    format!("{number:012}.tbl")
}

/// Returns the number of the table with this file name.
pub(crate) fn number_of(name: &str) -> Option<u64> {
    let number = name.strip_suffix(".tbl")?.parse().ok()?;
    (number < NUMBER_MAX && file_name(number) == name).then_some(number)
}

/// Cuts a key for comparison with the bounds of tables.
pub(crate) fn bound(key: &[u8]) -> &[u8] {
    &key[..key.len().min(BOUND_BYTES_MAX)]
}

/// The place of a block in its table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Handle {
    pub(crate) position: u64,
    pub(crate) len: u32,
}

impl Handle {
    pub(crate) fn end(self) -> u64 {
        self.position + u64::from(self.len)
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.put_u64_le(self.position);
        out.put_u32_le(self.len);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        let (position, len) = (reader.u64()?, reader.u32()?);
        let is_valid = (frame::FILE_HEADER_BYTES as u64..NUMBER_MAX).contains(&position)
            && (1..=frame::BYTES_MAX).contains(&(len as usize));
        ensure(is_valid, "invalid block handle")?;
        Ok(Self { position, len })
    }

    /// Decodes the handle of a block of `kind` from the value of its parent's entry. A root entry
    /// holds the handles of an index and a filter.
    pub(crate) fn of_child(value: &[u8], kind: frame::Kind) -> Result<Self, FormatError> {
        let mut reader = Reader::new(value);
        if kind == frame::Kind::Filter {
            Self::decode(&mut reader)?;
        }
        Self::decode(&mut reader)
    }
}

/// What the manifest and the memory hold about a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) number: u64,
    pub(crate) root: Handle,
    /// Size of the entries before compression.
    pub(crate) raw_bytes: u64,
    pub(crate) entries: u64,
    pub(crate) tombstones: u64,
    /// `None` if the table was written before the store was opened.
    pub(crate) obsolete: Option<Vec<Obsolete>>,
    /// The [`bound`] of the first key.
    pub(crate) first: Box<[u8]>,
    /// The [`bound`] of the last key.
    pub(crate) last: Box<[u8]>,
}

impl Table {
    pub(crate) fn file_bytes(&self) -> u64 {
        millpond_runtime::limits::block_up(self.root.end())
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        const ALLOCATION_OVERHEAD_BYTES: usize = 64;
        let obsolete = self.obsolete.as_ref().map_or(0, Vec::capacity) * size_of::<Obsolete>();
        size_of::<Self>()
            + self.first.len()
            + self.last.len()
            + obsolete
            + ALLOCATION_OVERHEAD_BYTES
    }

    pub(crate) fn incarnations(&self) -> RangeInclusive<Incarnation> {
        incarnation_of(&self.first)..=incarnation_of(&self.last)
    }
}
