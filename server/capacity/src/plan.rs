//! Extends the history of a cluster into the months ahead, and finds its first limit.
//!
//! CPU, network and partitions follow a line through their daily peaks. With less than a week of
//! history they stay at their highest value. The disks hold two kinds of bytes. Logs with a
//! retention follow the rate at which they are written, and level off. All others grow as they
//! have.

use crate::{
    DAY_MS, DISK_TARGET,
    scaler::nodes_for,
    trend::{Trend, quantile},
};

const MONTH_MS: f64 = 30.0 * DAY_MS as f64;
/// How far ahead a limit is searched, in so many steps that grow longer.
const SEARCHED_MS: f64 = 24.0 * MONTH_MS;
const SEARCH_STEPS: u32 = 2_000;
/// The days of history from which the load has a trend.
const TREND_DAYS_MIN: i64 = 7;
/// The points to which a shorter history is reduced.
const SHORT_POINTS: i64 = 60;
/// The last days that a line starts no lower than, and those whose slope may be the future one.
const LEVEL_DAYS: usize = 7;
const RECENT_DAYS: usize = 14;
/// The part of the daily peaks that lies below their line.
const PEAK_SHARE: f64 = 0.9;

/// What limits the size of some logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Retention {
    /// The age at which records are deleted.
    pub ms: Option<u64>,
    /// Whether they also have a limit in bytes.
    pub is_bounded: bool,
}

/// All replicas of the logs that have one retention.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Logs {
    /// What they have in common.
    pub retention: Retention,
    /// Their size.
    pub bytes: f64,
    /// The sum of their limits, if they have any.
    pub bytes_max: f64,
    /// What is appended to them.
    pub written_per_s: f64,
}

/// The whole cluster in five minutes: means of rates, and the last value of sizes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sample {
    /// The end, in milliseconds since 1970.
    pub time_ms: i64,
    /// The nodes that are not leaving.
    pub nodes: u32,
    /// Their cores.
    pub cores: f64,
    /// Busy cores, without the load that further nodes could not take over.
    pub load: f64,
    /// Bytes per second from clients.
    pub bytes_in: f64,
    /// Bytes per second to clients.
    pub bytes_out: f64,
    /// The size of all logs, journals and stores.
    pub stored_bytes: f64,
    /// That, and the free space.
    pub disk_bytes: f64,
    /// Partitions and shards.
    pub partitions: f64,
    /// The logs that a retention limits, and the journals, which have none and keep their size.
    pub logs: Vec<Logs>,
}

/// The questions of a plan.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Assumptions {
    /// The length of a day; [`DAY_MS`] except in tests.
    pub day_ms: i64,
    /// The part of the cores and of the network that may be used.
    pub target: f64,
    /// The growth in each month, such as 0.1, in place of the trend; above -1.
    pub growth: Option<f64>,
    /// The retention of all logs that have one, in place of theirs.
    pub retention_ms: Option<u64>,
    /// The nodes that are down.
    pub nodes_lost: u32,
    /// Whether those are a zone, which keeps its part of the nodes as the cluster grows.
    pub loses_zone: bool,
    /// The load that comes from a lost region.
    pub further_load: f64,
    /// The bytes per second that a node can send, or receive.
    pub network_per_node: f64,
    /// The most partitions.
    pub partitions_max: f64,
}

/// What a cluster can run out of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// In busy cores.
    Cpu,
    /// In bytes.
    Disk,
    /// In bytes per second.
    Network,
    /// Partitions and shards.
    Partitions,
}

/// When a resource reaches its limit. A time is `None` if that is not within two years.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Limit {
    /// The resource.
    pub resource: Resource,
    /// Its use at a peak today.
    pub used: f64,
    /// The use that leaves enough headroom.
    pub max: f64,
    /// The likely time, in milliseconds since 1970.
    pub likely_ms: Option<i64>,
    /// The time if the trend is as steep as the history allows.
    pub earliest_ms: Option<i64>,
}

/// The trends of a history, under some assumptions. Its times are milliseconds after the last
/// sample.
pub struct Plan<'a> {
    last: &'a Sample,
    assumptions: Assumptions,
    load: Trend,
    network: Trend,
    partitions: Trend,
    /// The bytes that no retention limits.
    other_bytes: Trend,
    /// For each of the last sample's logs, the bytes that are written in a millisecond.
    written: Vec<Trend>,
}

#[derive(Clone, Copy)]
enum Case {
    Likely,
    Steep,
}

