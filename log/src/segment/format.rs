//! On-disk format of a segment. Integers are little-endian; `crc` is CRC-32 (IEEE).
//!
//! The header, at byte 0, zeros up to 4 KiB:
//!
//! ```text
//!   0      4     8     12           16      24           32            40
//!   | MPS1 | crc | 2   | generation | group | base index | base offset | created ms |
//! ```
//!
//! A block:
//!
//! ```text
//!   0      4     8       9   12        16           20      24     32
//!   | MPBK | crc | codec | 0 | raw len | stored len | count | term | first index |
//!   40           48             56            64              72
//!   | last index | first offset | next offset | max timestamp | data ...
//! ```
//!
//! The CRC covers the rest of the block header, the data, and two values that are not stored: the
//! group id and the block's file position. A misdirected block therefore fails the check. The block
//! holds `count` entries with indexes in `first..=last` (all of them unless compacted) and covers
//! the offsets `first..next`.
//!
//! Each chunk ends with a [list](super::list) of its blocks.
//!
//! An entry within a block's raw data:
//!
//! ```text
//!   | len u32 | kind u8 | payload |
//! ```
//!
//! The footer starts at a 4 KiB boundary and is padded so that its tail ends the file:
//!
//! ```text
//!   | n × ( position u64 | len u32 | raw len u32 | term u64 | first index u64 |
//!     | first offset u64 | next offset u64 | max timestamp i64 ) | zeros |
//!   tail, the last 48 bytes: | MPFT | tail crc | footer crc | n u32 | footer position u64 |
//!     | next offset u64 | last index u64 | max timestamp i64 |
//! ```
//!
//! The footer CRC covers the footer up to the tail. The tail has its own CRC over its remaining
//! fields, because startup reads only the tails and deletes segments based on them.

use bytes::{Buf, BufMut};
use millpond_runtime::{
    GroupId, Index, Offset, Term,
    codec::{Reader, UnexpectedEof},
    limits::BLOCK_BYTES,
};
use std::fmt;

/// Bytes before the first chunk.
pub const HEADER_BYTES: u64 = BLOCK_BYTES as u64;
/// Bytes of a block before its data.
pub const BLOCK_HEADER_BYTES: usize = 72;
/// Bytes of an entry before its payload.
pub const ENTRY_HEADER_BYTES: usize = 5;
/// Bytes of the tail of a footer.
pub const TAIL_BYTES: usize = 48;
/// Bytes of an index entry in a footer.
pub const INDEX_ENTRY_BYTES: usize = 56;
/// Maximum uncompressed size of a block: the largest batch plus a full block.
pub const RAW_BYTES_MAX: usize = 32 * 1024 * 1024;

const VERSION: u32 = 2;
pub(crate) const HEADER_MAGIC: [u8; 4] = *b"MPS1";
const BLOCK_MAGIC: [u8; 4] = *b"MPBK";
const TAIL_MAGIC: [u8; 4] = *b"MPFT";
const HEADER_USED: usize = 48;

/// A segment format violation. The caller adds the file and position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Damage(pub String);

impl From<UnexpectedEof> for Damage {
    fn from(short: UnexpectedEof) -> Self {
        Self(short.to_string())
    }
}

fn damage<T>(what: impl Into<String>) -> Result<T, Damage> {
    Err(Damage(what.into()))
}

/// A segment's name: `<base offset, 20 digits>.<generation, 8 hex digits>.seg`. If two segments
/// cover the same offsets, the higher generation wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentName {
    /// First offset covered.
    pub base_offset: Offset,
    /// 0 as written, more after compaction.
    pub generation: u32,
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}.{:08x}.seg", self.base_offset.0, self.generation)
    }
}

/// Appended to a segment's name for the file that caches its summary.
pub(super) const SUMMARY_SUFFIX: &str = ".summary";

impl SegmentName {
    /// Returns the name of the file that caches the summary of a collection's segment.
    pub(super) fn summary_file(self) -> String {
        format!("{self}{SUMMARY_SUFFIX}")
    }

    /// Reads a file name; `None` if it is not a segment's.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (base, generation) = name.strip_suffix(".seg")?.split_once('.')?;
        let parsed = Self {
            base_offset: Offset(base.parse().ok()?),
            generation: u32::from_str_radix(generation, 16).ok()?,
        };
        (parsed.to_string() == name).then_some(parsed)
    }
}

