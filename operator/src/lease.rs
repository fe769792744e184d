//! Leader election, so that only one operator of a namespace acts.
//!
//! The holder renews the Lease before each round, and abandons a round after [`ROUND_TIMEOUT`].
//! Another operator takes over once it has seen no renewal for [`LEASE_DURATION`] on its own clock,
//! so the clocks of the machines need not agree.

use crate::kubernetes::{Kind, Kubernetes, OPERATOR, text};
use anyhow::Result;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

/// Longest round, from before the renewal.
pub(crate) const ROUND_TIMEOUT: Duration = Duration::from_secs(40);
/// Leaves time for the last request of an abandoned round to arrive.
const LEASE_DURATION: Duration = Duration::from_secs(60);

pub(crate) struct Lease {
    /// The name of this pod. A restarted container continues at once.
    holder: String,
    /// The resource version that another holder has written, and when it was first read.
    seen: Option<(Value, Instant)>,
}

impl Lease {
    pub(crate) fn new(holder: String) -> Self {
        Self { holder, seen: None }
    }

    /// Acquires or renews the Lease. Returns `false` if another operator has it.
    pub(crate) async fn acquire(&mut self, kubernetes: &Kubernetes) -> Result<bool> {
        let found = kubernetes.get(Kind::Lease, OPERATOR).await?;
        let mut lease = found.unwrap_or_else(|| json!({ "metadata": { "name": OPERATOR } }));
        if !self.may_take(&lease, Instant::now()) {
            return Ok(false);
        }
        lease["spec"] = json!({
            "holderIdentity": self.holder,
            "leaseDurationSeconds": LEASE_DURATION.as_secs(),
            "renewTime": format!("{:.6}", Timestamp::now()),
        });
        kubernetes.put(Kind::Lease, &lease).await?;
        Ok(true)
    }

    /// Lets another operator take over at once.
    pub(crate) async fn release(&self, kubernetes: &Kubernetes) -> Result<()> {
        let found = kubernetes.get(Kind::Lease, OPERATOR).await?;
        let Some(mut lease) = found.filter(|it| it["spec"]["holderIdentity"] == self.holder) else {
            return Ok(());
        };
        lease["spec"]["holderIdentity"] = Value::Null;
        kubernetes.put(Kind::Lease, &lease).await
    }

    fn may_take(&mut self, lease: &Value, now: Instant) -> bool {
        let holder = text(&lease["spec"]["holderIdentity"]);
        if holder.is_empty() || holder == self.holder {
            return true;
        }
        let version = &lease["metadata"]["resourceVersion"];
        self.seen.take_if(|(seen, _)| seen != version);
        let (_, since) = self.seen.get_or_insert_with(|| (version.clone(), now));
        now - *since >= LEASE_DURATION
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_of_another_is_taken_only_after_a_whole_duration_without_renewal() {
        let held = |version: &str| json!({ "metadata": {"resourceVersion": version}, "spec": {"holderIdentity": "a"} });
        let (mut lease, start) = (Lease::new("b".into()), Instant::now());
        assert!(!lease.may_take(&held("1"), start));
        assert!(!lease.may_take(&held("2"), start + LEASE_DURATION));
        assert!(!lease.may_take(&held("2"), start + LEASE_DURATION + ROUND_TIMEOUT));
        assert!(lease.may_take(&held("2"), start + 2 * LEASE_DURATION));
    }
}