impl<'a> Plan<'a> {
    /// Fits samples, which are ordered by time. Returns `None` for fewer than two.
    #[must_use]
    pub fn new(samples: &'a [Sample], assumptions: Assumptions) -> Option<Self> {
        let [first, .., last] = samples else { return None };
        let span_ms = last.time_ms - first.time_ms;
        let has_trend = span_ms >= TREND_DAYS_MIN * assumptions.day_ms;
        let period_ms = if has_trend { assumptions.day_ms } else { span_ms / SHORT_POINTS + 1 };
        let period_of = |it: &Sample| (last.time_ms - it.time_ms) / period_ms;
        // The oldest day is not whole, and may lack its peak.
        let whole = samples.partition_point(|it| has_trend && period_of(it) == span_ms / period_ms);
        let periods = || samples[whole..].chunk_by(|one, next| period_of(one) == period_of(next));
        let time_of =
            |all: &[Sample]| mean(all.iter().map(|it| (it.time_ms - last.time_ms) as f64));
        let fit = |value: &dyn Fn(&[Sample]) -> f64, share| {
            let points = Vec::from_iter(periods().map(|all| (time_of(all), value(all))));
            let all = Trend::fit(&points, share);
            if !has_trend {
                return (all, all.slope);
            }
            // To the whole history, a recent change is an outlier.
            let last = |days| &points[points.len().saturating_sub(days)..];
            let level =
                quantile(&mut Vec::from_iter(last(LEVEL_DAYS).iter().map(|it| it.1)), share);
            let recent = Trend::fit(last(RECENT_DAYS), share).slope;
            let (level, steep_slope) = (level.max(all.level), recent.max(all.steep_slope));
            (Trend { level, steep_slope, ..all }, recent.max(all.slope))
        };
        let peaks = |of: fn(&Sample) -> f64| {
            let peak = |all: &[Sample]| all.iter().map(of).fold(0.0, f64::max);
            if has_trend { fit(&peak, PEAK_SHARE).0 } else { Trend::flat(peak(samples)) }
        };
        let written = |logs: &Logs| {
            let of =
                |it: &Sample| it.logs.iter().find(|it| it.retention == logs.retention).copied();
            let rate =
                |all: &[Sample]| mean(all.iter().filter_map(of).map(|it| it.written_per_s / 1e3));
            if has_trend { fit(&rate, 0.5).0 } else { Trend::flat(rate(samples)) }
        };
        let other = |it: &Sample| it.stored_bytes - it.logs.iter().map(|it| it.bytes).sum::<f64>();
        let (other_bytes, slope) = fit(&|all| mean(all.iter().map(other)), 0.5);
        Some(Self {
            last,
            assumptions,
            load: peaks(|it| it.load),
            network: peaks(|it| it.bytes_in.max(it.bytes_out)),
            partitions: Trend { level: last.partitions, ..peaks(|it| it.partitions) },
            other_bytes: Trend { level: other(last), slope, ..other_bytes },
            written: last.logs.iter().map(written).collect(),
        })
    }

    /// Returns the limits of the present nodes, the first one first.
    #[must_use]
    pub fn limits(&self) -> [Limit; 4] {
        let all = [Resource::Cpu, Resource::Disk, Resource::Network, Resource::Partitions];
        let mut limits = all.map(|resource| {
            let max = self.max(resource);
            let reached_ms = |case| {
                let time_of =
                    |step| (f64::from(step) / f64::from(SEARCH_STEPS)).powi(2) * SEARCHED_MS;
                let mut times = (0..=SEARCH_STEPS).map(time_of);
                times
                    .find(|ms| self.at(resource, *ms, case) > max)
                    .map(|ms| self.last.time_ms + ms as i64)
            };
            let (used, likely_ms) = (self.used(resource, 0), reached_ms(Case::Likely));
            Limit {
                resource,
                used,
                max,
                likely_ms,
                earliest_ms: reached_ms(Case::Steep).or(likely_ms),
            }
        });
        limits.sort_by_key(|it| [it.likely_ms, it.earliest_ms].map(|ms| ms.unwrap_or(i64::MAX)));
        limits
    }

    /// Returns the likely use of a resource, `after_ms` the last sample.
    #[must_use]
    pub fn used(&self, resource: Resource, after_ms: i64) -> f64 {
        self.at(resource, after_ms as f64, Case::Likely)
    }

