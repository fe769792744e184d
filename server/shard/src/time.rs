//! Commit times, and the hybrid logical clock that a core takes them from.
//!
//! ```text
//!   63                  32 31            22 21        0
//!   | seconds since 1970  | milliseconds   | counter   |
//! ```
//!
//! The bits are those of a BSON timestamp. Within a shard, the times of records increase strictly
//! with the offset, whatever the clocks do. The changes of a transaction share one commit time.

use millpond_bson::Timestamp;
use std::{cell::Cell, fmt};

/// How far ahead of the physical clock a time from a client or a peer is still adopted.
pub const AHEAD_MS_MAX: i64 = 250;
/// How far ahead of the physical clock a write is acknowledged without a wait. The rest of
/// [`AHEAD_MS_MAX`] is left for the difference between clocks.
pub const UNAWAITED_MS_MAX: i64 = AHEAD_MS_MAX / 2;
/// How far ahead of the physical clock a time is still waited for. A new leader of a shard is ahead
/// by up to the length of a ceiling.
pub const FUTURE_MS_MAX: i64 = 3_000;

/// Fails once the time in [`crate::Write::not_after_ms`] has come.
pub fn check_not_late(
    not_after_ms: Option<i64>,
    now_ms: impl FnOnce() -> i64,
) -> millpond_query::Result<()> {
    if not_after_ms.is_some_and(|limit| now_ms() >= limit) {
        return Err(millpond_query::Error::new(
            millpond_query::Code(262),
            "the time in 'notAfterMS' has passed",
        ));
    }
    Ok(())
}
const COUNTER_BITS: u32 = 22;
/// The latest physical time. It leaves the last day of the range to the counter.
const PHYSICAL_MS_MAX: i64 = (u32::MAX as i64 - 86_400) * 1000;

/// The time at which a change commits. The default is earlier than every change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommitTime(pub u64);

impl CommitTime {
    /// The end of time.
    pub const END: Self = Self(u64::MAX);

    /// Returns the first time of a millisecond since 1970, clamped to the representable range.
    #[must_use]
    pub fn from_ms(ms: i64) -> Self {
        let ms = ms.clamp(0, PHYSICAL_MS_MAX) as u64;
        Self(((ms / 1000) << 32) | ((ms % 1000) << COUNTER_BITS))
    }

    /// Milliseconds since 1970. A later time never has fewer.
    #[must_use]
    pub fn ms(self) -> i64 {
        (self.0 >> 32) as i64 * 1000 + i64::from((self.0 as u32 >> COUNTER_BITS).min(999))
    }

    /// Returns the earliest time after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the latest time before this one.
    #[must_use]
    pub fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl From<Timestamp> for CommitTime {
    fn from(timestamp: Timestamp) -> Self {
        Self(timestamp.to_bits())
    }
}

impl From<CommitTime> for Timestamp {
    fn from(time: CommitTime) -> Self {
        Self::from_bits(time.0)
    }
}

impl fmt::Display for CommitTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Timestamp({}, {})", self.0 >> 32, self.0 as u32)
    }
}

/// The physical time, raised to the latest time seen. It is never more than [`AHEAD_MS_MAX`] ahead,
/// so it follows a physical clock that is set back further than that.
#[derive(Debug, Default)]
pub struct HybridClock {
    latest: Cell<CommitTime>,
    /// The earliest time that it has shown since [`HybridClock::watch`].
    earliest: Cell<CommitTime>,
}

impl HybridClock {
    /// Returns the current time.
    #[must_use]
    pub fn now(&self, physical_ms: i64) -> CommitTime {
        let (latest, physical) = (self.latest.get(), CommitTime::from_ms(physical_ms));
        let now = if is_plausible(latest, physical) { latest.max(physical) } else { physical };
        self.earliest.set(self.earliest.get().min(now));
        now
    }

    /// Begins to watch for the clock being set back.
    pub fn watch(&self) {
        self.earliest.set(CommitTime::END);
    }

    /// Whether the clock has shown only times after `time` since [`HybridClock::watch`].
    #[must_use]
    pub fn has_stayed_after(&self, time: CommitTime) -> bool {
        self.earliest.get() > time
    }

    /// Advances the clock to `time`. Returns false, without effect, if that is too far ahead.
    pub fn observe(&self, time: CommitTime, physical_ms: i64) -> bool {
        let adopted = is_plausible(time, CommitTime::from_ms(physical_ms));
        if adopted {
            self.latest.set(self.now(physical_ms).max(time));
        }
        adopted
    }
}

fn is_plausible(time: CommitTime, physical: CommitTime) -> bool {
    time.ms() <= physical.ms() + AHEAD_MS_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 1_800_000_000_999;

    #[test]
    fn counter_overflow_never_lowers_the_milliseconds() {
        let last = CommitTime(CommitTime::from_ms(NOW_MS).0 + (1 << COUNTER_BITS) - 1);
        assert_eq!(Timestamp::from(last).seconds, 1_800_000_000);
        assert_eq!([last.ms(), last.next().ms()], [NOW_MS; 2]);
        assert!(last.next() < CommitTime::from_ms(NOW_MS + 1));
    }

    #[test]
    fn repeated_hostile_times_do_not_push_the_clock_ahead() {
        let clock = HybridClock::default();
        assert!(!clock.observe(CommitTime(u64::MAX), NOW_MS));
        for _ in 0..10 {
            clock.observe(CommitTime::from_ms(clock.now(NOW_MS).ms() + 200), NOW_MS);
        }
        assert_eq!(clock.now(NOW_MS).ms(), NOW_MS + 200);
    }

    #[test]
    fn clock_follows_a_corrected_physical_clock() {
        let (clock, wrong_ms) = (HybridClock::default(), NOW_MS + 3_600_000);
        assert!(clock.observe(CommitTime::from_ms(wrong_ms), wrong_ms));
        assert_eq!(clock.now(NOW_MS).ms(), NOW_MS);
    }
}