/// Header of a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    /// The group.
    pub group: GroupId,
    /// Generation, as in the name.
    pub generation: u32,
    /// Index of its first entry.
    pub base_index: Index,
    /// Base offset, as in the name.
    pub base_offset: Offset,
    /// Creation time, in Unix milliseconds.
    pub created_ms: i64,
}

impl SegmentHeader {
    /// The first [`HEADER_BYTES`] of the file.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(BLOCK_BYTES);
        out.put_slice(&HEADER_MAGIC);
        out.put_u32_le(0);
        out.put_u32_le(VERSION);
        out.put_u32_le(self.generation);
        out.put_u64_le(self.group.0);
        out.put_u64_le(self.base_index.0);
        out.put_u64_le(self.base_offset.0);
        out.put_i64_le(self.created_ms);
        let crc = crc32fast::hash(&out[8..HEADER_USED]);
        out[4..8].copy_from_slice(&crc.to_le_bytes());
        out.resize(BLOCK_BYTES, 0);
        out
    }

    /// Reads what [`SegmentHeader::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Result<Self, Damage> {
        let mut r = Reader::new(bytes);
        if r.take(4)? != HEADER_MAGIC {
            return damage("not a segment: the magic MPS1 is missing");
        }
        let (expected, found) = (
            r.u32()?,
            crc32fast::hash(Reader::new(bytes.get(8..).unwrap_or_default()).take(HEADER_USED - 8)?),
        );
        if expected != found {
            return damage(format!("header checksum {found:#010x}, expected {expected:#010x}"));
        }
        let version = r.u32()?;
        if version != VERSION {
            return damage(format!("segment version {version}, this build reads {VERSION}"));
        }
        let generation = r.u32()?;
        Ok(Self {
            generation,
            group: GroupId(r.u64()?),
            base_index: Index(r.u64()?),
            base_offset: Offset(r.u64()?),
            created_ms: r.i64()?,
        })
    }
}

/// Compression of a block's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Codec {
    /// Uncompressed.
    Raw = 0,
    /// zstd.
    Zstd = 1,
}

/// Header of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockHeader {
    /// Compression of the data.
    pub codec: Codec,
    /// Uncompressed size of the entries.
    pub raw_len: u32,
    /// Stored size of the data.
    pub stored_len: u32,
    /// Entries.
    pub count: u32,
    /// Their term.
    pub term: Term,
    /// Index of the first.
    pub first_index: Index,
    /// Last index covered.
    pub last_index: Index,
    /// First offset covered.
    pub first_offset: Offset,
    /// End of the covered offsets, exclusive.
    pub next_offset: Offset,
    /// Largest timestamp, `i64::MIN` without records.
    pub max_timestamp: i64,
}

/// The checksum of a block that lies at `position` of a segment of `group`; `covered` is the block
/// from byte 8 on.
fn block_crc(group: GroupId, position: u64, covered: &[u8]) -> u32 {
    let mut hash = crc32fast::Hasher::new();
    hash.update(&group.0.to_le_bytes());
    hash.update(&position.to_le_bytes());
    hash.update(covered);
    hash.finalize()
}

impl BlockHeader {
    /// Writes the header and checksum into `block`, whose data is already in place after
    /// [`BLOCK_HEADER_BYTES`]. `position` is the block's file position.
    pub fn put(&self, group: GroupId, position: u64, block: &mut [u8]) {
        let mut out = &mut block[..BLOCK_HEADER_BYTES];
        out.put_slice(&BLOCK_MAGIC);
        out.put_u32_le(0);
        out.put_u8(self.codec as u8);
        out.put_bytes(0, 3);
        for n in [self.raw_len, self.stored_len, self.count] {
            out.put_u32_le(n);
        }
        for n in [
            self.term.0,
            self.first_index.0,
            self.last_index.0,
            self.first_offset.0,
            self.next_offset.0,
        ] {
            out.put_u64_le(n);
        }
        out.put_i64_le(self.max_timestamp);
        let crc = block_crc(group, position, &block[8..]);
        block[4..8].copy_from_slice(&crc.to_le_bytes());
    }