    /// Returns the nodes of the present kind that are likely needed, `after_ms` the last sample.
    #[must_use]
    pub fn nodes(&self, after_ms: i64) -> u32 {
        let (Assumptions { target, network_per_node, loses_zone, .. }, last) =
            (self.assumptions, self.last);
        let (nodes, used) =
            (f64::from(last.nodes.max(1)), |resource| self.used(resource, after_ms));
        let busy = (used(Resource::Cpu) / (last.cores / nodes))
            .max(used(Resource::Network) / network_per_node);
        let up = if loses_zone { 1.0 - f64::from(self.nodes_lost()) / nodes } else { 1.0 };
        let for_disks = (used(Resource::Disk) / (DISK_TARGET * last.disk_bytes / nodes)).ceil();
        nodes_for(busy / up.max(1.0 / nodes), target, last.nodes).max(for_disks as u32)
    }

    /// Returns the nodes that are taken to be down. A single node is not.
    #[must_use]
    pub fn nodes_lost(&self) -> u32 {
        self.assumptions.nodes_lost.min(self.last.nodes.saturating_sub(1))
    }

    fn max(&self, resource: Resource) -> f64 {
        let (assumed, last) = (self.assumptions, self.last);
        let up = f64::from(last.nodes - self.nodes_lost());
        match resource {
            Resource::Cpu => assumed.target * up * last.cores / f64::from(last.nodes.max(1)),
            Resource::Disk => DISK_TARGET * last.disk_bytes,
            Resource::Network => assumed.target * up * assumed.network_per_node,
            Resource::Partitions => assumed.partitions_max,
        }
    }

    fn at(&self, resource: Resource, ms: f64, case: Case) -> f64 {
        match resource {
            Resource::Cpu => {
                let further = Trend::flat(self.assumptions.further_load);
                self.extend(self.load, ms, case) + self.extend(further, ms, case)
            }
            Resource::Network => self.extend(self.network, ms, case),
            Resource::Partitions => self.extend(self.partitions, ms, case),
            Resource::Disk => {
                let gain = Trend::flat(slope(self.other_bytes, case).max(0.0));
                let logs = self.last.logs.iter().zip(&self.written);
                let logs = logs.map(|(logs, written)| self.size_of(logs, *written, ms, case));
                self.other_bytes.level + self.sum(gain, [0.0, ms], case) + logs.sum::<f64>()
            }
        }
    }

    /// Returns the value of a trend at a time.
    fn extend(&self, trend: Trend, ms: f64, case: Case) -> f64 {
        match self.assumptions.growth.filter(|_| ms > 0.0) {
            Some(growth) => trend.level.max(0.0) * (1.0 + growth).powf(ms / MONTH_MS),
            None => (trend.level + slope(trend, case) * ms).max(0.0),
        }
    }

    /// Integrates a rate between two times.
    fn sum(&self, rate: Trend, [from, to]: [f64; 2], case: Case) -> f64 {
        const PARTS: u8 = 16;
        let width = (to - from) / f64::from(PARTS);
        let middles = (0..PARTS).map(|part| from + width * (f64::from(part) + 0.5));
        middles.map(|ms| self.extend(rate, ms, case) * width).sum()
    }

    fn size_of(&self, logs: &Logs, written: Trend, ms: f64, case: Case) -> f64 {
        let within =
            |retention_ms: u64, end: f64| self.sum(written, [end - retention_ms as f64, end], case);
        let mut size = logs.bytes + self.sum(written, [0.0, ms], case);
        if let Some(own_ms) = logs.retention.ms {
            // Only whole segments are deleted, so the logs hold more than their retention.
            let excess = (logs.bytes - within(own_ms, 0.0)).max(0.0);
            size = size.min(within(self.assumptions.retention_ms.unwrap_or(own_ms), ms) + excess);
        }
        if logs.retention.is_bounded { size.min(logs.bytes_max.max(logs.bytes)) } else { size }
    }
}

const fn slope(trend: Trend, case: Case) -> f64 {
    match case {
        Case::Likely => trend.slope,
        Case::Steep => trend.steep_slope,
    }
}

