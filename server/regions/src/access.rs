//! The agent's part in giving all regions the same users, roles and ACLs.
//!
//! It compares a digest with each other region, and pulls what differs. So a change arrives from
//! any region that has it.

use crate::{
    Regions,
    logs::CALL_TIMEOUT,
    messages::{Call, Reply, Result, caller, unavailable, within},
};
use bytes::Bytes;
use millpond_metadata::catalog::{
    AccessChange,
    regions::{self, RegionId},
};
use millpond_node::meta::Change;
use millpond_runtime::{Nanos, Rt};

/// Interval at which old deletions are forgotten.
const FORGET_NS: Nanos = 10_000_000_000;

/// What an agent has done so far.
#[derive(Default)]
pub(crate) struct AccessProgress {
    /// The id of the map for which all older users and ACLs have stamps.
    adopted_for: u64,
    forgotten_at: Nanos,
}

impl Regions {
    /// Pulls the changes of the regions that are reachable.
    pub(crate) async fn share_access(&self, progress: &mut AccessProgress) -> Result<()> {
        let (map_id, now) = (self.core.catalog.borrow().regions().map.id, self.core.rt.mono());
        // A map without journals is that of a cluster whose upgrade is not finalized.
        self.journal_of(self.core.this_region().unwrap_or(RegionId::MAX))?;
        while progress.adopted_for != map_id && self.change_access(AccessChange::Adopt).await? {}
        progress.adopted_for = map_id;
        let (mut is_equal, mut result) = (true, Ok(()));
        for region in self.other_regions() {
            let is_reachable = self.contacts.get(region).is_reachable(self.core.rt.mono());
            let pulled = match is_reachable {
                true => within(&self.core.rt, CALL_TIMEOUT, self.pull_access(region)).await,
                false => Ok(false),
            };
            is_equal &= matches!(pulled, Ok(true));
            result = result.and(pulled.map(drop));
        }
        if is_equal && now >= progress.forgotten_at + FORGET_NS {
            progress.forgotten_at = now;
            self.change_access(AccessChange::Forget(self.core.record_ms())).await?;
        }
        result
    }

    /// Returns whether the region had the same users and ACLs already.
    async fn pull_access(&self, from: RegionId) -> Result<bool> {
        if self.call_region(from, Call::AccessDigest).await?.decode::<u64>()?
            == self.access_digest()
        {
            return Ok(true);
        }
        let call = Call::Access(self.core.catalog.borrow().access_digests());
        let encoded: Bytes = self.call_region(from, call).await?.decode()?;
        let subjects = regions::decode(&encoded).map_err(unavailable)?;
        self.change_access(AccessChange::Merge(subjects)).await.map(|_| false)
    }

    /// Returns whether anything has changed.
    async fn change_access(&self, change: AccessChange) -> Result<bool> {
        let is_needed =
            self.core.catalog.borrow().plan_access(&change).map_or(true, |it| it.changes());
        Ok(is_needed && self.core.change(Change::Access(change)).await?.changed)
    }

    pub(crate) fn access_digest(&self) -> u64 {
        self.core.catalog.borrow().access_digests().into_iter().fold(0, |all, it| all ^ it)
    }

    /// Executes a [`Call::Access`].
    pub(crate) async fn serve_access(&self, digests: &[u64]) -> Result<Reply> {
        // A node that is behind could bring back what the others have deleted and forgotten.
        self.core.documents(&caller()).metadata().catch_up().await.map_err(unavailable)?;
        let subjects =
            self.core.catalog.borrow().differing_subjects(digests, self.core.rt.rand() as u8);
        Ok(Reply::of(&regions::encode(&subjects)))
    }
}
