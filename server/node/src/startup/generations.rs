//! Writes the disk generations of running nodes to the catalog in batches.
//!
//! Each node reports one a minute, and each change of the catalog reaches all nodes. One change for
//! each report would make the messages of a node grow with the cluster.

use crate::{Core, meta::Change};
use millpond_metadata::catalog::DiskGeneration;
use millpond_runtime::{CoreId, Rt, SchedulingClass};
use millpond_wire::messages::Failure;
use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

/// How long the leader of the catalog collects reports.
const BATCH_DELAY: Duration = Duration::from_secs(2);

/// The reported generations that are not written yet, by node.
#[derive(Default)]
struct Batch(RefCell<BTreeMap<u64, DiskGeneration>>);

/// Adds a generation to the next batch. Returns false if the caller has to write it: the cluster is
/// small, or this node does not lead the catalog. A batch that fails is dropped.
pub(super) async fn collect(
    core: &Rc<Core>,
    node: u64,
    generation: DiskGeneration,
) -> Result<bool, Failure> {
    let add = async move |core: Rc<Core>| {
        if core.log_dirs.is_mesh() || core.ensure_meta_leader().await.is_err() {
            return false;
        }
        let batch = core.extensions.get::<Batch>();
        let is_first = batch.0.borrow().is_empty();
        batch.0.borrow_mut().insert(node, generation);
        if is_first {
            core.rt.clone().spawn("disk generations", SchedulingClass::Background, async move {
                core.rt.sleep(BATCH_DELAY).await;
                if let Err(failure) = core.change(Change::Generations(batch.0.take())).await {
                    tracing::debug!(failure = failure.message, "failed to write disk generations");
                }
            });
        }
        true
    };
    Ok(core.at(CoreId(0), add).await?)
}
