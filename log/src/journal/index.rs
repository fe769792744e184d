//! On-disk index of a retained journal file. Integers are little-endian.
//!
//! ```text
//! index   | header 24 B | run ... | zeros up to the end of the block |     at byte `file len`
//! header  | MPJX | crc u32 | nonce u64 | body len u64 |
//! run     | group u64 | first index u64 | base offset u64 | n u32 | n x entry |
//! entry   | term u64 | kind u8 | records u64 | max timestamp i64 | arrived ms i64 |
//!         | position u64 | len u32 | stamp u32 |
//! ```
//!
//! `crc` is the CRC-32 of the rest of the header and the runs. A run lists the entries of one group
//! that were unflushed when the file was retained. All of them were committed.
//!
//! A valid index with the file's nonce is what makes a file retained: recovery reads the index
//! instead of the commits. A file with a torn index is still live.

use super::{
    file::JournalFile,
    format::{FileHeader, FormatError, Location},
};
use crate::{
    entry::EntryKind,
    error::{LogError, Result},
    tail::TailEntry,
};
use bytes::BufMut;
use millpond_runtime::{
    File, GroupId, Index, IoBuf, Offset, Term, codec::Reader, limits::BLOCK_BYTES,
};

const MAGIC: [u8; 4] = *b"MPJX";
const HEADER_BYTES: usize = 24;
/// Byte of the header from which the CRC covers it.
const CHECKED_FROM: usize = 8;

/// Consecutive spilled entries of one group, oldest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// The group.
    pub group: GroupId,
    /// Its entries in the file.
    pub entries: Vec<TailEntry>,
}

/// Encodes the index of the file with `header` from each group's entries in it.
pub fn encode<'a, E: Iterator<Item = &'a TailEntry>>(
    header: &FileHeader,
    runs: impl Iterator<Item = (GroupId, E)>,
) -> Vec<u8> {
    let mut out = vec![0; HEADER_BYTES];
    for (group, entries) in runs {
        let entries: Vec<&TailEntry> = entries.collect();
        let Some(first) = entries.first() else { continue };
        out.put_u64_le(group.0);
        out.put_u64_le(first.index.0);
        out.put_u64_le(first.base_offset.0);
        out.put_u32_le(entries.len() as u32);
        for entry in entries {
            out.put_u64_le(entry.term.0);
            out.put_u8(entry.kind as u8);
            out.put_u64_le(entry.next_offset.0 - entry.base_offset.0);
            out.put_i64_le(entry.max_timestamp);
            out.put_i64_le(entry.arrived_ms);
            out.put_u64_le(entry.location.position);
            out.put_u32_le(entry.location.len);
            out.put_u32_le(entry.location.stamp);
        }
    }
    let body_len = (out.len() - HEADER_BYTES) as u64;
    let mut checked = &mut out[CHECKED_FROM..];
    checked.put_u64_le(header.nonce);
    checked.put_u64_le(body_len);
    let crc = crc32fast::hash(&out[CHECKED_FROM..]);
    let mut head = &mut out[..];
    head.put_slice(&MAGIC);
    head.put_u32_le(crc);
    out
}

/// Decodes the bytes after `file len` of the file with `header`.
pub fn decode(header: &FileHeader, bytes: &[u8]) -> Result<Vec<Run>, FormatError> {
    let mut r = Reader::new(bytes);
    let (magic, recorded, nonce, body_len) = (r.take(4)?, r.u32()?, r.u64()?, r.u64()?);
    if magic != MAGIC || nonce != header.nonce {
        return invalid("no index of this file");
    }
    let body = r.take(usize::try_from(body_len).unwrap_or(usize::MAX))?;
    let computed = crc32fast::hash(&bytes[CHECKED_FROM..HEADER_BYTES + body.len()]);
    if computed != recorded {
        return Err(FormatError::Crc { what: "index", computed, recorded });
    }
    let (mut r, mut runs) = (Reader::new(body), Vec::new());
    while r.left() > 0 {
        runs.push(decode_run(header, &mut r)?);
    }
    Ok(runs)
}

fn decode_run(header: &FileHeader, r: &mut Reader<'_>) -> Result<Run, FormatError> {
    let (group, first_index, mut offset) = (GroupId(r.u64()?), r.u64()?, r.u64()?);
    let mut entries = Vec::new();
    for n in 0..r.u32()? {
        let term = Term(r.u64()?);
        let kind = match r.u8()? {
            1 => EntryKind::Batch,
            2 => EntryKind::Raft,
            _ => return invalid("an entry of an unknown kind"),
        };
        let (records, max_timestamp, arrived_ms) = (r.u64()?, r.i64()?, r.i64()?);
        let (position, len, stamp) = (r.u64()?, r.u32()?, r.u32()?);
        let is_inside = position.saturating_add(len.into()) <= header.file_len;
        let (Some(index), Some(next_offset), true) =
            (first_index.checked_add(n.into()), offset.checked_add(records), is_inside)
        else {
            return invalid("an entry with an index, offset or position out of range");
        };
        entries.push(TailEntry {
            index: Index(index),
            term,
            kind,
            base_offset: Offset(offset),
            next_offset: Offset(next_offset),
            max_timestamp,
            arrived_ms,
            location: Location { file_seq: header.file_seq, position, len, stamp },
            payload: None,
        });
        offset = next_offset;
    }
    Ok(Run { group, entries })
}

fn invalid<T>(what: &str) -> Result<T, FormatError> {
    Err(FormatError::Invalid { what: what.into() })
}

/// Appends an encoded index to a file. Durable on return.
pub(crate) async fn write(file: &JournalFile, index: &[u8]) -> Result<()> {
    let mut buf = file.file.buf(index.len());
    buf.put(index);
    buf.pad_to_block();
    file.file.write_at(file.header.file_len, buf).await?;
    Ok(file.file.sync().await?)
}

/// Reads the index of a file; `None` if the file ends without one.
///
/// # Errors
/// [`LogError::Corrupt`] if the index is torn, damaged or unreadable.
pub(crate) async fn read(file: &JournalFile) -> Result<Option<Vec<Run>>> {
    let position = file.header.file_len;
    let len = file.file.len().await?.saturating_sub(position);
    if len == 0 {
        return Ok(None);
    }
    let corrupt = |error: String| {
        let what = format!("the index of its entries: {error}");
        LogError::Corrupt { file: file.path.clone(), position, len, what }
    };
    // An entry takes less space in the index than its frame and batch header do in the file.
    let wanted = (len.min(2 * position) as usize).next_multiple_of(BLOCK_BYTES);
    let bytes = file.file.read_at(position, wanted).await.map_err(|e| corrupt(e.to_string()))?;
    decode(&file.header, &bytes).map(Some).map_err(|error| corrupt(error.to_string()))
}

#[cfg(test)]
mod tests;
