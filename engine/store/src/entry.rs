//! One version of a key. Batches, memtables and blocks share this encoding.
//!
//! ```text
//! key length u32 | value length u32, or 2^32 - 1 for a tombstone | time u64 | key | value
//! ```
//!
//! Within the crate a key is `incarnation u32 | tree u16 | the owner's key`, big-endian. Key and
//! time are compared separately, so one key may be a prefix of another.

use crate::{
    error::{FormatError, ensure},
    types::{Incarnation, KEY_BYTES_MAX, Time, Tree, VALUE_BYTES_MAX},
};
use std::cmp::Reverse;

/// Length of the incarnation and the tree at the start of a key.
pub(crate) const PREFIX_BYTES: usize = 6;
pub(crate) const HEADER_BYTES: usize = 16;
const TOMBSTONE: u32 = u32::MAX;

/// Returns the bytes with which all keys of a tree start.
pub(crate) fn prefix(incarnation: Incarnation, tree: Tree) -> [u8; PREFIX_BYTES] {
    let ([a, b, c, d], [e, f]) = (incarnation.0.to_be_bytes(), tree.0.to_be_bytes());
    [a, b, c, d, e, f]
}

/// Returns the incarnation of a key of at least [`PREFIX_BYTES`].
pub(crate) fn incarnation_of(key: &[u8]) -> Incarnation {
    Incarnation(u32::from_be_bytes([key[0], key[1], key[2], key[3]]))
}

/// Returns the tree of a key of at least [`PREFIX_BYTES`].
pub(crate) fn tree_of(key: &[u8]) -> Tree {
    Tree(u16::from_be_bytes([key[4], key[5]]))
}

/// Returns the smallest key that is greater than `key`.
pub(crate) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// The order of entries: ascending keys, and the newest version of each key first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SortKey<'a> {
    pub(crate) key: &'a [u8],
    time: Reverse<Time>,
}

impl<'a> SortKey<'a> {
    pub(crate) fn new(key: &'a [u8], time: Time) -> Self {
        Self { key, time: Reverse(time) }
    }
}

/// A version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) time: Time,
    /// `None` for a tombstone.
    pub(crate) value: Option<&'a [u8]>,
}

impl<'a> Entry<'a> {
    /// Decodes the entry at the start of untrusted `bytes`.
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, FormatError> {
        let entry = Self::split(bytes).ok_or(FormatError::Invalid("entry exceeds its block"))?;
        ensure(entry.key.len() <= PREFIX_BYTES + KEY_BYTES_MAX, "key is too long")?;
        ensure(entry.payload().len() <= VALUE_BYTES_MAX, "value is too long")?;
        Ok(entry)
    }

    /// Returns the entry at the start of `bytes`, which this process has encoded or checked.
    #[inline]
    pub(crate) fn trusted(bytes: &'a [u8]) -> Self {
        Self::split(bytes).expect("entries in memory are complete")
    }

    #[inline]
    fn split(bytes: &'a [u8]) -> Option<Self> {
        let (header, rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
        let header = u128::from_le_bytes(*header);
        let (key, rest) = rest.split_at_checked(header as u32 as usize)?;
        let value = match (header >> 32) as u32 {
            TOMBSTONE => None,
            len => Some(rest.get(..len as usize)?),
        };
        Some(Self { key, time: Time((header >> 64) as u64), value })
    }

    /// Appends the entry to `out`, with `prefix` before its key.
    pub(crate) fn encode(&self, prefix: &[u8], out: &mut Vec<u8>) {
        let value_len = self.value.map_or(TOMBSTONE, |value| value.len() as u32);
        out.reserve(prefix.len() + self.encoded_len());
        out.extend_from_slice(&((prefix.len() + self.key.len()) as u32).to_le_bytes());
        out.extend_from_slice(&value_len.to_le_bytes());
        out.extend_from_slice(&self.time.0.to_le_bytes());
        out.extend_from_slice(prefix);
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.payload());
    }

    pub(crate) fn encoded_len(&self) -> usize {
        HEADER_BYTES + self.key.len() + self.payload().len()
    }

    /// Returns the value, or no bytes for a tombstone.
    pub(crate) fn payload(&self) -> &'a [u8] {
        self.value.unwrap_or_default()
    }

    pub(crate) fn sort_key(&self) -> SortKey<'a> {
        SortKey::new(self.key, self.time)
    }
}
