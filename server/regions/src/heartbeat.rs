//! Sends a core's heartbeats to the other regions. Those of the agent also exchange the map.

use crate::{
    Regions,
    messages::{Beat, Call, Result, refused, unavailable},
};
use millpond_metadata::catalog::regions::{self, RegionId, Step, Vote};
use millpond_runtime::{Rt, SchedulingClass, rt::timeout};
use std::time::Duration;

/// The pause between two heartbeats.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long a response may take before another node of the region is tried.
const TIMEOUT: Duration = Duration::from_secs(1);

impl Regions {
    /// Starts a task for each other region that has none.
    pub(crate) fn start_heartbeats(&self) {
        // The cores of this region spread over the nodes of the other.
        let address = self.core.identity.node_id as usize + usize::from(self.core.id().0);
        for peer in self.other_regions() {
            if self.contacts.add(peer, address, self.core.rt.mono()) {
                let regions = self.clone();
                self.core.rt.spawn("send heartbeats", SchedulingClass::Serve, async move {
                    while regions.other_regions().contains(&peer)
                        && !regions.core.lifecycle.is_stopping()
                    {
                        if let Err(failure) = Box::pin(regions.send_heartbeat(peer)).await {
                            tracing::debug!(region = peer, failure.message, "heartbeat failed");
                        }
                        regions.core.rt.sleep(INTERVAL).await;
                    }
                    regions.contacts.remove(peer);
                });
            }
        }
    }

    /// The other members; none if this cluster is not a region.
    pub(crate) fn other_regions(&self) -> Vec<RegionId> {
        let (catalog, me) = (self.core.catalog.borrow(), self.core.this_region());
        let all = catalog.regions().map.regions.keys().copied();
        all.filter(|id| me.is_some_and(|me| me != *id)).collect()
    }

    /// Those of them that are not lost.
    pub(crate) fn live_regions(&self) -> Vec<RegionId> {
        let is_live = |id: &RegionId| self.core.catalog.borrow().regions().map.is_live(*id);
        self.other_regions().into_iter().filter(is_live).collect()
    }

    async fn send_heartbeat(&self, peer: RegionId) -> Result<()> {
        let version = || self.core.catalog.borrow().regions().map.version;
        let (sent, address) = (self.core.rt.mono(), self.contacts.get(peer).address);
        let call = Call::Heartbeat { version: version(), wants_map: self.is_agent() };
        let reply = timeout(&self.core.rt, TIMEOUT, self.call_region(peer, call)).await;
        let beat = reply.map_err(unavailable).and_then(|reply| reply?.decode::<Beat>());
        let beat = beat.inspect_err(|_| {
            self.contacts.update(peer, |it| it.address = it.address.max(address + 1));
        })?;
        let grants = (1..=version()).contains(&beat.version);
        self.contacts.note_response(peer, (sent, self.core.rt.mono()), grants, beat.suspects);
        if let Some(map) = beat.map {
            let base = regions::decode(&map).map_err(refused)?;
            self.announce(self.core.this_region(), Vote { base, step: Step::Learn });
        } else if beat.version < version() && self.is_agent() {
            let base = self.core.catalog.borrow().regions().map.clone();
            self.announce([peer], Vote { base, step: Step::Learn });
        }
        Ok(())
    }
}
