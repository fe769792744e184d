//! The last 24 hours of a node's key metrics, and its latest slow commands.
//!
//! The first core adds the snapshots of all cores as they arrive. Samples end at multiples of their
//! interval, so that a client can add up those of several nodes. A restart loses them.

use super::{CoreSnapshot, Latency};
use millpond_wire::messages::{GroupLag, Sample, SlowCommand};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
    hash::{DefaultHasher, Hash, Hasher},
};

/// Samples of each resolution, and their intervals: together one hour and 24 hours.
const SAMPLES_MAX: usize = 720;
const FINE_MS: i64 = 5_000;
const COARSE_MS: i64 = 120_000;
/// Groups whose lag a sample keeps: those with the largest.
const GROUPS_MAX: usize = 100;
const SLOW_COMMANDS_MAX: usize = 256;

/// The requests whose latencies count as those of writes, and of queries.
const WRITES: [&str; 7] =
    ["Produce", "insert", "update", "delete", "findAndModify", "bulkWrite", "commitTransaction"];
const QUERIES: [&str; 4] = ["find", "aggregate", "count", "distinct"];

/// The counters of all cores, added up.
#[derive(Debug, Default)]
struct Totals {
    cores: usize,
    bytes_in: u64,
    bytes_out: u64,
    records_in: u64,
    records_out: u64,
    document_writes: u64,
    document_reads: u64,
    busy_ns: u64,
    up_ns: u64,
    writes: Latency,
    queries: Latency,
}

impl Totals {
    fn of(cores: &[CoreSnapshot]) -> Self {
        let sum = |counter: fn(&CoreSnapshot) -> u64| cores.iter().map(counter).sum();
        let latency = |names: &[&str]| {
            let mut merged = Latency::default();
            for (_, name, latency) in cores.iter().flat_map(|core| core.requests.seen()) {
                if names.contains(&name.as_str()) {
                    merged.merge(latency);
                }
            }
            merged
        };
        Self {
            cores: cores.len(),
            bytes_in: sum(|core| core.bytes_in),
            bytes_out: sum(|core| core.bytes_out),
            records_in: sum(|core| core.records_in),
            records_out: sum(|core| core.records_out),
            document_writes: sum(|core| core.documents.writes),
            document_reads: sum(|core| core.documents.reads),
            busy_ns: sum(|core| core.busy_ns),
            up_ns: sum(|core| core.up_ns),
            writes: latency(&WRITES),
            queries: latency(&QUERIES),
        }
    }

    /// Returns the seconds since `earlier`, unless none have passed or a core was missing then.
    fn seconds_since(&self, earlier: &Self) -> Option<f32> {
        (self.cores == earlier.cores && self.up_ns > earlier.up_ns)
            .then(|| (self.up_ns - earlier.up_ns) as f32 / self.cores as f32 / 1e9)
    }

    /// Returns a sample with the rates and the latencies since `earlier`.
    fn since(&self, earlier: &Self, seconds: f32) -> Sample {
        let rate = |of: fn(&Self) -> u64| of(self).saturating_sub(of(earlier)) as f32 / seconds;
        let p99_ms = |of: fn(&Self) -> &Latency| {
            of(self).quantile_since(of(earlier), 0.99).map(|ns| (ns / 1e6) as f32)
        };
        Sample {
            bytes_in: rate(|it| it.bytes_in),
            bytes_out: rate(|it| it.bytes_out),
            records_in: rate(|it| it.records_in),
            records_out: rate(|it| it.records_out),
            document_writes: rate(|it| it.document_writes),
            document_reads: rate(|it| it.document_reads),
            write_p99_ms: p99_ms(|it| &it.writes),
            query_p99_ms: p99_ms(|it| &it.queries),
            cpu: (rate(|it| it.busy_ns) / rate(|it| it.up_ns)).min(1.0),
            ..Sample::default()
        }
    }
}

/// A sample, and the lag of each group by the hash of its name.
#[derive(Debug)]
struct Point {
    sample: Sample,
    lags: Box<[(u64, u64)]>,
}

/// The samples of one resolution.
#[derive(Debug, Default)]
struct Series {
    points: VecDeque<Point>,
    /// The start of the open interval, and the counters then.
    start_ms: i64,
    totals: Totals,
}

