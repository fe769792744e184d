//! Time for retention, compaction and producer expiry.

/// An unknown time, such as an arrival while the clock is not trusted. It never expires, and is
/// replaced by the current time once the clock is trusted.
pub(crate) const UNKNOWN_MS: i64 = i64::MAX;

/// Converts a configured duration to signed milliseconds, saturating.
pub(crate) fn millis(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}