    /// Decodes a block header without verifying the checksum. Returns `None` for padding.
    pub fn decode(bytes: &[u8]) -> Result<Option<Self>, Damage> {
        let mut r = Reader::new(bytes);
        let magic = r.take(4)?;
        if magic == [0; 4] {
            return Ok(None);
        }
        if magic != BLOCK_MAGIC {
            return damage(format!("no block begins here: magic {magic:02x?}"));
        }
        r.u32()?;
        let codec = match r.u8()? {
            0 => Codec::Raw,
            1 => Codec::Zstd,
            other => return damage(format!("block codec {other}")),
        };
        r.take(3)?;
        let header = Self {
            codec,
            raw_len: r.u32()?,
            stored_len: r.u32()?,
            count: r.u32()?,
            term: Term(r.u64()?),
            first_index: Index(r.u64()?),
            last_index: Index(r.u64()?),
            first_offset: Offset(r.u64()?),
            next_offset: Offset(r.u64()?),
            max_timestamp: r.i64()?,
        };
        if header.raw_len as usize > RAW_BYTES_MAX || header.stored_len as usize > RAW_BYTES_MAX {
            return damage(format!(
                "a block of {} bytes, {} raw, exceeds the maximum size",
                header.stored_len, header.raw_len
            ));
        }
        if header.first_index > header.last_index || header.first_offset > header.next_offset {
            return damage("a block's first index or offset is greater than its last".to_string());
        }
        Ok(Some(header))
    }

    /// Bytes of the whole block.
    #[must_use]
    pub fn len(&self) -> usize {
        BLOCK_HEADER_BYTES + self.stored_len as usize
    }

    /// A block is never empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        false
    }
}

/// Verifies the block at the start of `bytes`, read from `position`. Returns its header and stored
/// data.
pub fn check_block(
    group: GroupId,
    position: u64,
    bytes: &[u8],
) -> Result<(BlockHeader, &[u8]), Damage> {
    let Some(header) = BlockHeader::decode(bytes)? else {
        return damage("a block was expected, there are zeros");
    };
    let Some(block) = bytes.get(..header.len()) else {
        return damage(format!("a block of {} bytes ends after {}", header.len(), bytes.len()));
    };
    let mut stored = &block[4..8];
    let (expected, found) = (stored.get_u32_le(), block_crc(group, position, &block[8..]));
    if expected != found {
        return damage(format!("block checksum {found:#010x}, expected {expected:#010x}"));
    }
    Ok((header, &block[BLOCK_HEADER_BYTES..]))
}

/// The raw entries of a checked block.
pub fn unpack(header: &BlockHeader, data: &[u8]) -> Result<Vec<u8>, Damage> {
    let raw = match header.codec {
        Codec::Raw => data.to_vec(),
        Codec::Zstd => zstd::bulk::decompress(data, header.raw_len as usize)
            .map_err(|e| Damage(format!("block data: {e}")))?,
    };
    if raw.len() != header.raw_len as usize {
        return damage(format!(
            "a block of {} raw bytes, its header says {}",
            raw.len(),
            header.raw_len
        ));
    }
    Ok(raw)
}

/// Index entry of a block: its file position and the range it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockIndex {
    /// Its first byte.
    pub position: u64,
    /// Stored size, including the header.
    pub len: u32,
    /// Bytes of its entries.
    pub raw_len: u32,
    /// Their term.
    pub term: Term,
    /// Index of its first entry.
    pub first_index: Index,
    /// First offset covered.
    pub first_offset: Offset,
    /// End of the covered offsets, exclusive.
    pub next_offset: Offset,
    /// Its largest timestamp, `i64::MIN` without records.
    pub max_timestamp: i64,
}

impl BlockIndex {
    /// The index entry of a block.
    #[must_use]
    pub fn of(position: u64, header: &BlockHeader) -> Self {
        Self {
            position,
            len: header.len() as u32,
            raw_len: header.raw_len,
            term: header.term,
            first_index: header.first_index,
            first_offset: header.first_offset,
            next_offset: header.next_offset,
            max_timestamp: header.max_timestamp,
        }
    }

    /// Returns the file position after the block.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.position + u64::from(self.len)
    }

    /// Whether the block is uncompressed. Compressed data is always shorter than `raw_len`.
    #[must_use]
    pub fn is_raw(&self) -> bool {
        self.len as usize == BLOCK_HEADER_BYTES + self.raw_len as usize
    }

    /// Appends its [`INDEX_ENTRY_BYTES`].
    pub(super) fn encode(&self, mut out: impl BufMut) {
        out.put_u64_le(self.position);
        out.put_u32_le(self.len);
        out.put_u32_le(self.raw_len);
        for n in [self.term.0, self.first_index.0, self.first_offset.0, self.next_offset.0] {
            out.put_u64_le(n);
        }
        out.put_i64_le(self.max_timestamp);
    }

    /// Reads what [`BlockIndex::encode`] has written.
    pub(super) fn decode(r: &mut Reader<'_>) -> Result<Self, UnexpectedEof> {
        Ok(Self {
            position: r.u64()?,
            len: r.u32()?,
            raw_len: r.u32()?,
            term: Term(r.u64()?),
            first_index: Index(r.u64()?),
            first_offset: Offset(r.u64()?),
            next_offset: Offset(r.u64()?),
            max_timestamp: r.i64()?,
        })
    }
}

