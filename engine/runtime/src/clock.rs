//! The monotonic clock of the production backends, shared by all cores.
#![expect(clippy::disallowed_methods, reason = "the runtime implements real clocks")]

use std::{sync::OnceLock, time::Instant};

/// Returns the nanoseconds since the first call in this process.
pub(crate) fn now() -> u64 {
    static START: OnceLock<Instant> = OnceLock::new();
    u64::try_from(START.get_or_init(Instant::now).elapsed().as_nanos()).unwrap_or(u64::MAX)
}
