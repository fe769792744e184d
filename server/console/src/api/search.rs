//! Finds the newest or the oldest records that match, among those of many partitions.
//!
//! The log has no index of keys or values, so a search reads it, in rounds that grow. It returns
//! after a second with the offsets that are left, and the page sends these to continue.

use super::filter::Filter;
use millpond_client::{
    Client, ConsumerRecord, Position, Result,
    messages::{Gap, TopicInfo},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    time::{Duration, Instant},
};

/// Records in a result.
const RESULTS_MAX: usize = 50;
/// Matches that all partitions keep together, unless there are more partitions than this.
const MATCHES_MAX: usize = 5_000;
/// Offsets that the first round and any round reads, in all partitions together.
const FIRST_OFFSETS: u64 = 8;
const OFFSETS_MAX: u64 = 200_000;
/// The time after which no further round begins.
const SEARCH_TIME: Duration = Duration::from_secs(1);
const BUFFER_BYTES: usize = 8 << 20;

/// The offsets of a partition that are still to be searched.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Remainder(pub(super) u32, pub(super) u64, pub(super) u64);

/// A record that matches, as the caller has described it.
struct Match<T> {
    offset: u64,
    time_ms: i64,
    described: T,
}

/// The search of one partition.
struct Scan<T> {
    unread: Range<u64>,
    /// The matches nearest to the start of the search, by ascending offset.
    matches: VecDeque<Match<T>>,
}

impl<T> Scan<T> {
    /// Removes up to `count` offsets from the unread ones, and returns them. Those of a gap that
    /// comes first are added.
    fn take_window(&mut self, count: u64, gaps: &[Gap], is_newest_first: bool) -> Range<u64> {
        let Range { start, end } = self.unread;
        let next = if is_newest_first { end.saturating_sub(1) } else { start };
        let gap = gaps.iter().find(|gap| (gap.start..gap.end).contains(&next));
        let count = count
            + gap.map_or(0, |it| if is_newest_first { end - it.start } else { it.end - start });
        let count = count.min(end - start);
        let (window, unread) = match is_newest_first {
            true => (end - count..end, start..end - count),
            false => (start..start + count, start + count..end),
        };
        self.unread = unread;
        window
    }

    /// Removes the match that is last in the order of the search, and leaves it to be read again.
    fn give_back(&mut self, is_newest_first: bool) {
        if is_newest_first {
            self.unread.end = self.matches.pop_front().map_or(self.unread.end, |it| it.offset + 1);
        } else {
            self.unread.start = self.matches.pop_back().map_or(self.unread.start, |it| it.offset);
        }
    }

    /// Adds a match, and keeps at most `kept_max`.
    fn add(&mut self, found: Match<T>, kept_max: usize, is_newest_first: bool) {
        // A match beyond one that was given back is read again with it.
        if !self.unread.contains(&found.offset) {
            self.matches.insert(self.matches.partition_point(|it| it.offset < found.offset), found);
        }
        if self.matches.len() > kept_max {
            self.give_back(is_newest_first);
        }
    }
}

/// A search in one topic.
pub(super) struct Search<'a> {
    pub(super) client: &'a Client,
    pub(super) topic: &'a TopicInfo,
    pub(super) filter: &'a Filter,
    pub(super) is_newest_first: bool,
}