/// The tail of a footer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tail {
    /// Index entries.
    pub count: u32,
    /// Checksum of the footer up to the tail.
    pub footer_crc: u32,
    /// Where the footer begins.
    pub footer: u64,
    /// End of the segment's offsets, exclusive.
    pub next_offset: Offset,
    /// Last index covered.
    pub last_index: Index,
    /// Its largest timestamp, `i64::MIN` without records.
    pub max_timestamp: i64,
}

/// Encodes the footer for `index`. Both `position` and the result's length are multiples of 4 KiB.
#[must_use]
pub fn encode_footer(
    index: &[BlockIndex],
    position: u64,
    next_offset: Offset,
    last_index: Index,
) -> Vec<u8> {
    let mut out = Vec::with_capacity(index.len() * INDEX_ENTRY_BYTES + BLOCK_BYTES);
    index.iter().for_each(|block| block.encode(&mut out));
    let whole = (out.len() + TAIL_BYTES).next_multiple_of(BLOCK_BYTES);
    out.resize(whole - TAIL_BYTES, 0);
    let tail = out.len();
    let footer_crc = crc32fast::hash(&out);
    out.put_slice(&TAIL_MAGIC);
    out.put_u32_le(0);
    out.put_u32_le(footer_crc);
    out.put_u32_le(index.len() as u32);
    out.put_u64_le(position);
    out.put_u64_le(next_offset.0);
    out.put_u64_le(last_index.0);
    out.put_i64_le(index.iter().map(|b| b.max_timestamp).max().unwrap_or(i64::MIN));
    let crc = crc32fast::hash(&out[tail + 8..]);
    out[tail + 4..tail + 8].copy_from_slice(&crc.to_le_bytes());
    out
}

/// Reads the tail that ends a file of `file_len` bytes; `last` is its last 4 KiB.
pub fn decode_tail(last: &[u8], file_len: u64) -> Result<Tail, Damage> {
    let Some(from) = last.len().checked_sub(TAIL_BYTES) else {
        return damage("too short for a footer");
    };
    let mut r = Reader::new(&last[from..]);
    if r.take(4)? != TAIL_MAGIC {
        return damage("the file does not end with a footer");
    }
    let (expected, found) = (r.u32()?, crc32fast::hash(&last[from + 8..]));
    if expected != found {
        return damage(format!(
            "checksum of the footer's tail {found:#010x}, expected {expected:#010x}"
        ));
    }
    let (footer_crc, count) = (r.u32()?, r.u32()?);
    let tail = Tail {
        count,
        footer_crc,
        footer: r.u64()?,
        next_offset: Offset(r.u64()?),
        last_index: Index(r.u64()?),
        max_timestamp: r.i64()?,
    };
    let len =
        (count as usize * INDEX_ENTRY_BYTES + TAIL_BYTES).next_multiple_of(BLOCK_BYTES) as u64;
    if tail.footer < HEADER_BYTES || tail.footer.checked_add(len) != Some(file_len) {
        return damage(format!(
            "a footer of {count} blocks at byte {} does not end a file of {file_len} bytes",
            tail.footer
        ));
    }
    Ok(tail)
}

/// Reads a whole footer.
pub fn decode_footer(tail: &Tail, footer: &[u8]) -> Result<Vec<BlockIndex>, Damage> {
    let Some(entries) = footer.len().checked_sub(TAIL_BYTES).map(|len| &footer[..len]) else {
        return damage("too short for a footer");
    };
    let found = crc32fast::hash(entries);
    if tail.footer_crc != found {
        return damage(format!(
            "footer checksum {found:#010x}, expected {:#010x}",
            tail.footer_crc
        ));
    }
    let mut r = Reader::new(entries);
    let mut index = Vec::with_capacity(entries.len() / INDEX_ENTRY_BYTES);
    for _ in 0..tail.count {
        index.push(BlockIndex::decode(&mut r)?);
    }
    Ok(index)
}

#[cfg(test)]
mod tests;
