//! Decides whether a small journal commit waits briefly for more appends (PostgreSQL's
//! `commit_delay`). No I/O.
//!
//! Clients acknowledged by the last commit often append again immediately. If the next commit
//! starts without them, clients split into two alternating sets and every commit is half full. A
//! commit therefore waits for as many entries as the last one acknowledged, for at most the
//! duration of a commit, within which both sets benefit.
//!
//! If a wait collects too few entries, as with one client or independent arrivals, the next commits
//! skip it. The number of skips doubles after each useless wait and halves after each useful one,
//! so that occasional random arrivals do not make every other commit wait.

use std::time::Duration;

/// Commits of at least this size never wait: their duration is proportional to their size.
const BYTES_MAX: usize = 128 << 10;
/// The longest wait, in µs, however slow the disk is.
const WAIT_US_MAX: u64 = 1_000;
/// The shortest wait that is worth a timer, in µs.
const WAIT_US_MIN: u64 = 20;
/// Maximum consecutive commits that skip the delay after useless waits; a power of two.
const SKIP_MAX: u32 = 256;

/// Adaptive state of the commit delay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommitDelay {
    /// Entries acknowledged by the last commit, minus those appended since.
    expected: u64,
    /// Smoothed commit duration, in µs.
    commit_us: u64,
    /// Remaining commits that skip the delay.
    skip: u32,
    /// Current backoff, in skipped commits.
    skip_next: u32,
}

impl CommitDelay {
    /// Records an append. Returns true if it was the last one expected.
    pub(crate) fn on_append(&mut self) -> bool {
        let waited = self.expected == 1;
        self.expected = self.expected.saturating_sub(1);
        waited
    }

    /// Records the entry count and duration of a synced commit.
    pub(crate) fn synced(&mut self, entries: u64, took_us: u64) {
        self.expected = entries;
        // Clamp outliers, which do not predict the next commit.
        let took_us = if self.commit_us == 0 {
            took_us
        } else {
            took_us.min(4 * self.commit_us + WAIT_US_MIN)
        };
        self.commit_us = (7 * self.commit_us + took_us).div_ceil(8);
    }

    /// Returns how long a batch of `bytes` should wait, if at all.
    pub(crate) fn wait(&mut self, bytes: usize) -> Option<Duration> {
        let us = self.commit_us.min(WAIT_US_MAX);
        if bytes >= BYTES_MAX || self.expected == 0 || us < WAIT_US_MIN {
            return None;
        }
        if self.skip > 0 {
            self.skip -= 1;
            return None;
        }
        Some(Duration::from_micros(us))
    }

    /// Updates the backoff from the batch's entry counts before and after a wait.
    pub(crate) fn waited(&mut self, before: u64, now: u64) {
        // A wait is useful if at least half of the expected entries arrived.
        self.skip_next = if now - before >= self.expected.max(1) {
            self.skip_next / 2
        } else {
            (2 * self.skip_next).clamp(1, SKIP_MAX)
        };
        self.skip = self.skip_next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates clients that append again `back_us` after each ack, with commits that take
    /// `commit_us`. Returns the steady-state entries per commit.
    fn closed_loop(clients: u64, commit_us: u64, back_us: u64) -> f64 {
        let mut delay = CommitDelay::default();
        // Arrival times of the clients.
        let mut coming: Vec<u64> = (0..clients).map(|n| n * commit_us / clients).collect();
        let (mut now, mut commits, mut entries) = (0, 0_u64, 0_u64);
        let here = |coming: &[u64], now| coming.iter().filter(|at| **at <= now).count() as u64;
        for round in 0..2_000 {
            coming.sort_unstable();
            if coming[0] > now {
                now = coming[0];
                delay.on_append();
            }
            let mut known = here(&coming, now);
            if let Some(wait) = delay.wait(known as usize * 1100) {
                let (before, until) = (known, now + wait.as_micros() as u64);
                while delay.expected > 0 && now < until {
                    let next =
                        coming.iter().copied().filter(|at| *at > now).min().unwrap_or(u64::MAX);
                    now = next.min(until);
                    if next <= until {
                        known += 1;
                        delay.on_append();
                    }
                }
                delay.waited(before, known);
            }
            let batched = here(&coming, now);
            coming.drain(..batched as usize);
            // Appends during the commit are counted before its sync.
            for _ in 0..here(&coming, now + commit_us) {
                delay.on_append();
            }
            now += commit_us;
            delay.synced(batched, commit_us);
            coming.extend((0..batched).map(|n| now + back_us + n));
            if round >= 1_000 {
                (commits, entries) = (commits + 1, entries + batched);
            }
        }
        entries as f64 / commits as f64
    }

    #[test]
    fn closed_loop_clients_share_each_commit() {
        let shares: Vec<f64> = [(2, 100), (16, 100), (64, 200)]
            .map(|(clients, back)| closed_loop(clients, 400, back) / clients as f64)
            .into();
        assert!(shares.iter().all(|share| *share > 0.9), "{shares:?}");
    }

    #[test]
    fn single_client_rarely_waits() {
        let mut delay = CommitDelay::default();
        let waits = (0..1_000).filter(|_| {
            delay.synced(1, 100);
            let waits = delay.wait(1_000).is_some();
            if waits {
                delay.waited(1, 1);
            }
            waits
        });
        assert!(waits.count() < 15, "a single client");
    }

    #[test]
    fn random_arrivals_rarely_cause_a_delay() {
        // An append arrives during two of five commits, as with 1,700 entries/s and 300 µs per
        // commit.
        let mut delay = CommitDelay::default();
        let mut bits = 1_u64;
        let mut comes = || {
            bits = bits
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            bits >> 33 < (1 << 31) * 2 / 5
        };
        let waits = (0..10_000).filter(|_| {
            delay.synced(1, 300);
            let waits = delay.wait(16_000).is_some();
            if waits {
                delay.waited(1, 1 + u64::from(comes()));
            }
            waits
        });
        let waits = waits.count();
        assert!(waits < 300, "{waits} of 10,000");
    }

    #[test]
    fn large_commits_and_fast_disks_do_not_wait() {
        let mut delay = CommitDelay::default();
        delay.synced(16, 400);
        assert_eq!(delay.wait(BYTES_MAX), None);
        assert!(delay.clone().wait(BYTES_MAX - 1).is_some());
        let mut quick = CommitDelay::default();
        quick.synced(16, WAIT_US_MIN / 2);
        assert_eq!(quick.wait(1_000), None);
    }
}
