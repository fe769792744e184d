//! Latency histogram with fixed bucket bounds, cheap to update and to copy.

/// Inclusive upper bounds of the buckets, in ns. One more bucket holds all larger values.
pub const BOUNDS_NS: [u64; 18] = [
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    25_000_000,
    50_000_000,
    100_000_000,
    250_000_000,
    500_000_000,
    1_000_000_000,
    2_500_000_000,
    5_000_000_000,
];

/// Histogram of durations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Latency {
    counts: [u64; BOUNDS_NS.len() + 1],
    sum_ns: u64,
}

impl Latency {
    /// Counts one duration.
    pub fn observe(&mut self, ns: u64) {
        self.add(ns, 1);
    }

    /// Records `n` durations of about `ns` each. Used to import a histogram with different bounds.
    pub fn add(&mut self, ns: u64, n: u64) {
        let bucket = BOUNDS_NS.partition_point(|bound| *bound < ns);
        self.counts[bucket] += n;
        self.sum_ns = self.sum_ns.saturating_add(ns.saturating_mul(n));
    }

    /// Returns the number of recorded durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the sum of the recorded durations, in ns.
    #[must_use]
    pub fn sum_ns(&self) -> u64 {
        self.sum_ns
    }

    /// Adds the durations of another histogram.
    pub fn merge(&mut self, other: &Self) {
        self.counts.iter_mut().zip(other.counts).for_each(|(own, more)| *own += more);
        self.sum_ns = self.sum_ns.saturating_add(other.sum_ns);
    }

    /// Returns a quantile of the durations that were added after `earlier`, in ns, if there are any.
    /// It is interpolated within its bucket, as Prometheus does.
    #[must_use]
    pub fn quantile_since(&self, earlier: &Self, quantile: f64) -> Option<f64> {
        let added =
            |bucket: usize| self.counts[bucket].saturating_sub(earlier.counts[bucket]) as f64;
        let mut rank = quantile * (0..self.counts.len()).map(added).sum::<f64>();
        let mut lower = 0.0;
        for (bucket, upper) in BOUNDS_NS.iter().map(|ns| *ns as f64).enumerate() {
            if added(bucket) > 0.0 && rank <= added(bucket) {
                return Some(lower + (upper - lower) * rank / added(bucket));
            }
            (rank, lower) = (rank - added(bucket), upper);
        }
        (rank > 0.0).then_some(lower)
    }

    /// Upper bound in seconds and count of each bucket; the last bound is infinite.
    pub fn buckets(&self) -> impl Iterator<Item = (f64, u64)> {
        let bounds =
            BOUNDS_NS.iter().map(|ns| *ns as f64 / 1e9).chain(std::iter::once(f64::INFINITY));
        bounds.zip(self.counts)
    }
}
