//! Reading a range of a topic's history once, at full speed.
//!
//! The leaders resolve the range to offsets when the replay starts. Timestamps need not increase
//! with offsets, so a time range ends at the end of the log, and records with other timestamps are
//! left out.
//!
//! Fetches run ahead of the reader, within a bound, over several connections per core. They go to a
//! replica in the client's rack where there is one, and to the leader if that replica fails or
//! returns nothing for a while.

use crate::{
    client::Client,
    error::{Error, Result},
    fetch::{
        Fetcher, Handle, Limits, OffsetReset,
        reader::{ChunkCursor, Reader},
        record::{ConsumerRecord, RecordBatch},
        times::TimeRange,
    },
    isolation::Isolation,
    position::{Position, resolve},
};
use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    future::poll_fn,
    ops::Range,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio_stream::Stream;

/// How long the server may hold a fetch while waiting for the rest of the range.
const WAIT: Duration = Duration::from_millis(500);

/// Reads a range of a topic's history. Created by [`Client::replay`].
///
/// A range given by [`Position::Time`] contains the records whose timestamps are in it, in whatever
/// order they were written: from the start time, inclusive, to the end time, exclusive. Timestamps
/// are those of the producer, or of the append where `message.timestamp.type` of the topic is
/// `LogAppendTime`. Records that are written after the replay has started are not read.
///
/// ```no_run
/// # async fn example(client: millpond_client::Client) -> millpond_client::Result<()> {
/// use millpond_client::Position;
///
/// let mut records = client
///     .replay("orders")
///     .from(Position::Time(1_700_000_000_000))
///     .to(Position::Latest)
///     .records()
///     .await?;
/// while let Some(record) = records.next().await {
///     let record = record?;
///     println!("{}@{} {:?}", record.partition, record.offset(), record.value());
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a replay reads nothing until `records`, `batches` or `merged`"]
pub struct Replay {
    client: Client,
    topic: String,
    partitions: Option<Vec<u32>>,
    ranges: Option<Vec<Range<u64>>>,
    from: Position,
    to: Position,
    buffer_bytes: usize,
    fetch_bytes: usize,
    concurrency: usize,
    isolation: Isolation,
}

impl Client {
    /// Returns a builder for replaying a range of a topic's history across all its partitions.
    pub fn replay(&self, topic: impl Into<String>) -> Replay {
        Replay::new(self.clone(), topic.into())
    }
}

impl Replay {
    fn new(client: Client, topic: String) -> Self {
        Self {
            client,
            topic,
            partitions: None,
            ranges: None,
            from: Position::Earliest,
            to: Position::Latest,
            buffer_bytes: 64 * 1024 * 1024,
            fetch_bytes: 4 * 1024 * 1024,
            concurrency: 4,
            isolation: Isolation::default(),
        }
    }

    /// Start of the range, inclusive. Default: [`Position::Earliest`].
    ///
    /// With [`Position::Time`], records with an earlier timestamp are left out. An offset that is
    /// no longer in the log is an error; with `Earliest` and `Time`, records that are deleted
    /// during the replay are skipped.
    pub fn from(mut self, position: Position) -> Self {
        self.from = position;
        self
    }

    /// End of the range, exclusive. Default: [`Position::Latest`], the end of the committed records
    /// when the replay starts.
    ///
    /// With [`Position::Time`], records with this timestamp or a later one are left out. An offset
    /// past the end is waited for.
    pub fn to(mut self, position: Position) -> Self {
        self.to = position;
        self
    }

    /// Only these partitions. Default: all.
    pub fn partitions(mut self, partitions: impl IntoIterator<Item = u32>) -> Self {
        (self.partitions, self.ranges) = (Some(partitions.into_iter().collect()), None);
        self
    }

    /// Only these offsets of these partitions. [`Replay::from`] and [`Replay::to`] then only select
    /// records by their timestamps.
    pub fn ranges(mut self, ranges: impl IntoIterator<Item = (u32, Range<u64>)>) -> Self {
        let (partitions, ranges) = ranges.into_iter().unzip();
        (self.partitions, self.ranges) = (Some(partitions), Some(ranges));
        self
    }

    /// Sets the size of the prefetch buffer in bytes. Each partition gets at least 128 KiB.
    /// Default: 64 MiB.
    pub fn buffer_bytes(mut self, bytes: usize) -> Self {
        self.buffer_bytes = bytes;
        self
    }

    /// Sets the maximum bytes per partition in one fetch: 64 KiB to 8 MiB. Default: 4 MiB.
    pub fn fetch_bytes(mut self, bytes: usize) -> Self {
        self.fetch_bytes = bytes.clamp(64 * 1024, 8 * 1024 * 1024);
        self
    }

    /// Sets the maximum in-flight fetches per core: 1 to 64. Default: 4.
    pub fn concurrency(mut self, fetches: usize) -> Self {
        self.concurrency = fetches.clamp(1, 64);
        self
    }

