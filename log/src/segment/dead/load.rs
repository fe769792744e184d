//! Reads the summaries and the batches of a collection's segments.
//!
//! A rewritten segment has its summary in its last block. Any other segment is scanned once, and
//! its summary is cached in a file beside it. That file is not synced: if it is missing or invalid,
//! the segment is scanned again.

use super::summary::{Owner, Summary, SummaryBuilder};
use crate::{
    entry::EntryKind,
    error::{LogError, Result},
    segment::{
        chunk::entries,
        file::corrupt,
        format::{BlockIndex, Damage, RAW_BYTES_MAX},
        group::{GroupSegments, Sealed},
        opened::Opened,
        readahead::{Run, run_len},
    },
    types::PreviousVersion,
};
use bytes::Bytes;
use millpond_batch::{DecompressLimits, records};
use millpond_runtime::{File, IoBuf, Offset, Open, Rt, limits::BLOCK_BYTES};
use std::path::PathBuf;

/// Uncompressed bytes read at once.
const READ_BYTES: usize = 512 << 10;
/// A segment smaller than the segment size divided by this is scanned each time.
const UNCACHED_DIVISOR: u64 = 256;

/// The segments that a pass reads.
pub(super) struct Source<'a> {
    pub(super) group: &'a GroupSegments,
    pub(super) previous: PreviousVersion,
    pub(super) is_cancelled: &'a dyn Fn() -> bool,
    pub(super) segment_bytes: u64,
}

/// Returns the batches of a checked block.
pub(super) fn batches(raw: &Bytes) -> impl Iterator<Item = Bytes> {
    entries(raw).flatten().filter(|(kind, _)| *kind == EntryKind::Batch).map(|(_, batch)| batch)
}

/// Returns the error for a block whose content is invalid.
pub(super) fn invalid(opened: &Opened, block: &BlockIndex, what: String) -> LogError {
    corrupt(&opened.file.path, block.position, u64::from(block.len), Damage(what))
}

impl Source<'_> {
    fn ensure_running(&self) -> Result<()> {
        if self.group.is_deleted() || (self.is_cancelled)() {
            return Err(LogError::UnknownGroup { group: self.group.group() });
        }
        Ok(())
    }

    /// Reads some blocks from number `next` on and advances it; `None` after the last block.
    pub(super) async fn next_blocks(
        &self,
        opened: &Opened,
        next: &mut usize,
    ) -> Result<Option<Run>> {
        self.ensure_running()?;
        let blocks = &opened.index[*next..][..run_len(&opened.index, *next, READ_BYTES)];
        *next += blocks.len();
        let raw = opened.file.read_blocks(self.group.cache().rt(), blocks).await?;
        Ok((!raw.is_empty()).then(|| blocks.iter().copied().zip(raw).collect()))
    }

    /// Returns the summary of a segment.
    pub(super) async fn summary(&self, sealed: &Sealed) -> Result<Summary> {
        self.ensure_running()?;
        let offsets = sealed.name.base_offset.0..sealed.next_offset.0;
        let owner = Owner { group: self.group.group(), offsets };
        if sealed.is_clean() {
            return self.read_stored(sealed, &owner).await;
        }
        if sealed.bytes < self.segment_bytes / UNCACHED_DIVISOR {
            return self.scan(sealed).await;
        }
        if let Some(summary) = self.read_cached(sealed, &owner).await {
            return Ok(summary);
        }
        let summary = self.scan(sealed).await?;
        match self.write_cached(sealed, &summary.encode(&owner)).await {
            Err(error) if !error.is_disk_full() => Err(error),
            _ => Ok(summary),
        }
    }

    async fn read_stored(&self, sealed: &Sealed, owner: &Owner) -> Result<Summary> {
        let opened = self.group.open_sealed(sealed).await?;
        let missing = || corrupt(&opened.file.path, 0, 0, Damage("the summary is missing".into()));
        let block = opened.index.last().ok_or_else(missing)?;
        let raw = opened.block(self.group.cache().rt(), block).await?;
        let (_, stored) = entries(&raw).flatten().next().ok_or_else(missing)?;
        Summary::decode(&stored, owner).map_err(|damage| invalid(&opened, block, damage.0))
    }

    async fn scan(&self, sealed: &Sealed) -> Result<Summary> {
        let (opened, rt) = (self.group.open_sealed(sealed).await?, self.group.cache().rt());
        let (mut builder, mut next) = (SummaryBuilder::new(Offset(0)), 0);
        while let Some(blocks) = self.next_blocks(&opened, &mut next).await? {
            for (block, raw) in blocks {
                batches(&raw)
                    .try_for_each(|batch| scan_batch(&batch, self.previous, &mut builder))
                    .map_err(|what| invalid(&opened, &block, what))?;
                rt.yield_if_needed().await;
            }
        }
        Ok(rt.offload("summarize a segment", move || builder.finish()).await?)
    }

    fn cache_path(&self, sealed: &Sealed) -> PathBuf {
        self.group.dir().join(sealed.name.summary_file())
    }

    async fn read_cached(&self, sealed: &Sealed, owner: &Owner) -> Option<Summary> {
        let cache = self.group.cache();
        let file = cache.rt().open(&self.cache_path(sealed), Open::Read).await.ok()?;
        let len = file.len().await.ok().filter(|len| (1..=RAW_BYTES_MAX as u64).contains(len))?;
        let _permit = cache.read_limiter().acquire().await;
        Summary::decode(&file.read_at(0, len as usize).await.ok()?, owner).ok()
    }

    async fn write_cached(&self, sealed: &Sealed, bytes: &[u8]) -> Result<()> {
        let file = self.group.cache().rt().open(&self.cache_path(sealed), Open::Create).await?;
        let mut buf = file.buf(bytes.len().next_multiple_of(BLOCK_BYTES));
        buf.put(bytes);
        buf.pad_to_block();
        file.write_at(0, buf).await?;
        Ok(file.close().await?)
    }

    /// Removes the cached summaries of replaced segments.
    pub(super) async fn remove_cached(&self, replaced: &[Sealed]) {
        for sealed in replaced.iter().filter(|sealed| !sealed.is_clean()) {
            // There may be none. The next startup removes any that remains.
            let _ = self.group.cache().rt().remove(&self.cache_path(sealed)).await;
        }
    }
}

/// Adds a batch to a summary. Fails unless every record's previous version is known: overlooking
/// one would let it outlive its tombstone.
fn scan_batch(
    batch: &Bytes,
    previous: PreviousVersion,
    builder: &mut SummaryBuilder,
) -> Result<(), String> {
    let all = records(batch, DecompressLimits::default()).map_err(|error| error.to_string())?;
    if all.header().is_transactional() {
        return Err("compaction of a collection does not support transactional batches".into());
    }
    for record in all {
        let record = record.map_err(|error| error.to_string())?;
        let offset = record.offset;
        let named = previous(&record).map_err(|what| format!("record {offset}: {what}"))?;
        if let Some(later) = named.filter(|named| named.0 >= offset) {
            return Err(format!("record {offset} names offset {later} as its previous version"));
        }
        builder.name(named.map(|named| named.0));
        builder.add(&record);
    }
    Ok(())
}
