//! Latency histograms, their summaries and time series.

use hdrhistogram::Histogram;
use serde::Serialize;
use std::time::{Duration, Instant};

/// Maximum recorded latency in nanoseconds; larger values are clamped.
const LATENCY_NS_MAX: u64 = 600_000_000_000;
/// Maximum number of slots in a time series.
const SLOTS_MAX: u32 = 120;
/// Maximum measured duration of a run without a planned end.
const OPEN_ENDED: Duration = Duration::from_secs(24 * 3600);
/// A slot is at least this long.
const SLOT_MIN: Duration = Duration::from_millis(100);

/// Creates a histogram of latencies in nanoseconds with three significant digits.
#[must_use]
pub(crate) fn latencies() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_NS_MAX, 3).expect("valid histogram bounds")
}

/// Counts one latency.
pub(crate) fn record(histogram: &mut Histogram<u64>, latency: Duration) {
    histogram.saturating_record(latency.as_nanos().try_into().unwrap_or(u64::MAX));
}

/// A summary of latencies, all in nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Latency {
    /// Number of samples.
    pub count: u64,
    /// Mean.
    pub mean_ns: f64,
    /// Smallest.
    pub min_ns: u64,
    /// Median.
    pub p50_ns: u64,
    /// 90th percentile.
    pub p90_ns: u64,
    /// 99th percentile.
    pub p99_ns: u64,
    /// 99.9th percentile.
    pub p999_ns: u64,
    /// 99.99th percentile.
    pub p9999_ns: u64,
    /// Largest.
    pub max_ns: u64,
    /// The full distribution as (quantile, ns) points, denser towards 1.
    pub curve: Vec<(f64, u64)>,
}

impl Latency {
    /// Summarizes a histogram.
    #[must_use]
    pub(crate) fn of(histogram: &Histogram<u64>) -> Self {
        if histogram.is_empty() {
            return Self::default();
        }
        let at = |quantile| histogram.value_at_quantile(quantile);
        let curve = histogram
            .iter_quantiles(4)
            .map(|step| (step.quantile(), step.value_iterated_to()))
            .collect();
        Self {
            count: histogram.len(),
            mean_ns: histogram.mean(),
            min_ns: histogram.min(),
            p50_ns: at(0.5),
            p90_ns: at(0.9),
            p99_ns: at(0.99),
            p999_ns: at(0.999),
            p9999_ns: at(0.9999),
            max_ns: histogram.max(),
            curve,
        }
    }
}

/// One interval of a time series.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Slot {
    /// Start of the slot, in seconds since the start of the window.
    pub at_s: f64,
    /// Length of the slot in seconds.
    pub len_s: f64,
    /// Requests completed in the slot.
    pub requests: u64,
    /// Records in the completed requests.
    pub records: u64,
    /// Bytes in the completed requests.
    pub bytes: u64,
    /// Median latency in nanoseconds.
    pub p50_ns: u64,
    /// 99th percentile latency in nanoseconds.
    pub p99_ns: u64,
}

struct SlotRecorder {
    slot: Slot,
    latency: Histogram<u64>,
}

impl SlotRecorder {
    fn new() -> Self {
        let latency =
            Histogram::new_with_bounds(1, LATENCY_NS_MAX, 2).expect("valid histogram bounds");
        Self { slot: Slot::default(), latency }
    }

    fn add(&mut self, other: &Self) {
        self.slot.requests += other.slot.requests;
        self.slot.records += other.slot.records;
        self.slot.bytes += other.slot.bytes;
        self.latency.add(&other.latency).expect("histograms of the same bounds");
    }
}

/// Records throughput and latency within a window. Each generator thread has one; they are merged
/// at the end.
pub(crate) struct Recorder {
    from: Instant,
    to: Instant,
    slot_len: Duration,
    slots: Vec<SlotRecorder>,
    latency: Histogram<u64>,
    total: Totals,
}

/// Totals of the measurement window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Totals {
    /// Successful requests.
    pub requests: u64,
    /// Records in the successful requests.
    pub records: u64,
    /// Size of their batches on the wire.
    pub bytes: u64,
}

impl Totals {
    /// Adds `other` to these totals.
    pub(crate) fn add(&mut self, other: Self) {
        self.requests += other.requests;
        self.records += other.records;
        self.bytes += other.bytes;
    }
}