    /// Sets the isolation level. Default: [`Isolation::ReadCommitted`].
    ///
    /// With read-committed the range ends at the last stable offset. If [`Replay::to`] names a
    /// later offset, the replay waits for it.
    pub fn isolation(mut self, isolation: Isolation) -> Self {
        self.isolation = isolation;
        self
    }

    /// Streams the records, in order within each partition. Partitions are interleaved as they
    /// arrive.
    ///
    /// # Errors
    /// If the topic or a partition does not exist, or the range ends before it starts.
    pub async fn records(self) -> Result<ReplayRecords> {
        let (fetcher, progress) = self.start(false).await?;
        Ok(ReplayRecords { reader: Reader::new(Arc::new(fetcher)), progress, ended: false })
    }

    /// Streams whole batches without decoding them. This is the fastest mode and the best for
    /// copying.
    ///
    /// A batch may contain records outside the range; [`RecordBatch::records`] leaves those out.
    ///
    /// # Errors
    /// If the topic or a partition does not exist, or the range ends before it starts.
    pub async fn batches(self) -> Result<ReplayBatches> {
        let (fetcher, progress) = self.start(false).await?;
        Ok(ReplayBatches { reader: Reader::new(Arc::new(fetcher)), progress, ended: false })
    }

    /// Streams the records of all partitions merged by timestamp. Each partition keeps its offset
    /// order even if its timestamps decrease.
    ///
    /// # Errors
    /// If the topic or a partition does not exist, or the range ends before it starts.
    pub async fn merged(self) -> Result<ReplayMerged> {
        let (fetcher, progress) = self.start(true).await?;
        let waiting =
            progress.handles.iter().map(|h| MergeInput { id: h.id, open: None }).collect();
        Ok(ReplayMerged { fetcher, progress, waiting, heads: BinaryHeap::new(), ended: false })
    }

    async fn start(self, by_part: bool) -> Result<(Fetcher, Progress)> {
        if self.from.is_after(self.to) {
            return Err(Error::Invalid(format!(
                "the range ends before it starts: from {:?} to {:?}",
                self.from, self.to
            )));
        }
        let meta = self.client.refresh_topic(&self.topic).await?;
        let partitions = self.partitions.unwrap_or_else(|| (0..meta.owners.len() as u32).collect());
        if let Some(none) = partitions.iter().find(|p| **p as usize >= meta.owners.len()) {
            return Err(Error::Invalid(format!(
                "{} has {} partitions, there is no {none}",
                self.topic,
                meta.owners.len()
            )));
        }
        let at = |position| partitions.iter().map(|p| (*p, position)).collect::<Vec<_>>();
        // Negative timestamps cannot be looked up.
        let first =
            if matches!(self.from, Position::Time(..0)) { Position::Earliest } else { self.from };
        // Records before the end time may lie anywhere up to the end.
        let last = if matches!(self.to, Position::Time(_)) { Position::Latest } else { self.to };
        let (from, to) = match self.ranges {
            Some(ranges) => ranges.into_iter().map(|range| (range.start, range.end)).unzip(),
            None => (
                resolve(&self.client, self.isolation, &self.topic, &at(first)).await?,
                resolve(&self.client, self.isolation, &self.topic, &at(last)).await?,
            ),
        };
        let reset = if matches!(self.from, Position::Offset(_)) {
            OffsetReset::Fail
        } else {
            OffsetReset::Earliest
        };
        let limits = Limits {
            buffer_bytes: self.buffer_bytes,
            part_bytes_max: self.fetch_bytes,
            concurrency: self.concurrency,
            spread: true,
            wait: WAIT,
            replay: true,
            by_part,
            isolation: self.isolation,
            times: TimeRange { from_ms: time_of(self.from), to_ms: time_of(self.to) },
        };
        let fetcher = Fetcher::new(self.client, limits, reset);
        let mut progress = Progress { handles: Vec::new(), ranges: Vec::new() };
        let (mut parts, mut follower_parts) = (Vec::new(), Vec::new());
        for ((partition, from), to) in partitions.into_iter().zip(from).zip(to) {
            let handle = Handle::new(Arc::clone(&meta.name), meta.topic_id, partition, from);
            progress.handles.push(Arc::clone(&handle));
            progress.ranges.push((from, to.max(from)));
            match &meta.rack_replicas[partition as usize] {
                Some(follower) => {
                    follower_parts.push((handle, Arc::clone(follower), from, Some(to)))
                }
                None => parts.push((
                    handle,
                    Arc::clone(&meta.owners[partition as usize]),
                    from,
                    Some(to),
                )),
            }
        }
        fetcher.add_from_follower(follower_parts);
        fetcher.add(parts);
        Ok((fetcher, progress))
    }
}

