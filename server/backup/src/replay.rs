//! Reads a log from a repository, and keeps what was committed up to a moment.
//!
//! A moment is no prefix of a log, because transactions reach their logs out of order.
//!
//! | a batch of | is kept by |
//! |---|---|
//! | a collection | the commit time of each change |
//! | events | the commit time, which is their timestamp |
//! | a producer's transaction | its marker, whose timestamp is the commit time |
//! | other records | the time of its arrival, or because a group has consumed it |
//!
//! What is kept has its old offset, and belongs to no producer and to no open transaction.

use crate::local::compute;
use bytes::{Bytes, BytesMut};
use millpond_batch::{
    Builder, Compression, DecompressLimits, Header, Marker, Record, records, stamp, strip_producer,
};
use millpond_repository::{Block, Cipher, Error, Generation, Moment, Reader, Repository, Result};
use millpond_runtime::{Rt, Runtime};
use millpond_shard::{
    CommitTime, Totals, order,
    record::{Backlog, Change, ChangeKind},
};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

/// The blocks of a generation up to a cut.
#[derive(Clone)]
pub(crate) struct Blocks {
    rt: Runtime,
    cipher: Arc<Cipher>,
    reader: Reader,
    cut: u64,
    /// The size of the frames before the next one.
    pub(crate) done_bytes: u64,
}

impl Blocks {
    /// Begins at the extent with the index `first`.
    pub(crate) fn new(
        rt: &Runtime,
        from: &Repository,
        of: &Generation,
        first: usize,
        cut: u64,
    ) -> Self {
        let (reader, cipher) = (Reader::new(from, of, first).until(cut), Arc::clone(&from.cipher));
        let done_bytes = of.extents[..first].iter().map(|extent| extent.bytes).sum();
        Self { rt: rt.clone(), cipher, reader, cut, done_bytes }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Block>> {
        let Some(frame) = self.reader.next().await? else { return Ok(None) };
        let (cipher, bytes) = (Arc::clone(&self.cipher), frame.bytes.len());
        self.done_bytes += bytes as u64;
        let block = compute(&self.rt, bytes, move || frame.open(&cipher)).await??;
        Ok(Some(block).filter(|block| block.cut <= self.cut))
    }
}

/// Whether a restore leaves out what has the time `ms` in this block.
pub(crate) fn is_late(moment: &Moment, block: &Block, ms: i64) -> bool {
    moment.excludes((block.cut, block.time_ms), ms)
}

/// Whether the time `ms` is wrong, and its block does not show that it precedes the moment either.
fn is_in_doubt(moment: &Moment, block: &Block, ms: i64) -> bool {
    block.time_ms > moment.time_ms
        && block.cut > moment.settled_cut
        && !moment.is_plausible(block.time_ms, ms)
}

/// Returns the records of a batch.
pub(crate) fn records_of(batch: &Bytes) -> Result<Vec<Record>> {
    let all = records(batch, DecompressLimits::default()).map_err(unreadable)?;
    all.collect::<Result<_, _>>().map_err(unreadable)
}

pub(crate) fn unreadable(why: impl std::fmt::Display) -> Error {
    Error::Refused(format!("a batch of the backup cannot be read: {why}"))
}

/// Whether a restored collection has records of this kind. The others concern the old cluster.
pub(crate) fn is_restored(kind: ChangeKind) -> bool {
    kind.changes_document()
        || matches!(kind, ChangeKind::Indexes | ChangeKind::Commit | ChangeKind::Order)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Keep,
    /// It was committed after the moment, or not at all by then.
    Late,
    Aborted,
}

/// The markers ahead of a position.
#[derive(Default)]
struct Markers {
    /// The sequence of the last block that was searched, and the blocks after it.
    ahead: Option<(u64, Blocks)>,
    /// By producer: the offset of each marker, and what it means for its transaction.
    found: BTreeMap<i64, VecDeque<(u64, Verdict)>>,
}

impl Markers {
    /// Returns the outcome of the transaction of a batch in `block`, which `rest` follows.
    async fn verdict(
        &mut self,
        moment: &Moment,
        block: &Block,
        rest: &Blocks,
        of: &Header,
    ) -> Result<Verdict> {
        if self.ahead.as_ref().is_none_or(|(searched, _)| *searched < block.sequence) {
            self.found.clear();
            self.search(moment, block, rest.clone())?;
        }
        loop {
            if let Some(found) = self.found.get_mut(&of.producer_id) {
                while found.pop_front_if(|(offset, _)| *offset < of.base_offset).is_some() {}
                if let Some((_, verdict)) = found.front() {
                    return Ok(*verdict);
                }
            }
            let Some((_, ahead)) = &mut self.ahead else { return Ok(Verdict::Late) };
            let Some(next) = ahead.next().await? else { return Ok(Verdict::Late) };
            let ahead = ahead.clone();
            self.search(moment, &next, ahead)?;
        }
    }