fn mean(values: impl Iterator<Item = f64>) -> f64 {
    let (count, sum) = values.fold((0.0, 0.0), |(count, sum), value| (count + 1.0, sum + value));
    sum / f64::max(count, 1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = DAY_MS / 24;
    const ASSUMED: Assumptions = Assumptions {
        day_ms: DAY_MS,
        target: 0.75,
        growth: None,
        retention_ms: None,
        nodes_lost: 1,
        loses_zone: false,
        further_load: 0.0,
        network_per_node: 1e9,
        partitions_max: 1e5,
    };

    /// Returns hourly samples of five nodes. The daily peak begins at 4 cores and gains 0.1 a day,
    /// and has one outlier. Logs get 1,000 bytes a day and keep 30 days; other data gains 100 bytes
    /// a day.
    fn history(days: i64) -> Vec<Sample> {
        let sample = |hour: i64| {
            let day = hour as f64 / 24.0;
            let logs = Logs {
                retention: Retention { ms: Some(30 * DAY_MS as u64), is_bounded: false },
                bytes: 1000.0 * day.min(30.0),
                bytes_max: 0.0,
                written_per_s: 1000.0 / 86_400.0,
            };
            Sample {
                time_ms: hour * HOUR_MS,
                nodes: 5,
                cores: 20.0,
                load: if hour == 100 {
                    19.0
                } else if hour % 24 == 12 {
                    4.0 + 0.1 * day
                } else {
                    1.0
                },
                stored_bytes: logs.bytes + 100.0 * day,
                disk_bytes: 100_000.0,
                logs: vec![logs],
                ..Sample::default()
            }
        };
        (0..=days * 24).map(sample).collect()
    }

    fn first_limit(assumptions: Assumptions) -> (Resource, Option<i64>) {
        let [first, ..] = Plan::new(&history(20), assumptions).expect("samples").limits();
        assert!(first.earliest_ms <= first.likely_ms, "{first:?}");
        (first.resource, first.likely_ms.map(|ms| (ms + DAY_MS / 2) / DAY_MS))
    }

    #[test]
    fn first_limit_follows_the_assumptions() {
        assert_eq!(first_limit(ASSUMED), (Resource::Cpu, Some(80)), "4 + 0.1 * 80 = 0.75 * 16");
        assert_eq!(
            first_limit(Assumptions { nodes_lost: 2, ..ASSUMED }),
            (Resource::Cpu, Some(50))
        );
        assert_eq!(
            first_limit(Assumptions { further_load: 7.0, ..ASSUMED }),
            (Resource::Cpu, Some(20))
        );
        let longer = Assumptions { retention_ms: Some(90 * DAY_MS as u64), ..ASSUMED };
        assert_eq!(first_limit(longer), (Resource::Disk, Some(64)), "1,100 * 64 = 0.7 * 100,000");
        let doubling = Assumptions { growth: Some(1.0), ..ASSUMED };
        assert_eq!(first_limit(doubling), (Resource::Cpu, Some(50)));
    }

    #[test]
    fn logs_level_off_at_their_retention() {
        for days in [2, 20, 40] {
            let (known, end) = (history(days), history(80).pop().expect("samples"));
            let plan = Plan::new(&known, ASSUMED).expect("samples");
            let predicted = plan.used(Resource::Disk, (80 - days) * DAY_MS);
            assert!((predicted / end.stored_bytes - 1.0).abs() < 0.01, "{days}: {predicted}");
        }
    }

    #[test]
    fn change_of_the_last_weeks_is_no_outlier() {
        let sample = |hour: i64| Sample {
            time_ms: hour * HOUR_MS,
            nodes: 3,
            cores: 12.0,
            load: if hour > 83 * 24 { 10.0 } else { 1.0 },
            stored_bytes: (hour - 70 * 24).max(0) as f64,
            disk_bytes: 30.0 * 24.0 / DISK_TARGET,
            ..Sample::default()
        };
        let known = Vec::from_iter((0..=90 * 24).map(sample));
        let [first, second, ..] = Plan::new(&known, ASSUMED).expect("samples").limits();
        let day = |limit: Limit| (limit.resource, limit.likely_ms.map(|ms| ms / DAY_MS));
        assert_eq!(
            [day(first), day(second)],
            [(Resource::Cpu, Some(90)), (Resource::Disk, Some(100))]
        );
    }

    #[test]
    fn nodes_follow_the_load() {
        let known = history(20);
        let plan = Plan::new(&known, ASSUMED).expect("samples");
        assert_eq!([10, 100].map(|days| plan.nodes(days * DAY_MS)), [4, 7]);
        let plan = Plan::new(&known, Assumptions { loses_zone: true, ..ASSUMED }).expect("samples");
        assert_eq!(plan.nodes(100 * DAY_MS), 8);
    }
}
