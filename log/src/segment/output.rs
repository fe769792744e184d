//! The segment that a compaction writes in place of consecutive sealed segments.
//!
//! It has a higher generation than its inputs. It is written under a temporary name, synced and
//! renamed before the inputs are deleted, so after a crash either the inputs or the output count.

use super::{
    chunk::{ChunkOptions, encode_chunk},
    file::SegmentFile,
    format::{BlockIndex, HEADER_BYTES, SegmentHeader, SegmentName},
    group::{GroupSegments, Sealed},
    list::last_blocks,
};
use crate::{
    entry::{Entry, EntryKind},
    error::Result,
};
use bytes::Bytes;
use millpond_batch::Header;
use millpond_runtime::{Offset, Rt, Runtime, budget::Budget};
use std::rc::Rc;

/// Bytes of entries buffered before a chunk is encoded.
const PACK_BYTES: usize = 1024 * 1024;

/// Buffers kept entries and writes them as chunks.
pub(super) struct Output {
    file: SegmentFile,
    budget: Rc<Budget>,
    /// Options of the next chunk.
    options: ChunkOptions,
    index: Vec<BlockIndex>,
    pending: Vec<Entry>,
    pending_bytes: usize,
    /// End offset of the blocks written so far.
    next_offset: Offset,
}

/// Returns the name of the output for `inputs`, which must not be empty.
fn name_for(inputs: &[Sealed]) -> SegmentName {
    let generation = inputs.iter().map(|s| s.name.generation).max().unwrap_or(0) + 1;
    SegmentName { base_offset: inputs[0].name.base_offset, generation }
}

fn temporary_name(inputs: &[Sealed]) -> String {
    format!("{}.tmp", name_for(inputs))
}

impl Output {
    /// Creates the temporary file. `level` and `block_bytes` are those of [`ChunkOptions`].
    pub(super) async fn create(
        group: &GroupSegments,
        inputs: &[Sealed],
        level: i32,
        block_bytes: usize,
    ) -> Result<Self> {
        let SegmentName { base_offset, generation } = name_for(inputs);
        let header =
            SegmentHeader { generation, ..group.open_sealed(&inputs[0]).await?.file.header };
        let path = group.dir().join(temporary_name(inputs));
        Ok(Self {
            file: SegmentFile::create(group.cache().rt(), path, header).await?,
            budget: group.cache().budget().clone(),
            options: ChunkOptions {
                group: group.group(),
                position: HEADER_BYTES,
                level,
                block_bytes,
            },
            index: Vec::new(),
            pending: Vec::new(),
            pending_bytes: 0,
            next_offset: base_offset,
        })
    }

    /// Adds an entry that takes the place of one in `block`.
    pub(super) fn push(&mut self, block: &BlockIndex, kind: EntryKind, payload: Bytes) {
        let header = Header::parse(&payload).ok().filter(|_| kind == EntryKind::Batch);
        let base_offset = header.map_or(block.first_offset, |h| Offset(h.base_offset));
        self.pending_bytes += payload.len();
        self.pending.push(Entry {
            index: block.first_index,
            term: block.term,
            kind,
            base_offset,
            payload,
        });
    }

    /// Whether enough entries are pending for a chunk.
    pub(super) fn is_full(&self) -> bool {
        self.pending_bytes >= PACK_BYTES
    }

    /// Writes the pending entries as blocks that cover the offsets up to `next`.
    pub(super) async fn flush(&mut self, rt: &Runtime, next: Offset) -> Result<()> {
        let Some(first) = self.pending.first_mut() else { return Ok(()) };
        // Start where the previous block ended: an offset gap belongs to the following block.
        first.base_offset = self.next_offset;
        let batch = std::mem::take(&mut self.pending);
        self.budget.spend(std::mem::take(&mut self.pending_bytes) as u64, || false).await;
        let (options, before) = (self.options, last_blocks(&self.index));
        let chunk =
            rt.offload("pack blocks", move || encode_chunk(&batch, next, options, &before)).await?;
        self.file.write_chunk(options.position, &chunk).await?;
        self.options.position += chunk.bytes.len() as u64;
        self.index.extend(chunk.index);
        self.next_offset = next;
        Ok(())
    }

    /// Writes the pending entries and the footer, and syncs the file.
    pub(super) async fn seal(mut self, rt: &Runtime, inputs: &[Sealed]) -> Result<Sealed> {
        let (first, last) = (inputs[0], inputs[inputs.len() - 1]);
        self.flush(rt, last.next_offset).await?;
        let position = self.options.position;
        Ok(Sealed {
            name: name_for(inputs),
            bytes: self.file.seal(position, &self.index, last.next_offset, last.last_index).await?,
            max_timestamp: self.index.iter().map(|b| b.max_timestamp).max().unwrap_or(i64::MIN),
            created_ms: first.created_ms,
            ..last
        })
    }
}

/// Replaces `inputs` with their `written` output and returns its size. Deletes the output instead
/// if writing failed, or if an input was removed concurrently, which returns `None`.
pub(super) async fn replace(
    group: &GroupSegments,
    inputs: &[Sealed],
    written: Result<Sealed>,
) -> Result<Option<u64>> {
    let temporary = temporary_name(inputs);
    let written = match written {
        Ok(new) if group.has(inputs) => new,
        abandoned => {
            // The file may be large and the disk full. If removal fails, the next startup removes
            // it.
            let _ = group.cache().trash().take_all(group.dir(), [temporary]).await;
            return abandoned.map(|_| None);
        }
    };
    let rt = group.cache().rt();
    rt.rename(&group.dir().join(temporary), &group.path(written.name)).await?;
    rt.sync_dir(group.dir()).await?;
    Ok(group.replace(inputs, written).await?.then_some(written.bytes))
}