impl Recorder {
    /// Measures from `from` on, for `length`.
    #[must_use]
    pub(crate) fn new(from: Instant, length: Duration) -> Self {
        let slot_len = (length / SLOTS_MAX).max(SLOT_MIN);
        Self {
            from,
            to: from + length,
            slot_len,
            slots: Vec::new(),
            latency: latencies(),
            total: Totals::default(),
        }
    }

    /// Measures from `from` without a planned end. Slots get longer as the run continues.
    #[must_use]
    pub(crate) fn open_ended(from: Instant) -> Self {
        Self { slot_len: SLOT_MIN, ..Self::new(from, OPEN_ENDED) }
    }

    /// Doubles the slot length by merging adjacent pairs.
    fn fold(&mut self) {
        self.slot_len *= 2;
        let mut old = std::mem::take(&mut self.slots).into_iter();
        while let Some(mut first) = old.next() {
            if let Some(second) = old.next() {
                first.add(&second);
            }
            self.slots.push(first);
        }
    }

    /// Returns the slot at `since` after the window start, creating missing slots.
    fn slot(&mut self, since: Duration) -> &mut SlotRecorder {
        let mut at = (since.as_nanos() / self.slot_len.as_nanos()) as usize;
        while at >= SLOTS_MAX as usize {
            self.fold();
            at /= 2;
        }
        while self.slots.len() <= at {
            self.slots.push(SlotRecorder::new());
        }
        &mut self.slots[at]
    }

    /// Beginning of the window.
    #[must_use]
    pub(crate) fn from(&self) -> Instant {
        self.from
    }

    /// Counts a request towards throughput if it completed inside the window.
    pub(crate) fn record_completion(
        &mut self,
        now: Instant,
        latency: Duration,
        records: u64,
        bytes: u64,
    ) {
        let Some(since) = now.checked_duration_since(self.from) else { return };
        if now >= self.to {
            return;
        }
        self.total.add(Totals { requests: 1, records, bytes });
        let slot = self.slot(since);
        slot.slot.requests += 1;
        slot.slot.records += records;
        slot.slot.bytes += bytes;
        record(&mut slot.latency, latency);
    }

    /// Records a request's latency if its intended send time is inside the window.
    pub(crate) fn record_latency(&mut self, intended: Instant, latency: Duration) {
        if intended >= self.from && intended < self.to {
            record(&mut self.latency, latency);
        }
    }

    /// Merges another thread's measurements of the same window.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.total.add(other.total);
        self.latency.add(&other.latency).expect("histograms of the same bounds");
        while self.slot_len < other.slot_len {
            self.fold();
        }
        for (n, theirs) in other.slots.iter().enumerate() {
            self.slot(other.slot_len * n as u32).add(theirs);
        }
    }

    /// Returns the totals of the window.
    #[must_use]
    pub(crate) fn totals(&self) -> Totals {
        self.total
    }

    /// All latencies.
    #[must_use]
    pub(crate) fn latency(&self) -> &Histogram<u64> {
        &self.latency
    }

    /// Returns the time series.
    #[must_use]
    pub(crate) fn series(&self) -> Vec<Slot> {
        let length = self.to - self.from;
        let sum = |(n, counting): (usize, &SlotRecorder)| {
            let at = self.slot_len * n as u32;
            Slot {
                at_s: at.as_secs_f64(),
                len_s: self.slot_len.min(length.saturating_sub(at)).as_secs_f64(),
                p50_ns: counting.latency.value_at_quantile(0.5),
                p99_ns: counting.latency.value_at_quantile(0.99),
                ..counting.slot.clone()
            }
        };
        let planned = if length < OPEN_ENDED {
            length.as_nanos().div_ceil(self.slot_len.as_nanos()) as usize
        } else {
            0
        };
        let none = SlotRecorder::new();
        let quiet = std::iter::repeat_n(&none, planned.saturating_sub(self.slots.len()));
        self.slots.iter().chain(quiet).enumerate().map(sum).collect()
    }
}

/// Returns the median, or 0 for an empty slice.
#[must_use]
pub(crate) fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    match sorted.len() {
        0 => 0.0,
        n if n % 2 == 1 => sorted[n / 2],
        n => f64::midpoint(sorted[n / 2 - 1], sorted[n / 2]),
    }
}

#[cfg(test)]
mod tests;