impl Series {
    /// Ends the open interval if `now_ms` is in another. Returns its length in seconds, if it has
    /// become a sample.
    fn advance(&mut self, interval_ms: i64, now_ms: i64, cores: &[CoreSnapshot]) -> Option<f32> {
        let time_ms = now_ms - now_ms.rem_euclid(interval_ms);
        if std::mem::replace(&mut self.start_ms, time_ms) == time_ms {
            return None;
        }
        let earlier = std::mem::replace(&mut self.totals, Totals::of(cores));
        let seconds = self.totals.seconds_since(&earlier)?;
        let used = |it: &CoreSnapshot| {
            it.disk_bytes.saturating_sub(it.disk_free_bytes) as f32 / it.disk_bytes.max(1) as f32
        };
        let sample = Sample {
            time_ms,
            disk: cores.iter().map(used).fold(0.0, f32::max),
            memory_bytes: cores.iter().map(|core| core.memory_bytes).sum(),
            connections: cores.iter().map(|core| core.connections).sum(),
            lag: cores.iter().flat_map(|core| &core.lags).map(|lag| lag.records).sum(),
            ..self.totals.since(&earlier, seconds)
        };
        // The clock may have been set back.
        while self.points.pop_back_if(|last| last.sample.time_ms >= time_ms).is_some() {}
        if self.points.len() == SAMPLES_MAX {
            self.points.pop_front();
        }
        let lags = largest_lags(cores).iter().map(|it| (hash(&it.group), it.records)).collect();
        self.points.push_back(Point { sample, lags });
        Some(seconds)
    }
}

fn largest_lags(cores: &[CoreSnapshot]) -> Vec<GroupLag> {
    let mut sums = BTreeMap::<&str, u64>::new();
    for lag in cores.iter().flat_map(|core| &core.lags).filter(|lag| lag.records > 0) {
        *sums.entry(&lag.group).or_default() += lag.records;
    }
    let mut sums = Vec::from_iter(sums);
    sums.sort_by_key(|(_, records)| Reverse(*records));
    let largest = sums.into_iter().take(GROUPS_MAX);
    largest.map(|(group, records)| GroupLag { group: group.into(), records }).collect()
}

fn hash(name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    hasher.finish()
}

/// The offsets of a topic's local replicas, added up, and their rate in the last interval.
#[derive(Clone, Copy, Debug, Default)]
struct TopicProgress {
    partitions: u64,
    end_offsets: u64,
    records_per_s: f32,
}

/// What a node remembers of its activity; at most 4 MiB.
#[derive(Debug, Default)]
pub struct History {
    fine: Series,
    coarse: Series,
    topics: BTreeMap<String, TopicProgress>,
    lags: Vec<GroupLag>,
    slow_commands: VecDeque<SlowCommand>,
}

impl History {
    /// Takes the samples that are due at `now_ms`, in milliseconds since 1970.
    pub fn advance(&mut self, now_ms: i64, cores: &[CoreSnapshot]) {
        self.coarse.advance(COARSE_MS, now_ms, cores);
        if let Some(seconds) = self.fine.advance(FINE_MS, now_ms, cores) {
            self.lags = largest_lags(cores);
            self.advance_topics(seconds, cores);
        }
    }

    fn advance_topics(&mut self, seconds: f32, cores: &[CoreSnapshot]) {
        let earlier = std::mem::take(&mut self.topics);
        for topic in cores.iter().flat_map(|core| &core.topics) {
            let sum = self.topics.entry(topic.topic.clone()).or_default();
            sum.partitions += topic.partitions;
            sum.end_offsets += topic.end_offsets;
        }
        for (name, now) in &mut self.topics {
            if let Some(then) = earlier.get(name).filter(|then| then.partitions == now.partitions) {
                now.records_per_s =
                    now.end_offsets.saturating_sub(then.end_offsets) as f32 / seconds;
            }
        }
    }