    fn search(&mut self, moment: &Moment, block: &Block, rest: Blocks) -> Result<()> {
        for batch in &block.batches {
            let header = Header::parse(batch).map_err(unreadable)?;
            let verdict = match Marker::of(batch, &header) {
                Some(Marker { commit: false, .. }) => Verdict::Aborted,
                Some(_) if is_late(moment, block, header.base_timestamp) => Verdict::Late,
                Some(_) => Verdict::Keep,
                None => continue,
            };
            self.found
                .entry(header.producer_id)
                .or_default()
                .push_back((header.base_offset, verdict));
        }
        self.ahead = Some((block.sequence, rest));
        Ok(())
    }
}

/// The totals of a shard, without the changes that were left out.
#[derive(Default)]
struct Tally {
    /// The totals of the last record that was read.
    logged: Totals,
    kept: Totals,
    /// Whether a change was left out. Until then, a record's own totals are right.
    has_diverged: bool,
    /// The time of the last record that was kept.
    time: CommitTime,
}

impl Tally {
    /// Notes the next record. Compaction has removed none after the first that is left out.
    fn note(&mut self, logged: Totals, is_kept: bool) {
        let before = std::mem::replace(&mut self.logged, logged);
        let moved = |kept: u64, before, after| kept.wrapping_add(after).wrapping_sub(before);
        self.has_diverged |= !is_kept;
        if !self.has_diverged {
            self.kept = logged;
        } else if is_kept {
            self.kept.documents = moved(self.kept.documents, before.documents, logged.documents);
            self.kept.bytes = moved(self.kept.bytes, before.bytes, logged.bytes);
        }
    }
}

/// One log at a moment.
pub(crate) struct Replay {
    pub(crate) blocks: Blocks,
    moment: Moment,
    /// `Some` for a collection.
    tally: Option<Tally>,
    consumed: u64,
    markers: Markers,
    /// Whether the records without a commit time have arrived too late from here on.
    has_passed: bool,
    /// The log start offset at the moment, as far as it was read.
    pub(crate) start: u64,
    /// The offset after what was read.
    pub(crate) end: u64,
    /// See [`Generation::compacted_end`].
    pub(crate) compacted_end: u64,
    /// Whether it has kept a change whose time is wrong, and may be after the moment.
    pub(crate) is_in_doubt: bool,
    /// The first offset that was left out because of its time.
    pub(crate) first_late: Option<u64>,
}

impl Replay {
    /// Prepares to return at least the batches from the offset `from` on. Groups had consumed the log
    /// up to `consumed`.
    pub(crate) fn new(
        (rt, repository): (&Runtime, &Repository),
        of: &Generation,
        moment: Moment,
        is_collection: bool,
        (from, consumed): (u64, u64),
    ) -> Self {
        let skipped =
            of.extents.partition_point(|it| it.end <= from && it.cut <= moment.settled_cut);
        // The one before has the totals and the start offset.
        let blocks = Blocks::new(rt, repository, of, skipped.saturating_sub(1), moment.cut);
        let (tally, markers) = (is_collection.then(Tally::default), Markers::default());
        let (start, end) = (of.base, of.base);
        Self {
            blocks,
            moment,
            tally,
            consumed,
            markers,
            has_passed: false,
            start,
            end,
            compacted_end: of.compacted_end,
            is_in_doubt: false,
            first_late: None,
        }
    }

