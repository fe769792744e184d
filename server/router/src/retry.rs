//! Pauses between the attempts of an operation whose leader is changing.

use crate::{
    error::{DocumentError, Result},
    router::Router,
};
use millpond_runtime::{Nanos, Rt};
use std::time::Duration;

/// How long attempts continue after the first failure. It covers several elections, because a
/// driver retries only once, and at once.
const RETRY_NS: Nanos = 20_000_000_000;
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// The failed attempts of one operation.
#[derive(Default)]
pub(crate) struct Retries {
    first_failure: Option<Nanos>,
    pause: Duration,
    maybe_applied: bool,
}

impl Retries {
    /// Whether a failed attempt may have taken effect.
    pub(crate) fn maybe_applied(&self) -> bool {
        self.maybe_applied
    }

    /// Waits for the next attempt; the second follows at once. Returns `error` if there is none.
    pub(crate) async fn pause(&mut self, router: &Router, error: DocumentError) -> Result<()> {
        let DocumentError::Unavailable { maybe_applied, .. } = &error else { return Err(error) };
        self.maybe_applied |= maybe_applied;
        let now = router.rt.mono();
        if now - *self.first_failure.get_or_insert(now) >= RETRY_NS
            || router.cluster().is_stopping()
        {
            return Err(error.or_applied(self.maybe_applied));
        }
        if !self.pause.is_zero() {
            router.rt.sleep(self.pause).await;
        }
        self.pause = (self.pause * 3 / 2 + Duration::from_millis(1)).min(PAUSE_MAX);
        Ok(())
    }
}
