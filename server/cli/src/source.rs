//! Record sources of `consume` and `replay`: a replay, a manually assigned consumer, or a group
//! member.

use crate::{fail::Result, remote::Remote};
use clap::{Args, ValueEnum};
use futures_lite::{Stream, StreamExt, future::poll_once};
use millpond_client::{
    Code, Consumer, ConsumerRecord, Error, Isolation, OffsetReset, OffsetSpec, Position,
    ReplayMerged, ReplayRecords,
};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

/// Maximum number of records returned by one call of [`Source::next`].
const RECORDS_MAX: usize = 1_000;
/// Interval at which a group member checks whether it has reached the end offsets.
const END_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Time a member waits for an assignment before it assumes that other members own all partitions.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Options for reading transactional records.
#[derive(Args, Clone, Copy, Default)]
pub(crate) struct Transactions {
    /// Isolation level for records of transactions
    #[arg(long, value_name = "LEVEL", value_enum, default_value_t = Level::ReadCommitted)]
    isolation: Level,
}

/// As Kafka's `isolation.level`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Level {
    #[default]
    ReadCommitted,
    ReadUncommitted,
}

impl Transactions {
    pub(crate) fn isolation(self) -> Isolation {
        match self.isolation {
            Level::ReadCommitted => Isolation::ReadCommitted,
            Level::ReadUncommitted => Isolation::ReadUncommitted,
        }
    }
}

/// Topics, partitions and range to read.
pub(crate) struct ReadSpec<'a> {
    pub(crate) topics: &'a [String],
    /// Empty means all partitions.
    pub(crate) partitions: &'a [u32],
    pub(crate) from: Position,
    pub(crate) to: Position,
    pub(crate) transactions: Transactions,
}

/// Positions of partitions: the next offset to read.
pub(crate) type Positions = BTreeMap<(Arc<str>, u32), u64>;

/// A stream of records.
pub(crate) enum Source {
    /// Bounded ranges, read one topic after another.
    Ranges { ranges: VecDeque<TopicRange>, passed: u64, total: u64, failed: Option<Error> },
    /// A manually assigned consumer that reads existing and new records.
    Live(Box<Consumer>),
    /// A consumer group member. It stops at `ends`, the end offsets at join time, if they are set.
    /// `committed` holds the offsets it has committed.
    Member {
        consumer: Box<Consumer>,
        ends: Option<Positions>,
        joined: Instant,
        committed: Positions,
    },
}

/// The range to read from one topic.
pub(crate) enum TopicRange {
    Plain(Box<ReplayRecords>),
    Merged(Box<ReplayMerged>),
}

impl TopicRange {
    fn total(&self) -> u64 {
        match self {
            Self::Plain(records) => records.total(),
            Self::Merged(records) => records.total(),
        }
    }

    fn passed(&self) -> u64 {
        match self {
            Self::Plain(records) => records.passed(),
            Self::Merged(records) => records.passed(),
        }
    }

    async fn next_batch(&mut self, max: usize) -> (Vec<ConsumerRecord>, Option<Error>) {
        match self {
            Self::Plain(records) => next_batch(records, max).await,
            Self::Merged(records) => next_batch(records, max).await,
        }
    }
}

/// Waits for one record, then takes those that are ready, up to `max`. Returns no records at the
/// end of the stream.
async fn next_batch<S>(stream: &mut S, max: usize) -> (Vec<ConsumerRecord>, Option<Error>)
where
    S: Stream<Item = Result<ConsumerRecord, Error>> + Unpin,
{
    let mut records = Vec::new();
    let mut next = stream.next().await;
    loop {
        match next {
            Some(Ok(record)) => records.push(record),
            Some(Err(error)) => return (records, Some(error)),
            None => return (records, None),
        }
        if records.len() >= max {
            return (records, None);
        }
        next = match poll_once(stream.next()).await {
            Some(next) => next,
            None => return (records, None),
        };
    }
}

impl Source {
    /// Creates a source that reads bounded ranges.
    pub(crate) async fn replay(remote: &Remote, spec: &ReadSpec<'_>, merge: bool) -> Result<Self> {
        let mut ranges = VecDeque::new();
        for topic in spec.topics {
            let mut replay = remote
                .client
                .replay(topic)
                .from(spec.from)
                .to(spec.to)
                .isolation(spec.transactions.isolation());
            if !spec.partitions.is_empty() {
                replay = replay.partitions(spec.partitions.iter().copied());
            }
            ranges.push_back(match merge {
                false => TopicRange::Plain(Box::new(replay.records().await?)),
                true => TopicRange::Merged(Box::new(replay.merged().await?)),
            });
        }
        let total = ranges.iter().map(TopicRange::total).sum();
        Ok(Self::Ranges { ranges, passed: 0, total, failed: None })
    }

    /// Creates a source that follows the topics indefinitely.
    pub(crate) async fn live(
        remote: &Remote,
        topics: &[String],
        partitions: &[u32],
        from: Position,
        transactions: Transactions,
    ) -> Result<Self> {
        let mut consumer =
            remote.client.consumer().isolation(transactions.isolation()).build().await?;
        for topic in topics {
            if partitions.is_empty() {
                consumer.assign_topic(topic, from).await?;
            } else {
                let chosen: Vec<_> = partitions.iter().map(|p| (*p, from)).collect();
                consumer.assign(topic, &chosen).await?;
            }
        }
        Ok(Self::Live(Box::new(consumer)))
    }

