//! Waits until the server has stopped flushing entries from the journal to segments.

use crate::{
    results::bulk::{Flush, FlushEnd},
    server::{Server, scrape},
    units::show_bytes,
};
use anyhow::Result;
use std::time::{Duration, Instant};

/// The flush counts as finished once the counter of flushed bytes has not grown for this long.
const QUIET: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The state of a wait. Times are relative to the end of the load.
struct Watch {
    flushed_bytes: u64,
    began: Duration,
    grew: Option<Duration>,
    timeout: Duration,
}

impl Watch {
    /// Records a reading of the counter. Returns how and when the flush ended, once that is known.
    fn observe(&mut self, now: Duration, flushed_bytes: u64) -> Option<(FlushEnd, Duration)> {
        if flushed_bytes > self.flushed_bytes {
            (self.flushed_bytes, self.grew) = (flushed_bytes, Some(now));
            // Only growth ends a wait as timed out, so that a short timeout reports no false one.
            return (now >= self.began + self.timeout).then_some((FlushEnd::TimedOut, now));
        }
        let (end, at) = match self.grew {
            Some(at) => (FlushEnd::Finished, at),
            None => (FlushEnd::BeforeWait, self.began),
        };
        (now >= at + QUIET).then_some((end, at))
    }
}

/// Polls the server's metrics for at most `timeout` plus [`QUIET`].
pub(super) fn wait(
    server: &Server,
    load_ended: Instant,
    timeout: Duration,
    progress: impl Fn(String),
) -> Result<Flush> {
    let read = || -> Result<(u64, Option<u64>)> {
        let metrics = scrape(server.probe.http)?;
        let backlog = metrics.find("journal_backlog_bytes").map(|bytes| bytes as u64);
        Ok((metrics.get("journal_settled_bytes") as u64, backlog))
    };
    let began = load_ended.elapsed();
    let mut watch = Watch { flushed_bytes: read()?.0, began, grew: None, timeout };
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let (flushed_bytes, backlog_bytes) = read()?;
        if let Some((end, at)) = watch.observe(load_ended.elapsed(), flushed_bytes) {
            return Ok(Flush { end, seconds: at.as_secs_f64(), backlog_bytes });
        }
        let left = backlog_bytes.map(|bytes| format!(", {} left", show_bytes(bytes)));
        let flushed = show_bytes(flushed_bytes);
        progress(format!("waiting for the flush: {flushed} flushed{}", left.unwrap_or_default()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds one reading per second to a wait that begins at second 5 and times out at second 10.
    fn end_of(readings: &[u64]) -> Option<(FlushEnd, u64)> {
        let five = Duration::from_secs(5);
        let mut watch = Watch { flushed_bytes: 0, began: five, grew: None, timeout: five };
        let mut timed = (6..).map(Duration::from_secs).zip(readings);
        let (end, at) = timed.find_map(|(now, bytes)| watch.observe(now, *bytes))?;
        Some((end, at.as_secs()))
    }

    #[test]
    fn flush_ends_at_the_last_growth_before_three_quiet_seconds() {
        assert_eq!(end_of(&[1, 1, 1, 2, 2, 2]), None);
        assert_eq!(end_of(&[1, 1, 1, 2, 2, 2, 2]), Some((FlushEnd::Finished, 9)));
        assert_eq!(end_of(&[0, 0, 0]), Some((FlushEnd::BeforeWait, 5)));
    }

    #[test]
    fn growth_after_the_timeout_ends_the_wait() {
        assert_eq!(end_of(&[1, 2, 3, 4, 5]), Some((FlushEnd::TimedOut, 10)));
    }
}