    /// Returns what is kept of the next block; `None` after the last one.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<BytesMut>>> {
        let Some(block) = self.blocks.next().await? else { return Ok(None) };
        if !is_late(&self.moment, &block, block.start_ms) {
            self.start = self.start.max(block.start);
        }
        let passed = block.arrivals.iter().find(|it| is_late(&self.moment, &block, it.ms));
        let mut kept = Vec::new();
        for batch in &block.batches {
            let header = Header::parse(batch).map_err(unreadable)?;
            self.has_passed |= passed.is_some_and(|it| it.offset <= header.base_offset);
            kept.extend(match self.tally {
                _ if header.count == 0 || header.is_control() => None,
                Some(_) => self.changes(&block, batch)?,
                None => self.records(&block, batch, &header).await?,
            });
            self.blocks.rt.yield_if_needed().await;
        }
        (self.has_passed, self.end) = (self.has_passed || passed.is_some(), block.end);
        Ok(Some(kept))
    }

    async fn records(
        &mut self,
        block: &Block,
        batch: &Bytes,
        header: &Header,
    ) -> Result<Option<BytesMut>> {
        self.is_in_doubt |=
            header.event_ms().is_some_and(|ms| is_in_doubt(&self.moment, block, ms));
        let verdict = match header.event_ms() {
            _ if header.is_transactional() => {
                self.markers.verdict(&self.moment, block, &self.blocks, header).await?
            }
            Some(ms) if is_late(&self.moment, block, ms) => Verdict::Late,
            None if self.has_passed && header.base_offset >= self.consumed => Verdict::Late,
            _ => Verdict::Keep,
        };
        if verdict == Verdict::Late {
            self.first_late.get_or_insert(header.base_offset);
        }
        Ok((verdict == Verdict::Keep).then(|| {
            let mut batch = BytesMut::from(&batch[..]);
            strip_producer(&mut batch);
            batch
        }))
    }

    fn changes(&mut self, block: &Block, batch: &Bytes) -> Result<Option<BytesMut>> {
        let Some(tally) = &mut self.tally else { return Ok(None) };
        let (mut kept, mut offsets) = (Builder::new(Compression::None, batch.len()), None);
        for record in records_of(batch)?.iter().filter(|record| record.offset >= self.end) {
            let change = Change::decode(record).map_err(unreadable)?;
            let is_late = is_late(&self.moment, block, change.commit_time().ms());
            tally.note(change.totals, !is_late);
            self.is_in_doubt |= is_restored(change.kind)
                && is_in_doubt(&self.moment, block, change.commit_time().ms());
            if is_late {
                self.first_late.get_or_insert(record.offset);
            } else if is_restored(change.kind) {
                // The batch of an order record spans the offsets that it gives.
                let first =
                    order::of_batch(batch).map_err(unreadable)?.map_or(record.offset, |it| it.0.0);
                let (_, next) = offsets.get_or_insert((first, first));
                kept.skip_offsets(
                    (record.offset - std::mem::replace(next, record.offset + 1)) as u32,
                );
                tally.time = tally.time.max(change.time);
                let (totals, backlog) = (tally.kept, Backlog::default());
                Change { totals, backlog, step: None, provenance: None, ..change }
                    .append_to(&mut kept);
            }
        }
        offsets.map(|(base, _)| build(kept, base)).transpose()
    }

    /// Returns the totals of a collection, and the time of its last record.
    pub(crate) fn shard_state(&self) -> Option<(Totals, CommitTime)> {
        self.tally.as_ref().map(|tally| (tally.kept, tally.time))
    }
}

/// Returns a batch with this base offset.
pub(crate) fn build(records: Builder, base: u64) -> Result<BytesMut> {
    let mut batch = records.build(None).map_err(unreadable)?;
    stamp(&mut batch, base, -1);
    Ok(batch)
}
