//! Resolves the host names of peers on the control thread while this node is catching up on
//! metadata. See [`millpond_node::addresses`].
#![expect(clippy::disallowed_methods, reason = "the control thread runs tokio")]

use millpond_node::Shared;
use std::{sync::Arc, time::Duration};
use tokio::{net::lookup_host, time};

/// Interval between rounds of lookups.
const INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of one DNS lookup. The lookup is retried in the next round.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Looks names up until the task is dropped.
pub(crate) async fn run(shared: Arc<Shared>) {
    loop {
        time::sleep(INTERVAL).await;
        if !shared.is_catching_up() {
            continue;
        }
        for name in shared.addresses.to_resolve() {
            match time::timeout(LOOKUP_TIMEOUT, lookup_host((name.as_str(), 0))).await {
                Ok(Ok(mut found)) => found
                    .next()
                    .into_iter()
                    .for_each(|at| shared.addresses.resolved(&name, at.ip())),
                Ok(Err(error)) => tracing::debug!(name, %error, "DNS lookup of a peer failed"),
                Err(_) => tracing::debug!(name, "DNS lookup of a peer timed out"),
            }
        }
    }
}
