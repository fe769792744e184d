//! Rate limiting for record streams. Time is an argument, so tests need no clock.

use crate::units::Rate;
use std::time::Duration;

/// Limits a stream to a rate in records or bytes per second.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    rate: Rate,
    passed: f64,
}

impl RateLimiter {
    pub(crate) fn new(rate: Rate) -> Self {
        Self { rate, passed: 0.0 }
    }

    /// Accounts for data sent at `elapsed` since the start, and returns the delay before the next
    /// send.
    pub(crate) fn wait(&mut self, elapsed: Duration, records: u64, bytes: u64) -> Duration {
        let (n, per_s) = match self.rate {
            Rate::Records(per_s) => (records, per_s),
            Rate::Bytes(per_s) => (bytes, per_s),
        };
        self.passed += n as f64;
        // After a stall, limit the catch-up burst to one second's worth.
        self.passed = self.passed.max((elapsed.as_secs_f64() - 1.0) * per_s);
        let due = Duration::try_from_secs_f64(self.passed / per_s).unwrap_or(Duration::MAX);
        due.saturating_sub(elapsed)
    }
}
