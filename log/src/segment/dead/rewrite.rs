//! Rewrites consecutive segments of a collection without their dead records.

use super::{
    load::{Source, batches, invalid},
    plan::{Run, Survey},
    summary::{Owner, SummaryBuilder},
};
use crate::{
    config::COLLECTION_BLOCK_BYTES,
    entry::EntryKind,
    error::{LogError, Result},
    segment::{
        file::corrupt,
        format::Damage,
        group::Sealed,
        opened::Opened,
        output::{self, Output},
    },
};
use bytes::Bytes;
use millpond_batch::{DecompressLimits, Record, filter};
use millpond_runtime::{Offset, Rt};

/// The rewrite of one run.
pub(super) struct Rewrite<'a> {
    pub(super) survey: &'a Survey,
    pub(super) run: &'a Run,
    /// All dead offsets of the run, ascending.
    pub(super) dead: Vec<u64>,
    /// Tombstones before this offset are removed.
    pub(super) expired: Offset,
    /// zstd level of the output.
    pub(super) level: i32,
}

impl Rewrite<'_> {
    /// Replaces the inputs and returns the size of the output.
    pub(super) async fn execute(&self, source: &Source<'_>) -> Result<u64> {
        let written = self.write(source).await;
        let bytes = output::replace(source.group, &self.run.inputs, written).await?;
        source.remove_cached(&self.run.inputs).await;
        bytes.ok_or(LogError::UnknownGroup { group: source.group.group() })
    }

    async fn write(&self, source: &Source<'_>) -> Result<Sealed> {
        let (group, inputs, offsets) = (source.group, &self.run.inputs, self.run.offsets());
        let mut out = Output::create(group, inputs, self.level, COLLECTION_BLOCK_BYTES).await?;
        let mut builder = SummaryBuilder::new(self.survey.horizon());
        let mut last_block = None;
        for sealed in inputs {
            let summary = source.summary(sealed).await?;
            builder.name(self.survey.existing(sealed, summary.named_in(0..offsets.start)));
            let opened = group.open_sealed(sealed).await?;
            self.copy(source, &opened, &mut builder, &mut out).await?;
            last_block = opened.index.last().copied();
        }
        let last_block = last_block
            .ok_or_else(|| corrupt(group.dir(), 0, 0, Damage("a segment has no blocks".into())))?;
        // The summary gets a block of its own, as an entry without records.
        let rt = group.cache().rt();
        out.flush(rt, Offset(offsets.end)).await?;
        let owner = Owner { group: group.group(), offsets };
        let summary = rt.offload("summarize a segment", move || builder.finish().encode(&owner));
        out.push(&last_block, EntryKind::Raft, summary.await?.into());
        out.seal(rt, inputs).await
    }

    /// Adds the surviving records of a segment to the output and to its summary.
    async fn copy(
        &self,
        source: &Source<'_>,
        opened: &Opened,
        builder: &mut SummaryBuilder,
        out: &mut Output,
    ) -> Result<()> {
        let (rt, mut next) = (source.group.cache().rt(), 0);
        while let Some(blocks) = source.next_blocks(opened, &mut next).await? {
            for (block, raw) in blocks {
                for batch in batches(&raw) {
                    let kept = self.filter(&batch, builder);
                    if let Some(kept) = kept.map_err(|what| invalid(opened, &block, what))? {
                        out.push(&block, EntryKind::Batch, kept);
                    }
                }
                if out.is_full() {
                    out.flush(rt, block.next_offset).await?;
                }
                rt.yield_if_needed().await;
            }
        }
        Ok(())
    }

    /// Returns the surviving part of a batch, as a copy that pins no larger buffer.
    fn filter(&self, batch: &Bytes, builder: &mut SummaryBuilder) -> Result<Option<Bytes>, String> {
        let (mut kept, mut removed) = (0, 0);
        let rebuilt = filter::retain(batch, DecompressLimits::default(), None, |record| {
            let keeps = self.keeps(record);
            if keeps {
                builder.add(record);
                kept += 1;
            } else {
                removed += 1;
            }
            keeps
        });
        match rebuilt.map_err(|error| error.to_string())? {
            _ if kept == 0 => Ok(None),
            Some(rebuilt) => Ok(Some(Bytes::copy_from_slice(&rebuilt))),
            None if removed == 0 => Ok(Some(Bytes::copy_from_slice(batch))),
            None => Err("a batch could not be compressed again".into()),
        }
    }

    fn keeps(&self, record: &Record) -> bool {
        // Kafka clients advance by the records that they receive, so the log must end with one.
        let is_last = record.offset + 1 == self.survey.horizon().0;
        let is_expired = record.is_tombstone() && record.offset < self.expired.0 && !is_last;
        !is_expired && self.dead.binary_search(&record.offset).is_err()
    }
}