    /// Returns the interval in milliseconds and the samples of the last `seconds`. With a `group`,
    /// their lag is that group's.
    #[must_use]
    pub fn samples(&self, seconds: u32, group: Option<&str>) -> (u32, Vec<Sample>) {
        let span_ms = i64::from(seconds) * 1000;
        let is_fine = span_ms <= FINE_MS * SAMPLES_MAX as i64;
        let (series, interval_ms) =
            if is_fine { (&self.fine, FINE_MS) } else { (&self.coarse, COARSE_MS) };
        let group = group.map(hash);
        let sample = |Point { sample, lags }: &Point| {
            let of = |group| lags.iter().find(|(hash, _)| *hash == group).map_or(0, |it| it.1);
            Sample { lag: group.map_or(sample.lag, of), ..*sample }
        };
        let all = series.points.iter().map(sample);
        (interval_ms as u32, all.filter(|it| it.time_ms > series.start_ms - span_ms).collect())
    }

    /// Returns the topics whose local replicas have grown lately, with their records per second.
    pub fn topic_rates(&self) -> impl Iterator<Item = (&str, f32)> {
        let rates = self.topics.iter().map(|(name, it)| (name.as_str(), it.records_per_s));
        rates.filter(|(_, rate)| *rate > 0.0)
    }

    /// Returns the groups with the largest lag, the largest first.
    #[must_use]
    pub fn lags(&self) -> &[GroupLag] {
        &self.lags
    }

    /// Keeps a slow command, in place of the oldest one.
    pub fn add_slow_command(&mut self, command: SlowCommand) {
        self.slow_commands.truncate(SLOW_COMMANDS_MAX - 1);
        self.slow_commands.push_front(command);
    }

    /// Returns the slow commands, the latest first.
    pub fn slow_commands(&self) -> impl Iterator<Item = &SlowCommand> {
        self.slow_commands.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{LagSnapshot, TopicSnapshot};
    use millpond_wire::messages::Kind;

    /// Returns a core that has received 100 records a second, in requests of 2 ms.
    fn core_at(second: u64) -> CoreSnapshot {
        let lag =
            |group: &str, records| LagSnapshot { group: group.into(), records, ..<_>::default() };
        let topic =
            TopicSnapshot { topic: "t".into(), end_offsets: 100 * second, ..<_>::default() };
        let mut core = CoreSnapshot {
            up_ns: second * 1_000_000_000,
            records_in: 100 * second,
            lags: vec![lag("slow", second), lag("other", 1)],
            topics: vec![topic],
            ..CoreSnapshot::default()
        };
        (0..second.min(20)).for_each(|_| core.count_request(Kind::Produce, 2_000_000));
        core
    }

    fn history_of(seconds: impl Iterator<Item = u64>) -> History {
        let mut history = History::default();
        seconds.for_each(|at| history.advance(at as i64 * 1000, &[core_at(at), core_at(at)]));
        history
    }

    #[test]
    fn samples_have_the_rates_of_all_cores_and_the_lag_of_a_group() {
        let history = history_of(1..=26);
        let (_, samples) = history.samples(10, Some("slow"));
        let described = samples.iter().map(|it| (it.time_ms, it.records_in, it.lag));
        assert_eq!(Vec::from_iter(described), [(20_000, 200.0, 40), (25_000, 200.0, 50)]);
        assert!(samples[0].write_p99_ms.is_some_and(|ms| (1.0..=2.5).contains(&ms)));
        assert_eq!(samples[1].write_p99_ms, None, "there were no more requests");
        assert_eq!(Vec::from_iter(history.topic_rates()), [("t", 200.0)]);
    }

    #[test]
    fn the_last_24_hours_are_kept() {
        let history = history_of((0..30 * 3600).step_by(60));
        let (interval_ms, samples) = history.samples(u32::MAX, None);
        assert_eq!(samples.len() as u32 * interval_ms, 24 * 3_600_000);
        assert!(samples.iter().all(|sample| (sample.records_in - 200.0).abs() < 0.01));
    }

    #[test]
    fn times_ascend_after_the_clock_was_set_back() {
        let mut history = history_of(1..=30);
        history.advance(20_000, &[core_at(31), core_at(31)]);
        let times = history.samples(60, None).1.into_iter().map(|sample| sample.time_ms);
        assert_eq!(Vec::from_iter(times), [10_000, 15_000, 20_000]);
    }
}
