//! Client tests against a mock server with fault injection.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the client lives on tokio, and so does the server that it is tested with"
)]

mod admin;
mod consume;
mod produce;
mod replay;
mod server;

use millpond_client::{Client, ClientBuilder};
use server::Mock;
use std::time::Duration;

/// Upper bound for any wait. Only a test that hangs reaches it.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);
/// A backoff or timeout that no test outlasts: a client that waits for it hangs.
const NEVER: Duration = Duration::from_secs(3_600);

/// Returns the settings of a client with short backoffs.
fn builder(mock: &Mock) -> ClientBuilder {
    Client::builder()
        .bootstrap(&mock.address())
        .client_id("test")
        .backoff(Duration::from_millis(2), Duration::from_millis(20))
}

async fn client(mock: &Mock) -> Client {
    builder(mock).connect().await.expect("connected")
}

/// Returns a client that soon retries a request that the server ignores.
async fn client_with_short_request_timeout(mock: &Mock) -> Client {
    builder(mock).request_timeout(Duration::from_millis(400)).connect().await.expect("connected")
}

/// Awaits `work`, and fails the test if it hangs.
async fn completes<T>(what: &str, work: impl Future<Output = T>) -> T {
    tokio::select! {
        // The timer comes first: polling `work` once more would hide a lost wake-up.
        biased;
        () = tokio::time::sleep(HANG_TIMEOUT) => panic!("timed out waiting until {what}"),
        output = work => output,
    }
}

async fn eventually(what: &str, mut done: impl FnMut() -> bool) {
    completes(what, async {
        while !done() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

/// Runs a scenario in which a timeout of the client must expire after some step.
///
/// The scenario returns `None` if the timeout expired before that step, as it can on a busy
/// machine. It is then repeated with a longer timeout.
async fn with_growing_timeout<T>(what: &str, scenario: impl AsyncFn(Duration) -> Option<T>) -> T {
    let mut timeout = Duration::from_millis(200);
    loop {
        if let Some(output) = scenario(timeout).await {
            return output;
        }
        timeout *= 4;
        assert!(timeout < HANG_TIMEOUT, "no timeout was long enough until {what}");
    }
}