impl Search<'_> {
    /// Returns the first matches in `offsets`, passed through `describe`, and the offsets left.
    pub(super) async fn run<T>(
        &self,
        offsets: Vec<Remainder>,
        describe: impl Fn(&ConsumerRecord) -> T,
    ) -> Result<(Vec<T>, Vec<Remainder>)> {
        let scan = |Remainder(partition, start, end)| {
            (partition, Scan { unread: start..end.max(start), matches: VecDeque::new() })
        };
        let mut scans = BTreeMap::from_iter(offsets.into_iter().map(scan));
        let kept_max = (MATCHES_MAX / scans.len().max(1)).clamp(1, RESULTS_MAX);
        let (began, mut count) = (Instant::now(), FIRST_OFFSETS);
        while began.elapsed() < SEARCH_TIME {
            let is_open = |scan: &Scan<T>| !scan.unread.is_empty() && scan.matches.len() < kept_max;
            let open = Vec::from_iter(scans.iter_mut().filter(|(_, scan)| is_open(scan)));
            let Some(each) = count.checked_div(open.len() as u64) else { break };
            let take = |(partition, scan): (&u32, &mut Scan<T>)| {
                let gaps = self.topic.partitions.get(*partition as usize).map(|it| &it.gaps[..]);
                (
                    *partition,
                    scan.take_window(each.max(1), gaps.unwrap_or_default(), self.is_newest_first),
                )
            };
            let windows = open.into_iter().map(take).collect();
            self.read(windows, |record| {
                let (offset, time_ms) = (record.offset(), record.timestamp_ms());
                if let Some(scan) = scans.get_mut(&record.partition) {
                    let found = Match { offset, time_ms, described: describe(record) };
                    scan.add(found, kept_max, self.is_newest_first);
                }
            })
            .await?;
            count = OFFSETS_MAX.min(4 * count);
        }
        Ok(merge(scans, self.is_newest_first))
    }

    /// Calls `found` for each record in the windows that matches.
    async fn read(
        &self,
        windows: Vec<(u32, Range<u64>)>,
        mut found: impl FnMut(&ConsumerRecord),
    ) -> Result<()> {
        let replay =
            self.client.replay(&self.topic.name).ranges(windows).buffer_bytes(BUFFER_BYTES);
        let replay = replay
            .from(self.filter.since.map_or(Position::Earliest, Position::Time))
            .to(self.filter.until.map_or(Position::Latest, Position::Time));
        let mut records = replay.fetch_bytes(1 << 20).records().await?;
        while let Some(record) = records.next().await.transpose()? {
            if self.filter.matches(&record) {
                found(&record);
            }
            // The other requests share the thread.
            tokio::task::consume_budget().await;
        }
        Ok(())
    }
}

/// Takes the first matches by time, in the order of each partition, and gives the others back.
fn merge<T>(mut scans: BTreeMap<u32, Scan<T>>, is_newest_first: bool) -> (Vec<T>, Vec<Remainder>) {
    let mut results = Vec::new();
    while results.len() < RESULTS_MAX {
        let matches = scans.values_mut().map(|scan| &mut scan.matches).filter(|it| !it.is_empty());
        let next = match is_newest_first {
            true => matches.max_by_key(|it| it[it.len() - 1].time_ms).and_then(VecDeque::pop_back),
            false => matches.min_by_key(|it| it[0].time_ms).and_then(VecDeque::pop_front),
        };
        let Some(next) = next else { break };
        results.push(next.described);
    }
    let remainder = |(partition, mut scan): (u32, Scan<T>)| {
        (0..scan.matches.len()).for_each(|_| scan.give_back(is_newest_first));
        (!scan.unread.is_empty()).then_some(Remainder(
            partition,
            scan.unread.start,
            scan.unread.end,
        ))
    };
    (results, scans.into_iter().filter_map(remainder).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step reads 100 offsets of three partitions, in which every third record matches.
    #[test]
    fn steps_of_a_search_return_each_match_once() {
        for is_newest_first in [true, false] {
            let mut left = Vec::from_iter((0..3).map(|partition| Remainder(partition, 10, 400)));
            let mut all = Vec::new();
            while !left.is_empty() {
                let step = |Remainder(partition, start, end)| {
                    let mut scan = Scan { unread: start..end, matches: VecDeque::new() };
                    for offset in
                        scan.take_window(100, &[], is_newest_first).filter(|it| it % 3 == 0)
                    {
                        let (time_ms, described) = ((offset * 7 % 50) as i64, (partition, offset));
                        scan.add(Match { offset, time_ms, described }, 20, is_newest_first);
                    }
                    (partition, scan)
                };
                let (found, rest) = merge(left.into_iter().map(step).collect(), is_newest_first);
                all.extend(found);
                left = rest;
            }
            all.sort_unstable();
            let of = |partition| (12..400).step_by(3).map(move |offset| (partition, offset));
            assert_eq!(all, Vec::from_iter((0..3).flat_map(of)));
        }
    }
}