    /// Joins a consumer group with auto-commit disabled. With `until_end`, reading stops at the
    /// current end offsets.
    pub(crate) async fn join(
        remote: &Remote,
        group: &str,
        topics: &[String],
        beginning: bool,
        until_end: bool,
        transactions: Transactions,
    ) -> Result<Self> {
        let mut ends = Positions::new();
        for topic in topics {
            // Report an unknown topic now; a group member would wait for it to be created.
            let (found, _) = remote.describe_topic(topic).await?;
            if until_end {
                let specs: Vec<_> =
                    (0..found.partitions.len() as u32).map(|p| (p, OffsetSpec::Latest)).collect();
                let offsets = remote
                    .client
                    .admin()
                    .list_offsets_by(transactions.isolation(), topic, &specs)
                    .await?;
                let name: Arc<str> = topic.as_str().into();
                ends.extend(
                    specs
                        .iter()
                        .zip(offsets)
                        .map(|((p, _), at)| ((Arc::clone(&name), *p), at.offset)),
                );
            }
        }
        let reset = if beginning { OffsetReset::Earliest } else { OffsetReset::Latest };
        let consumer = remote
            .client
            .consumer()
            .group(group)
            .topics(topics)
            .offset_reset(reset)
            .auto_commit(None);
        let consumer = consumer.isolation(transactions.isolation()).build().await?;
        Ok(Self::Member {
            consumer: Box::new(consumer),
            ends: until_end.then_some(ends),
            joined: Instant::now(),
            committed: Positions::new(),
        })
    }

    /// Waits for records and returns at most `max` of them, or `None` at the end.
    pub(crate) async fn next(&mut self, max: u64) -> Result<Option<Vec<ConsumerRecord>>> {
        let max = usize::try_from(max).unwrap_or(usize::MAX).clamp(1, RECORDS_MAX);
        match self {
            Self::Ranges { ranges, passed, failed, .. } => loop {
                if let Some(error) = failed.take() {
                    ranges.clear();
                    return Err(error.into());
                }
                let Some(range) = ranges.front_mut() else { return Ok(None) };
                let (records, error) = range.next_batch(max).await;
                *failed = error;
                if !records.is_empty() {
                    return Ok(Some(records));
                }
                if failed.is_none() {
                    *passed += range.total();
                    ranges.pop_front();
                }
            },
            Self::Live(consumer) => loop {
                let records = consumer.poll(max, Duration::from_secs(3600)).await?;
                if !records.is_empty() {
                    return Ok(Some(records));
                }
            },
            Self::Member { consumer, ends, joined, .. } => loop {
                let Some(ends) = ends else {
                    let records = consumer.poll(max, Duration::from_secs(3600)).await?;
                    if !records.is_empty() {
                        return Ok(Some(records));
                    }
                    continue;
                };
                if at_end(consumer, ends, *joined) {
                    return Ok(None);
                }
                let mut records = consumer.poll(max, END_CHECK_INTERVAL).await?;
                records.retain(|r| {
                    ends.get(&(Arc::clone(&r.topic), r.partition))
                        .is_none_or(|end| r.offset() < *end)
                });
                if !records.is_empty() {
                    return Ok(Some(records));
                }
            },
        }
    }

    /// Commits the offsets after the returned records, if the source is a group member.
    ///
    /// Partitions that returned no records are included: otherwise the group's next consumer would
    /// skip records appended to them in the meantime. Returns `false` if the member was removed
    /// from the group after the records were read; they are then delivered again.
    pub(crate) async fn commit(&mut self) -> Result<bool> {
        let Self::Member { consumer, ends, committed, .. } = self else { return Ok(true) };
        let mut new = Positions::new();
        for (topic, partition) in consumer.assignment() {
            let Some(position) = Consumer::position(consumer, &topic, partition) else { continue };
            let key = (topic, partition);
            let end = ends.as_ref().and_then(|ends| ends.get(&key)).copied().unwrap_or(u64::MAX);
            if committed.get(&key) != Some(&position.min(end)) {
                new.insert(key, position.min(end));
            }
        }
        if new.is_empty() {
            return Ok(true);
        }
        let positions =
            new.iter().map(|((topic, partition), offset)| (topic.to_string(), *partition, *offset));
        match consumer.commit_offsets(positions).await {
            Err(error)
                if matches!(error.code(), Some(Code::UnknownMember | Code::FencedMember)) =>
            {
                committed.clear();
                return Ok(false);
            }
            done => done?,
        }
        committed.append(&mut new);
        Ok(true)
    }

    pub(crate) async fn close(self) -> Result {
        match self {
            Self::Ranges { .. } => Ok(()),
            Self::Live(consumer) | Self::Member { consumer, .. } => Ok(consumer.close().await?),
        }
    }

    /// Returns the number of offsets in all ranges.
    pub(crate) fn total(&self) -> u64 {
        if let Self::Ranges { total, .. } = self { *total } else { 0 }
    }

    /// Returns the number of offsets read so far.
    pub(crate) fn passed(&self) -> u64 {
        let Self::Ranges { ranges, passed, .. } = self else { return 0 };
        passed + ranges.front().map_or(0, TopicRange::passed)
    }
}

/// Returns whether a member has reached the end of all its assigned partitions.
fn at_end(consumer: &Consumer, ends: &Positions, joined: Instant) -> bool {
    let owned = consumer.assignment();
    if owned.is_empty() {
        return joined.elapsed() > ASSIGNMENT_TIMEOUT;
    }
    let reached = |(topic, partition): &(Arc<str>, u32)| {
        let end = ends.get(&(Arc::clone(topic), *partition)).copied().unwrap_or(0);
        consumer.position(topic, *partition).is_some_and(|at| at >= end)
    };
    // If compaction removed the last records, only the lag reported by a fetch shows that the end
    // was reached.
    owned.iter().all(reached) || consumer.lag() == Some(0)
}
