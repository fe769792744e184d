//! Loads a coordinator when this core starts to lead its partition, and unloads it afterwards.

use crate::{
    core::{Core, coordinators::CoordinatorRef},
    internal_topic,
    shared::StartFailed,
};
use millpond_coordinator::{Coordinator, EPOCHS_AFTER_MAX};
use millpond_metadata::catalog::OFFSETS;
use millpond_partition::{Partition, failure::not_owner};
use millpond_runtime::{Rt, Term};
use millpond_wire::messages::{Code, Failure};
use std::rc::Rc;

impl Core {
    /// Returns the coordinator of a partition of `__consumer_offsets` that this node leads, loading
    /// it if needed.
    pub(crate) async fn coordinator_handle(
        self: &Rc<Self>,
        partition: u32,
    ) -> Result<CoordinatorRef, Failure> {
        let here = self.offsets(partition)?;
        let current =
            |term| self.coordinators.get(partition).filter(|handle| handle.term() == term);
        if let Some(handle) = current(here.serves()?) {
            return Ok(handle);
        }
        let _guard = self.coordinators.lock_loading().await;
        let term = here.serves()?;
        if let Some(handle) = current(term) {
            return Ok(handle);
        }
        let damaged = |e: StartFailed| Failure::new(Code::Corrupt, e.to_string(), e.advice);
        let coordinator = load(self, &here).await.map_err(damaged)?;
        if here.serves()? != term {
            return Err(not_owner(None));
        }
        Ok(self.coordinators.insert(partition, coordinator, term))
    }

    /// Loads the coordinators of newly led partitions, which may have transactions to complete.
    pub(super) async fn load_coordinators(self: &Rc<Self>) {
        let places = self.route(OFFSETS).map_or(0, |route| route.partitions.len() as u32);
        for partition in 0..places {
            let serves = self.offsets(partition).is_ok_and(|here| here.serves().is_ok());
            let is_loaded = self.coordinators.get(partition).is_some();
            if serves
                && !is_loaded
                && let Err(failure) = self.coordinator_handle(partition).await
            {
                tracing::debug!(
                    partition,
                    failure = failure.message,
                    "failed to load group coordinator"
                );
            }
        }
    }

    /// Unloads coordinators whose leadership term has ended.
    pub(super) fn unload_coordinators(&self) {
        self.coordinators.retain(|partition, handle| {
            self.offsets(partition).is_ok_and(|here| handle.is_current(&here))
        });
    }
}

/// Loads the coordinators of this core's unreplicated `__consumer_offsets` partitions and starts
/// group maintenance. Replicated ones are loaded when this node becomes leader.
pub(crate) async fn start_coordinators(core: &Rc<Core>) -> Result<(), StartFailed> {
    let route = core.route(OFFSETS);
    for (number, place) in route.iter().flat_map(|route| route.partitions.iter().enumerate()) {
        let Some(partition) = place.here.as_ref().filter(|partition| !partition.is_replica())
        else {
            continue;
        };
        let coordinator = load(core, partition).await?;
        core.coordinators.insert(number as u32, coordinator, Term(0));
    }
    core.watch_groups();
    Ok(())
}

/// Loads the coordinator of a partition of `__consumer_offsets`. Kafka groups recover their
/// persisted members; native groups have none.
async fn load(core: &Core, partition: &Partition) -> Result<Coordinator, StartFailed> {
    let here = core
        .route(OFFSETS)
        .map_or(1, |route| route.partitions.iter().filter(|place| place.here.is_some()).count());
    let mut coordinator = Coordinator::with_epochs_after(core.rt.rand() & EPOCHS_AFTER_MAX);
    internal_topic::replay(&core.rt, &partition.log, partition.group, |key, value| {
        coordinator.apply(key, value)
    })
    .await?;
    coordinator.bound_bytes(core.memory.plan().groups / here.max(1));
    coordinator.set_retention(core.config.retention);
    Ok(coordinator)
}
