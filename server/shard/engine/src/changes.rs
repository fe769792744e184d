//! Reads the applied records of a shard for a change stream.
//!
//! Offsets have no gaps until log compaction removes a record. A stream that would pass over such a
//! record fails, instead of leaving its event out.

use crate::{
    execution::{Execution, Stage},
    failure::{Result, of_log, unavailable},
    isolation,
};
use millpond_batch::{DecompressLimits, records};
use millpond_log::ReadLimits;
use millpond_query::{Code, Error};
use millpond_runtime::{Offset, Rt, rt::timeout};
use millpond_shard::{
    Changed, Changes, CommitTime, ReadChanges, Response,
    record::{Change, ChangeKind},
    time::FUTURE_MS_MAX,
};
use std::{collections::VecDeque, ops::Range, time::Duration};

/// Size at which a response ends, whatever the request allows.
const BYTES_MAX: usize = 1 << 20;
/// How long a request that closes a time waits for the transactions that were prepared before it.
const RESOLVED_WAIT: Duration = Duration::from_millis(100);

/// Returns the next changes.
pub(crate) async fn read(shard: &Execution<'_>, request: ReadChanges) -> Result<Response> {
    shard.replica.note_watched();
    if let Some(time) = request.close {
        isolation::close(shard, time, None).await?;
        // Otherwise the stream would repeat its request at once.
        let resolved = isolation::await_prepared(shard, None, |_, prepared| prepared <= time);
        timeout(shard.rt(), RESOLVED_WAIT, resolved).await.unwrap_or(Ok(()))?;
    }
    if request.wants_authors {
        let storage = shard.replica.storage();
        let (state, authors) = (storage.state(), Some(storage.authors()));
        let closed = storage.backlog().closed(state.time.max(request.close.unwrap_or_default()));
        return Ok(Response::Changes(Changes {
            next: state.end,
            closed,
            authors,
            ..<_>::default()
        }));
    }
    let start = Start::find(shard, request.from, request.after).await?;
    let from = start.offset;
    if request.wait_ms > 0 && shard.life.stage == Stage::Serving && shard.replica.applied() <= from
    {
        let (limit, applied) = (request.wait_ms.into(), shard.leader.wait_applied(from.plus(1)));
        timeout(shard.rt(), Duration::from_millis(limit), applied).await.unwrap_or(Ok(()))?;
    }
    // The stream continues once the catalog says up to which time the collection had its name.
    shard.check_unfenced()?;
    let backlog = shard.replica.storage().backlog();
    let (state, bytes_max) = (shard.applied(), BYTES_MAX.min(request.bytes_max as usize));
    let mut records = Records::new(shard, from..state.end, bytes_max);
    let (mut page, mut bytes) = (Changes { next: from, ..Changes::default() }, 0);
    while bytes < bytes_max
        && let Some(mut record) = records.next().await?
    {
        if start.may_have_skipped(page.next, record.offset) {
            check_gap(shard, request.after, record.logged)?;
        }
        page.is_from_start |= record.offset.0 == 0 && record.time > request.after;
        (page.next, page.closed) = (record.offset.plus(1), record.closed);
        let is_index = record.kind == ChangeKind::Indexes && request.wants_indexes;
        let is_wanted = record.time > request.after && (is_index || record.kind.changes_document());
        if is_wanted
            && (is_index || request.wants_before)
            && let Some(previous) = record.previous
        {
            record.before = match shard.directory.recent(shard.partition.group, previous) {
                Some(replaced) => Some(replaced.document),
                None => shard.read_from_log(previous).await?.map(|replaced| replaced.detach()),
            };
        }
        bytes += record.memory_bytes();
        page.changes.extend(is_wanted.then_some(record));
        shard.rt().yield_if_needed().await;
    }
    page.has_more = bytes >= bytes_max && page.next < state.end;
    if !page.has_more {
        page.closed = backlog.closed(shard.closed_after(state, request.close));
    }
    Ok(Response::Changes(page))
}