fn time_of(position: Position) -> Option<i64> {
    if let Position::Time(ms) = position { Some(ms) } else { None }
}

/// Progress of a replay.
#[derive(Debug)]
struct Progress {
    handles: Vec<Arc<Handle>>,
    ranges: Vec<(u64, u64)>,
}

impl Progress {
    fn total(&self) -> u64 {
        self.ranges.iter().map(|(from, to)| to - from).sum()
    }

    fn passed(&self) -> u64 {
        self.handles
            .iter()
            .zip(&self.ranges)
            .map(|(h, (from, to))| h.delivered().min(*to).saturating_sub(*from))
            .sum()
    }
}

macro_rules! stream_of {
    ($name:ident, $item:ty, $poll:expr) => {
        impl $name {
            /// Returns the next item, or `None` at the end and after an error.
            pub async fn next(&mut self) -> Option<Result<$item>> {
                poll_fn(|cx| self.poll_one(cx)).await
            }

            /// Offsets to read, over all partitions. There may be fewer records: in a time range, a
            /// compacted topic, or transactions.
            #[must_use]
            pub fn total(&self) -> u64 {
                self.progress.total()
            }

            /// Number of offsets read so far, from 0 to [`Self::total`].
            #[must_use]
            pub fn passed(&self) -> u64 {
                self.progress.passed()
            }

            fn poll_one(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<$item>>> {
                if self.ended {
                    return Poll::Ready(None);
                }
                let polled = $poll(self, cx);
                self.ended = matches!(polled, Poll::Ready(None | Some(Err(_))));
                polled
            }
        }

        impl Stream for $name {
            type Item = Result<$item>;

            fn poll_next(
                mut self: Pin<&mut Self>,
                cx: &mut Context<'_>,
            ) -> Poll<Option<Self::Item>> {
                self.poll_one(cx)
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($name))
                    .field("passed", &self.passed())
                    .field("total", &self.total())
                    .finish_non_exhaustive()
            }
        }
    };
}

/// The record stream returned by [`Replay::records`]. Ends at the end of the range or after the
/// first error.
pub struct ReplayRecords {
    reader: Reader,
    progress: Progress,
    ended: bool,
}

stream_of!(ReplayRecords, ConsumerRecord, |this: &mut Self, cx: &mut Context<'_>| this
    .reader
    .poll_record(cx));

/// The batch stream returned by [`Replay::batches`]. Ends at the end of the range or after the
/// first error.
pub struct ReplayBatches {
    reader: Reader,
    progress: Progress,
    ended: bool,
}

stream_of!(ReplayBatches, RecordBatch, |this: &mut Self, cx: &mut Context<'_>| this
    .reader
    .poll_batch(cx));

/// The timestamp-ordered record stream returned by [`Replay::merged`].
pub struct ReplayMerged {
    fetcher: Fetcher,
    progress: Progress,
    /// Partitions whose next record is not known.
    waiting: Vec<MergeInput>,
    heads: BinaryHeap<Reverse<Head>>,
    ended: bool,
}

/// One partition of a merge.
struct MergeInput {
    id: u64,
    open: Option<ChunkCursor>,
}

/// The next record of a partition.
struct Head {
    record: ConsumerRecord,
    input: MergeInput,
}

impl Head {
    fn key(&self) -> (i64, u32, u64) {
        (self.record.timestamp_ms(), self.record.partition, self.record.offset())
    }
}

impl PartialEq for Head {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Head {}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Head {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.key().cmp(&other.key())
    }
}

stream_of!(ReplayMerged, ConsumerRecord, ReplayMerged::poll_merged);

impl ReplayMerged {
    fn poll_merged(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<ConsumerRecord>>> {
        let mut still = Vec::new();
        while let Some(mut input) = self.waiting.pop() {
            match self.poll_input(&mut input, cx) {
                Poll::Ready(Some(Ok(record))) => self.heads.push(Reverse(Head { record, input })),
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                Poll::Ready(None) => {}
                Poll::Pending => still.push(input),
            }
        }
        self.waiting = still;
        if !self.waiting.is_empty() {
            return Poll::Pending;
        }
        let Some(Reverse(Head { record, input })) = self.heads.pop() else {
            return Poll::Ready(None);
        };
        self.waiting.push(input);
        Poll::Ready(Some(Ok(record)))
    }

    fn poll_input(
        &self,
        input: &mut MergeInput,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<ConsumerRecord>>> {
        loop {
            if let Some(open) = &mut input.open {
                match open.next_record() {
                    Some(record) => return Poll::Ready(Some(record)),
                    None => open.close(),
                }
                input.open = None;
            }
            match self.fetcher.poll_chunk_of(input.id, cx) {
                Poll::Ready(Some(Ok(chunk))) => input.open = Some(ChunkCursor::new(chunk)),
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            }
        }
    }
}
