//! Reads the payloads of spilled entries from live and retained journal files.
//!
//! Each sector is checked against the file's nonce and the commit's stamp, and each frame head
//! against the entry. A read therefore fails, and never returns other data, if the file is recycled
//! meanwhile.

use super::{
    Journal,
    file::journal_path,
    format::{FRAME_HEAD_BYTES, FrameHead, FrameKind, Location},
    sector::{CONTENT_BYTES, SECTOR_BYTES, Seal, State, copy_content},
};
use crate::{
    entry::Entry,
    error::{LogError, Result},
    tail::TailEntry,
};
use bytes::Bytes;
use millpond_runtime::{File, GroupId, Rt, Runtime, limits::BLOCK_BYTES};
use std::ops::Range;

/// Frames with at most this many bytes between them are read together.
const GAP_BYTES_MAX: u64 = 16 << 10;
/// Maximum bytes of a read of several frames.
const SPAN_BYTES_MAX: u64 = 256 << 10;

/// Consecutive entries of a group that one read returns.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Span<'a> {
    /// The entries, all in one file.
    pub(crate) entries: &'a [TailEntry],
    /// The blocks to read, as bytes of that file.
    pub(crate) bytes: Range<u64>,
}

/// Divides spilled entries into reads.
pub(crate) fn spans(mut entries: &[TailEntry]) -> Vec<Span<'_>> {
    let mut spans = Vec::new();
    while let Some(first) = entries.first() {
        let (mut bytes, mut n) = (blocks_of(&first.location), 1);
        while let Some(next) = entries.get(n).map(|next| next.location)
            && next.file_seq == first.location.file_seq
            && (bytes.start..bytes.end + GAP_BYTES_MAX).contains(&next.position)
            && blocks_of(&next).end <= bytes.start + SPAN_BYTES_MAX
        {
            (bytes.end, n) = (bytes.end.max(blocks_of(&next).end), n + 1);
        }
        spans.push(Span { entries: &entries[..n], bytes });
        entries = &entries[n..];
    }
    spans
}

/// Returns the bytes of the file's blocks that hold a frame.
fn blocks_of(location: &Location) -> Range<u64> {
    let (sectors, block) = (sectors_of(location), BLOCK_BYTES as u64);
    sectors.start / block * block..sectors.end.next_multiple_of(block)
}

/// Returns the bytes of the file's sectors that hold a frame.
fn sectors_of(location: &Location) -> Range<u64> {
    let skip = location.position as usize % SECTOR_BYTES;
    let sectors = (skip + FRAME_HEAD_BYTES + location.len as usize).div_ceil(CONTENT_BYTES);
    let start = location.position - skip as u64;
    start..start + (sectors * SECTOR_BYTES) as u64
}

/// Checks an entry's frame and returns its payload. `bytes` begin with the frame's first sector.
/// The error is the file position of the first wrong sector.
fn payload_of(group: GroupId, entry: &TailEntry, nonce: u64, bytes: &[u8]) -> Result<Bytes, u64> {
    let sectors = sectors_of(&entry.location);
    let seal = Seal { nonce, stamp: entry.location.stamp };
    let mut read = bytes.chunks_exact(SECTOR_BYTES);
    for position in sectors.clone().step_by(SECTOR_BYTES) {
        let sector = read.next().ok_or(position)?;
        let is_good = |seal: Seal| seal.check(position, sector) == State::Good;
        // The frame's first sector may be the head of its commit.
        if !is_good(seal) && (position > sectors.start || !is_good(seal.head())) {
            return Err(position);
        }
    }
    let head_at = (entry.location.position - sectors.start) as usize;
    let payload_at = head_at + FRAME_HEAD_BYTES;
    let mut found = Vec::with_capacity(entry.payload_len().max(FRAME_HEAD_BYTES));
    copy_content(bytes, head_at..payload_at, &mut found);
    let TailEntry { index, term, kind, .. } = *entry;
    let head = FrameHead { kind: FrameKind::Entry, variant: kind as u8, group, index, term };
    if found != head.encode(entry.payload_len()) {
        return Err(sectors.start);
    }
    found.clear();
    copy_content(bytes, payload_at..payload_at + entry.payload_len(), &mut found);
    Ok(found.into())
}

impl Journal {
    /// Reads the entries of a span, `piece_bytes` (whole blocks) at a time.
    pub(crate) async fn read(
        &self,
        rt: &Runtime,
        group: GroupId,
        span: &Span<'_>,
        piece_bytes: u64,
    ) -> Result<Vec<Entry>> {
        let (first, Range { start, end }) = (&span.entries[0], span.bytes.clone());
        let corrupt = |entry: &TailEntry, position, len, problem: &str| LogError::Corrupt {
            file: journal_path(&self.dir, entry.location.file_seq),
            position,
            len,
            what: format!(
                "entry {} of group {group} (offsets {} to before {}): {problem}",
                entry.index, entry.base_offset, entry.next_offset
            ),
        };
        let file = self.open(rt, first.location.file_seq).await?;
        let file = file.ok_or_else(|| corrupt(first, start, 0, "the file has been freed"))?;
        let mut bytes = Vec::with_capacity((end - start) as usize);
        for at in (start..end).step_by(piece_bytes as usize) {
            let len = piece_bytes.min(end - at);
            let read = file.file.read_at(at, len as usize).await;
            bytes.extend_from_slice(
                &read.map_err(|error| corrupt(first, at, len, &format!("unreadable: {error}")))?,
            );
        }
        let mut entries = Vec::with_capacity(span.entries.len());
        for entry in span.entries {
            let from = (sectors_of(&entry.location).start - start) as usize;
            let sectors = bytes.get(from..).unwrap_or_default();
            let payload = payload_of(group, entry, file.header.nonce, sectors)
                .map_err(|at| corrupt(entry, at, SECTOR_BYTES as u64, "corrupt sector"))?;
            entries.push(entry.with_payload(payload));
            rt.yield_if_needed().await;
        }
        Ok(entries)
    }
}

#[cfg(test)]
mod tests;
