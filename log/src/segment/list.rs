//! Block list at the end of each chunk. It indexes the chunk's blocks, and as many whole preceding
//! chunks as fit in the padding. The index of an active segment is rebuilt by following the lists
//! backwards, without reading any block.
//!
//! ```text
//!   0      4         8
//!   | MPBL | len u32 | n × index entry, as in the footer | zeros |
//!   tail, the last 24 bytes of the chunk: | MPLT | tail crc | list crc | n u32 |
//!     | position of the list u64 |
//! ```
//!
//! The list directly follows the chunk's last block; `len` includes the tail. Both checksums start
//! with the group id and the chunk's end position, which are not stored. The list CRC covers
//! everything before the tail; the tail CRC covers the tail from byte 8. The first listed block
//! starts a chunk, so the previous list ends at that block.

use super::format::{BlockIndex, Damage, HEADER_BYTES, INDEX_ENTRY_BYTES};
use bytes::BufMut;
use millpond_runtime::{GroupId, IoBuf, codec::Reader, limits::BLOCK_BYTES};

/// Bytes before the entries.
const PREFIX_BYTES: usize = 8;
/// Bytes of the tail of a list.
pub const LIST_TAIL_BYTES: usize = 24;
/// Maximum preceding blocks in a list: as many as fit in 4 KiB of padding.
pub const BEFORE_MAX: usize = BLOCK_BYTES / INDEX_ENTRY_BYTES;

const PREFIX_MAGIC: [u8; 4] = *b"MPBL";
const TAIL_MAGIC: [u8; 4] = *b"MPLT";

/// The tail of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListTail {
    /// Entries, at least one.
    pub count: u32,
    /// Checksum of the list up to the tail.
    pub list_crc: u32,
    /// Where the list begins.
    pub position: u64,
}

fn crc(group: GroupId, end: u64, covered: &[u8]) -> u32 {
    let mut hash = crc32fast::Hasher::new();
    hash.update(&group.0.to_le_bytes());
    hash.update(&end.to_le_bytes());
    hash.update(covered);
    hash.finalize()
}

/// Returns the longest suffix of `before` that consists of whole chunks and has at most `space`
/// blocks. `before` may start inside a chunk.
fn whole_chunks(before: &[BlockIndex], space: usize) -> &[BlockIndex] {
    let begins_chunk = |at: usize| match at.checked_sub(1) {
        None => before[at].position == HEADER_BYTES,
        // Between two chunks there is a list.
        Some(last) => before[last].end() < before[at].position,
    };
    let from = (before.len().saturating_sub(space)..before.len()).find(|at| begins_chunk(*at));
    &before[from.unwrap_or(before.len())..]
}

/// Returns the blocks that the next chunk's list may include, plus the one before them.
#[must_use]
pub fn last_blocks(index: &[BlockIndex]) -> Vec<BlockIndex> {
    index[index.len().saturating_sub(BEFORE_MAX + 1)..].to_vec()
}

/// Appends the list of `blocks` to the chunk `out`, which starts at `position`, and pads it to 4
/// KiB. Also lists preceding blocks from `before` that fit in the padding.
pub fn end_chunk(
    group: GroupId,
    position: u64,
    blocks: &[BlockIndex],
    before: &[BlockIndex],
    out: &mut impl IoBuf,
) {
    let list_start = out.len();
    let used = unpadded_len(list_start, blocks.len());
    let whole = used.next_multiple_of(BLOCK_BYTES);
    let before = whole_chunks(before, (whole - used) / INDEX_ENTRY_BYTES);
    let end = position + whole as u64;
    let mut list = Vec::with_capacity(whole - list_start);
    list.put_slice(&PREFIX_MAGIC);
    list.put_u32_le((whole - list_start) as u32);
    before.iter().chain(blocks).for_each(|block| block.encode(&mut list));
    list.resize(whole - list_start - LIST_TAIL_BYTES, 0);
    let list_crc = crc(group, end, &list);
    let tail = list.len();
    list.put_slice(&TAIL_MAGIC);
    list.put_u32_le(0);
    list.put_u32_le(list_crc);
    list.put_u32_le((before.len() + blocks.len()) as u32);
    list.put_u64_le(position + list_start as u64);
    let tail_crc = crc(group, end, &list[tail + 8..]);
    list[tail + 4..tail + 8].copy_from_slice(&tail_crc.to_le_bytes());
    out.put(&list);
}

