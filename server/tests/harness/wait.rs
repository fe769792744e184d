//! Polls until a state is reached.

use std::time::{Duration, Instant};

/// Time after which a test counts as hung. No test may come near it, even on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_millis(20);

/// Result of one check: the value that was awaited, or a description of the current state.
pub(crate) type Check<T = ()> = Result<T, String>;

/// Turns a condition into a [`Check`] that reports `state` while the condition is false.
pub(crate) fn holds(condition: bool, state: impl std::fmt::Debug) -> Check {
    if condition { Ok(()) } else { Err(format!("{state:?}")) }
}

/// Calls `check` until it succeeds. After [`TIMEOUT`], panics with `what` and the last state.
#[track_caller]
pub(crate) fn until<T>(what: &str, mut check: impl FnMut() -> Check<T>) -> T {
    let began = Instant::now();
    loop {
        match check() {
            Ok(found) => return found,
            Err(state) => assert_in_time(began, what, &state),
        }
        std::thread::sleep(INTERVAL);
    }
}

/// The same as [`until`], for a check that awaits.
pub(crate) async fn until_async<T, F: Future<Output = Check<T>>>(
    what: &str,
    mut check: impl FnMut() -> F,
) -> T {
    let began = Instant::now();
    loop {
        match check().await {
            Ok(found) => return found,
            Err(state) => assert_in_time(began, what, &state),
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

#[track_caller]
fn assert_in_time(began: Instant, what: &str, state: &str) {
    assert!(began.elapsed() < TIMEOUT, "timed out waiting until {what}: {state}");
}
