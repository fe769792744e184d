//! The Kubernetes operator of Millpond. It manages the `MillpondCluster`s of its own namespace.
//!
//! ```text
//!   Kubernetes --+                                          +--> Kubernetes
//!                +--> observe --> State --> plan --> act ---+
//!   the nodes ---+                          (pure)          +--> the nodes
//! ```
//!
//! All decisions are in [`plan`]. `docs/kubernetes.md` is the guide for users, and
//! `docs/decisions/0058-operator.md` has the reasons.

mod act;
mod kubernetes;
mod lease;
mod manifests;
mod nodes;
mod observe;
mod plan;
mod reconcile;
mod report;
mod resource;
mod secrets;
mod spec;
mod state;

use anyhow::{Context, Result, anyhow};
use kubernetes::{Kind, Kubernetes, is_deleted, name_of};
use lease::{Lease, ROUND_TIMEOUT};
use reconcile::{PAUSE_IDLE, reconcile};
use report::log;
use std::time::Duration;
use tokio::{
    signal::unix::{SignalKind, signal},
    task::JoinSet,
    time::{sleep, timeout},
};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let holder = std::env::var("POD_NAME").context("set POD_NAME to a name for this process")?;
    let (kubernetes, mut lease) = (Kubernetes::connect().await?, Lease::new(holder));
    let mut terminate = signal(SignalKind::terminate())?;
    loop {
        let result = timeout(ROUND_TIMEOUT, round(&kubernetes, &mut lease)).await;
        let result = result.unwrap_or_else(|_| Err(anyhow!("timed out")));
        let pause = result.as_ref().map_or(PAUSE_IDLE, |pause| *pause);
        if let Err(error) = &result {
            log(format_args!("the round failed: {error:#}"));
        }
        tokio::select! {
            () = sleep(pause) => {}
            // After a timeout, a request may still be on its way, so the Lease must expire.
            _ = terminate.recv() => return match result {
                Ok(_) => lease.release(&kubernetes).await,
                Err(_) => Ok(()),
            },
        }
    }
}

/// Runs a pass over each cluster, if this operator has the Lease. Returns the pause before the
/// next.
async fn round(kubernetes: &Kubernetes, lease: &mut Lease) -> Result<Duration> {
    if !lease.acquire(kubernetes).await? {
        return Ok(PAUSE_IDLE);
    }
    // A timeout of the round drops this set, which ends its tasks.
    let mut passes = JoinSet::new();
    for object in kubernetes.list(Kind::MillpondCluster, "").await? {
        if is_deleted(&object) {
            continue;
        }
        let kubernetes = kubernetes.clone();
        passes.spawn(async move {
            reconcile(&kubernetes, &object).await.unwrap_or_else(|error| {
                log(format_args!("{}: writing the status failed: {error:#}", name_of(&object)));
                PAUSE_IDLE
            })
        });
    }
    Ok(passes.join_all().await.into_iter().min().unwrap_or(PAUSE_IDLE))
}
