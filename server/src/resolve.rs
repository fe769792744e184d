//! Resolves host names on the control thread: those of peers while this node is catching up on
//! metadata ([`millpond_node::addresses`]), and those of other regions ([`millpond_node::hosts`]).
#![expect(clippy::disallowed_methods, reason = "the control thread runs tokio")]

use millpond_node::Shared;
use std::{net::IpAddr, sync::Arc, time::Duration};
use tokio::{net::lookup_host, task::JoinSet, time};

/// Interval between rounds of lookups.
const INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of one DNS lookup. The lookup is retried in the next round.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Looks names up until the task is dropped.
pub(crate) async fn run(shared: Arc<Shared>) {
    tokio::join!(resolve_peers(&shared), resolve_regions(&shared));
}

async fn resolve_peers(shared: &Shared) {
    loop {
        time::sleep(INTERVAL).await;
        if !shared.is_catching_up() {
            continue;
        }
        for name in shared.addresses.to_resolve() {
            look_up(&name).await.first().inspect(|ip| shared.addresses.resolved(&name, **ip));
        }
    }
}

async fn resolve_regions(shared: &Arc<Shared>) {
    loop {
        // A new name ends the wait early.
        let _ = time::timeout(INTERVAL, shared.region_hosts.has_new.notified()).await;
        let resolve = |name: String| {
            let shared = Arc::clone(shared);
            async move { shared.region_hosts.resolved(&name, look_up(&name).await) }
        };
        JoinSet::from_iter(shared.region_hosts.to_resolve().into_iter().map(resolve))
            .join_all()
            .await;
    }
}

/// Returns the addresses of a host; none after a failure.
async fn look_up(name: &str) -> Vec<IpAddr> {
    let found = time::timeout(LOOKUP_TIMEOUT, lookup_host((name, 0))).await;
    match found.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(all) => all.map(|at| at.ip()).collect(),
        Err(error) => {
            tracing::debug!(name, %error, "DNS lookup failed");
            Vec::new()
        }
    }
}