/// Returns the size of a chunk including its list, without padding.
pub(super) fn unpadded_len(blocks_bytes: usize, blocks: usize) -> usize {
    blocks_bytes + PREFIX_BYTES + blocks * INDEX_ENTRY_BYTES + LIST_TAIL_BYTES
}

/// Reads the tail of the list of a chunk that ends at byte `end` of the file; `last` ends there.
pub fn decode_list_tail(group: GroupId, end: u64, last: &[u8]) -> Result<ListTail, Damage> {
    let Some(from) = last.len().checked_sub(LIST_TAIL_BYTES) else {
        return Err(Damage("too short for a list of blocks".into()));
    };
    let mut r = Reader::new(&last[from..]);
    if r.take(4)? != TAIL_MAGIC {
        return Err(Damage("block list trailer is missing".into()));
    }
    let (expected, found) = (r.u32()?, crc(group, end, &last[from + 8..]));
    if expected != found {
        return Err(Damage(format!(
            "checksum of the tail of a list of blocks {found:#010x}, expected {expected:#010x}"
        )));
    }
    let (list_crc, count) = (r.u32()?, r.u32()?);
    let tail = ListTail { count, list_crc, position: r.u64()? };
    let used =
        (PREFIX_BYTES + LIST_TAIL_BYTES) as u64 + u64::from(count) * INDEX_ENTRY_BYTES as u64;
    let space = end
        .checked_sub(tail.position)
        .is_some_and(|space| used <= space && space < used + BLOCK_BYTES as u64);
    if count == 0 || tail.position < HEADER_BYTES || !space {
        return Err(Damage(format!(
            "a list of {count} blocks at byte {} does not end a chunk at byte {end}",
            tail.position
        )));
    }
    Ok(tail)
}

/// Decodes a list and checks that its blocks are in order and that the first starts a chunk.
pub fn decode_list(
    group: GroupId,
    end: u64,
    tail: &ListTail,
    list: &[u8],
) -> Result<Vec<BlockIndex>, Damage> {
    let Some(covered) = list.len().checked_sub(LIST_TAIL_BYTES).map(|len| &list[..len]) else {
        return Err(Damage("too short for a list of blocks".into()));
    };
    let found = crc(group, end, covered);
    if tail.list_crc != found {
        return Err(Damage(format!(
            "checksum of a list of blocks {found:#010x}, expected {:#010x}",
            tail.list_crc
        )));
    }
    let mut r = Reader::new(covered);
    if r.take(4)? != PREFIX_MAGIC || r.u32()? as usize != list.len() {
        return Err(Damage("block list has an invalid header".into()));
    }
    let mut blocks: Vec<BlockIndex> = Vec::with_capacity(covered.len() / INDEX_ENTRY_BYTES);
    for _ in 0..tail.count {
        let block = BlockIndex::decode(&mut r)?;
        let after = blocks.last().map_or(HEADER_BYTES, BlockIndex::end);
        if block.position < after
            || block
                .position
                .checked_add(u64::from(block.len))
                .is_none_or(|end| end > tail.position)
        {
            return Err(Damage(format!(
                "block list has an invalid block of {} bytes at byte {}",
                block.len, block.position
            )));
        }
        blocks.push(block);
    }
    match blocks.first() {
        Some(first) if first.position.is_multiple_of(BLOCK_BYTES as u64) => Ok(blocks),
        _ => Err(Damage("the first block of a block list does not start a chunk".into())),
    }
}

/// Bytes of the list that begins here; `None` if none does.
pub(super) fn list_len(bytes: &[u8]) -> Option<usize> {
    let mut r = Reader::new(bytes);
    (r.take(4).ok()? == PREFIX_MAGIC).then(|| r.u32().ok())?.map(|len| len as usize)
}

#[cfg(test)]
mod tests;
