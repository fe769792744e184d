//! Safety check at the first start of a node that bootstraps a cluster.
//!
//! An empty data directory may also mean a lost disk. Restarted with its old command line, a
//! cluster's founder would bootstrap a second cluster at the same address and acknowledge records
//! that the real cluster never gets.
//!
//! The peers of the old cluster reconnect every 100 ms when refused, and every two seconds when
//! they get no response. So a founder opens its ports, returns retriable errors to clients for
//! [`WATCH`], and fails to start if a node of another cluster expects a member at its address in
//! that time. Until the check passes, every start repeats it. A node that returns with a different
//! address is not detected.
//!
//! The check cannot detect peers that are down. Beyond loopback a cluster is therefore created only
//! on request (`millpond init`). On loopback, where `serve` needs no settings, a single node keeps
//! watching and stops as soon as such peers return.

use super::disk_generation;
use crate::{
    Core,
    shared::{ForeignContact, StartFailed},
};
use millpond_runtime::{Rt, rt::to_next};
use std::{rc::Rc, time::Duration};

/// How long a founder waits for nodes of another cluster on loopback, where a closed port refuses
/// at once.
const WATCH_LOOPBACK: Duration = Duration::from_millis(350);
/// The wait on other interfaces; longer than a peer's connect timeout.
const WATCH: Duration = Duration::from_millis(2_500);
/// Interval of the check on a single node that is serving.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

impl Core {
    /// Whether this start must check for an existing cluster. `initialized` is true if the node has
    /// served before.
    pub fn needs_bootstrap_check(&self, initialized: bool) -> bool {
        // The system chooses port 0: no other node can expect a member there.
        !initialized
            && self.is_founder()
            && !self.config.new_cluster
            && self.config.listen.port() != 0
    }

    /// Makes all cores return retriable errors to clients, or resume serving them. Core 0 only.
    pub async fn pause_clients(self: &Rc<Self>, paused: bool) {
        for core in self.core_ids() {
            // A core that has stopped serves no clients.
            let _ = self.at(core, move |core| async move { core.set_catching_up(paused) }).await;
        }
    }

    /// Waits for contact from an existing cluster and fails if there is any. Runs on core 0 once
    /// all ports are open.
    pub async fn check_bootstrap(self: &Rc<Self>) -> Result<(), StartFailed> {
        self.rt
            .sleep(if self.config.listen.ip().is_loopback() { WATCH_LOOPBACK } else { WATCH })
            .await;
        self.check_foreign_contact()?;
        disk_generation::mark_initialized(&self.rt, &self.config.data).await?;
        self.pause_clients(false).await;
        Ok(())
    }

    /// Fails when another cluster expects a member at the loopback address of this single node.
    /// Returns once that cannot happen. Core 0 only.
    pub async fn watch_for_previous_cluster(&self) -> Result<(), StartFailed> {
        let config = &self.config;
        if config.new_cluster || !config.listen.ip().is_loopback() || config.listen.port() == 0 {
            return Ok(());
        }
        while !self.is_member() {
            self.check_foreign_contact()?;
            self.rt.sleep(to_next(&self.rt, WATCH_INTERVAL)).await;
        }
        Ok(())
    }

    fn check_foreign_contact(&self) -> Result<(), StartFailed> {
        let Some(ForeignContact { cluster, from, to, peer }) = self.shared.foreign_contact() else {
            return Ok(());
        };
        let why = format!(
            "node {from} of cluster {cluster:016x} ({peer}) expects node {to} at this address, but \
             {} does not belong to that cluster",
            self.config.data.display()
        );
        let advice = format!(
            "restore the data directory; or rejoin that cluster with an empty one: --join \
             {peer}:PORT --replace {to}, with the port of node {from}; or start a new cluster here \
             anyway with --new-cluster"
        );
        Err(StartFailed::new("cannot start a new cluster", why, advice))
    }
}
