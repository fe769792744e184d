//! Raises the cluster version, and follows it on each node.
//!
//! Code that writes a format of a later version compares that with the catalog's
//! [`version`](millpond_metadata::catalog::Catalog::version). Code that reads accepts all formats
//! that the release knows, because another node may have applied the new version earlier.

use crate::{core::Core, meta::Change, startup::identity};
use millpond_metadata::catalog::ClusterVersion;
use millpond_runtime::Rt;
use millpond_wire::messages::{Failure, FinalizeUpgradeReply};
use std::rc::Rc;

/// Finalizes an upgrade, at the leader of the catalog.
pub async fn finalize(core: &Rc<Core>) -> Result<FinalizeUpgradeReply, Failure> {
    let changed = core.change(Change::FinalizeUpgrade).await?.changed;
    Ok(FinalizeUpgradeReply { version: core.catalog.borrow().version().0, changed })
}

/// Saves the catalog's version in the data directory if it has risen from `before`. Halts the node
/// if its release does not know that version. Core 0 only.
pub(crate) async fn follow(core: &Core, before: ClusterVersion) {
    let version = core.catalog.borrow().version();
    if version <= before {
        return;
    }
    if let Err(failed) = identity::check_version(&core.config, version) {
        core.rt.halt(&failed.to_string());
    }
    tracing::info!(version = version.0, "the cluster version has risen");
    identity::save_version(&core.rt, &core.config, version).await;
}