/// Where a reader of the changes after a time begins.
#[derive(Clone, Copy)]
pub(crate) struct Start {
    pub(crate) offset: Offset,
    /// Whether that record is read only to show that compaction has removed none since the time.
    is_probe: bool,
}

impl Start {
    /// Returns the `known` offset, or else one that no record later than `after` precedes.
    pub(crate) async fn find(
        shard: &Execution<'_>,
        known: Option<Offset>,
        after: CommitTime,
    ) -> Result<Self> {
        let state = shard.applied();
        if let Some(offset) = known.or((after >= state.time).then_some(state.end)) {
            return Ok(Self { offset, is_probe: false });
        }
        let found = shard.partition.log.offset_for_time(shard.partition.group, after.ms()).await;
        let first = found.map_err(of_log)?.map_or(state.end, |(offset, _)| offset.min(state.end));
        Ok(Self { offset: Offset(first.0.saturating_sub(1)), is_probe: first.0 > 0 })
    }

    /// Whether records can be missing before the one at `found`, when `expected` was to be read.
    ///
    /// The probe itself may have been removed from the log, and come from the recent records.
    pub(crate) fn may_have_skipped(self, expected: Offset, found: Offset) -> bool {
        found > expected || (self.is_probe && found == self.offset)
    }
}

/// Whether the removed records that precede one at `time` can be later than `after`.
pub(crate) fn has_gap_after(shard: &Execution<'_>, after: CommitTime, time: CommitTime) -> bool {
    let compacted_ms = shard.partition.log.compacted_until_ms(shard.partition.group);
    let precedes_after = |ms: i64| ms.saturating_add(FUTURE_MS_MAX) < after.ms();
    time > after.next() && !compacted_ms.is_some_and(precedes_after)
}

fn check_gap(shard: &Execution<'_>, after: CommitTime, time: CommitTime) -> Result<()> {
    if !has_gap_after(shard, after, time) {
        return Ok(());
    }
    let message = format!(
        "the change stream cannot continue: log compaction has removed changes of {} before {time}",
        shard.host.namespace(shard.partition.group)
    );
    Err(Error::new(Code::CHANGE_STREAM_HISTORY_LOST, message).into())
}

/// The records of a range of offsets, from memory if possible.
pub(crate) struct Records<'a> {
    shard: &'a Execution<'a>,
    next: Offset,
    end: Offset,
    bytes_max: usize,
    /// Records before `next` that were read from the log.
    read: VecDeque<(Offset, Change)>,
}

impl<'a> Records<'a> {
    /// Prepares to read the log in pieces of `bytes_max`.
    pub(crate) fn new(shard: &'a Execution<'a>, offsets: Range<Offset>, bytes_max: usize) -> Self {
        Self { shard, next: offsets.start, end: offsets.end, bytes_max, read: VecDeque::new() }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Changed>> {
        while self.read.is_empty() && self.next < self.end {
            if let Some(record) = self.shard.directory.recent(self.shard.partition.group, self.next)
            {
                self.next = self.next.plus(1);
                return Ok(Some(record));
            }
            self.read_log().await?;
        }
        Ok(self.read.pop_front().map(|(offset, change)| Changed::of(offset, &change)))
    }

    async fn read_log(&mut self) -> Result<()> {
        let (partition, wanted) = (&self.shard.partition, self.next..self.end);
        let _memory = self.shard.resources.loads.take(BYTES_MAX).await;
        let limits = ReadLimits { bytes_max: self.bytes_max, end: self.end };
        let read = partition.log.read(partition.group, self.next, limits).await.map_err(of_log)?;
        if read.next <= self.next {
            return Err(unavailable("its log returned no records"));
        }
        for batch in &read.batches {
            for record in records(batch, DecompressLimits::default()).map_err(unavailable)? {
                let record = record.map_err(unavailable)?;
                if wanted.contains(&Offset(record.offset)) {
                    let change = Change::decode(&record).map_err(unavailable)?;
                    self.read.push_back((Offset(record.offset), change));
                }
            }
        }
        self.next = read.next;
        Ok(())
    }
}
