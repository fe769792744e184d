//! Time for retention, compaction and producer expiry, in Unix milliseconds.
//!
//! Data is deleted by age only on a *trusted* clock. The server supplies cluster time, which is
//! unknown for a while after startup. During that period:
//!
//! - [`Clock::now`] returns [`Now::Untrusted`], which may schedule checks but expires nothing.
//! - Entries are stamped with [`UNKNOWN_MS`], so deadlines computed from them saturate to
//!   [`crate::deadlines::NEVER`].
//!
//! When the period ends, [`crate::groups::Groups::on_clock_trusted`] replaces those stamps and
//! reschedules retention and compaction.

use millpond_runtime::{Rt, Runtime};
use std::cell::{Cell, RefCell};

/// Stored form of an unknown arrival time. It is later than any real time, so it never expires and
/// `min(now_ms)` resolves it. Checkpoints contain it as a producer's last activity.
pub(crate) const UNKNOWN_MS: i64 = i64::MAX;

/// A reading of the [`Clock`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Now {
    /// Data may expire by this time.
    Trusted(i64),
    /// The local wall clock, while cluster time is unknown.
    Untrusted(i64),
}

impl Now {
    /// Returns the time, trusted or not.
    pub(crate) fn estimate_ms(self) -> i64 {
        let (Self::Trusted(ms) | Self::Untrusted(ms)) = self;
        ms
    }

    /// Whether data may expire by this time.
    pub(crate) fn is_trusted(self) -> bool {
        matches!(self, Self::Trusted(_))
    }
}

/// Returns cluster time, or `None` while it is unknown.
type Source = Box<dyn Fn() -> Option<i64>>;

/// The clock of a log directory. Trusts the local wall clock until a source is set.
#[derive(Default)]
pub(crate) struct Clock {
    source: RefCell<Option<Source>>,
    /// Whether all [`UNKNOWN_MS`] stamps are resolved. Starts false, since recovery creates some.
    resolved: Cell<bool>,
}

impl Clock {
    /// Replaces the local wall clock with `source`.
    pub(crate) fn set_source(&self, source: Source) {
        self.source.replace(Some(source));
    }

    /// Returns the current time.
    pub(crate) fn now(&self, rt: &Runtime) -> Now {
        let local_ms = rt.wall_ms();
        self.trusted_ms(local_ms).map_or(Now::Untrusted(local_ms), Now::Trusted)
    }

    /// Returns the stamp for data that arrives now: the trusted time, or [`UNKNOWN_MS`].
    pub(crate) fn arrival_ms(&self, local_ms: i64) -> i64 {
        self.trusted_ms(local_ms).unwrap_or(UNKNOWN_MS)
    }

    /// Returns true once after startup and after each untrusted period, however short. The caller
    /// must have a trusted time and resolve the unknown stamps with it.
    pub(crate) fn take_unresolved(&self) -> bool {
        !self.resolved.replace(true)
    }

    fn trusted_ms(&self, local_ms: i64) -> Option<i64> {
        let ms = self.source.borrow().as_ref().map_or(Some(local_ms), |source| source());
        if ms.is_none() {
            self.resolved.set(false);
        }
        ms
    }
}

/// Converts a configured duration to signed milliseconds, saturating.
pub(crate) fn millis(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}
