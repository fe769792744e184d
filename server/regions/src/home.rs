//! The [`Home`] of a core: the owner of its regional state, and the node's way into this crate.

use crate::{Regions, confirm::unconfirmed, contacts::Contacts, forward::foreign_home};
use bytes::Bytes;
use millpond_calls::CallClass;
use millpond_metadata::catalog::Topic;
use millpond_node::{Core, Home, NodeConfig, RegionalAppend, shared::Identity};
use millpond_partition::{NodeError, Produced};
use millpond_resources::MemoryPermit;
use millpond_runtime::{LocalBoxFuture, Rt};
use millpond_shard::{Error, Request, Response, ShardId};
use millpond_telemetry::metrics::RegionSnapshot;
use millpond_wire::messages::Failure;
use std::{any::Any, rc::Rc};
use tokio::sync::oneshot;

/// Returns the [`Home`] for one of the `cores` of a node. It starts no task.
#[must_use]
pub fn create_home(config: &NodeConfig, identity: Identity, cores: usize) -> Box<dyn Home> {
    let plan = config.memory_plan(cores, usize::from(identity.log_dirs));
    let contacts = Contacts::new(identity.cluster_id, plan.region_pool_bytes());
    Box::new(CoreHome { contacts: Rc::new(contacts) })
}

/// The part of [`Regions`] that the core owns. A reference to the core would keep both alive.
struct CoreHome {
    contacts: Rc<Contacts>,
}

impl CoreHome {
    fn regions(&self, core: &Rc<Core>) -> Regions {
        Regions { core: Rc::clone(core), contacts: Rc::clone(&self.contacts) }
    }
}

impl Regions {
    /// Returns the regions of a core.
    ///
    /// # Panics
    ///
    /// Panics if the core was not created with the result of [`create_home`].
    #[must_use]
    pub fn of(core: &Rc<Core>) -> Self {
        let home: &dyn Any = &*core.home;
        let Some(home) = home.downcast_ref::<CoreHome>() else {
            unreachable!("a server creates each core with the Home of millpond-regions")
        };
        home.regions(core)
    }
}

impl Home for CoreHome {
    fn metadata_applied(&self, core: &Rc<Core>) {
        let regions = self.regions(core);
        if core.this_region().is_some() {
            regions.update_watched();
            self.contacts.has_new_roles.notify_one();
        }
        regions.start();
    }

    fn await_majority(&self, tenure: u32) -> LocalBoxFuture<'static, Result<(), Failure>> {
        let (reply, confirmed) = oneshot::channel();
        if self.contacts.is_supervised.get() {
            self.contacts.unconfirmed.borrow_mut().push((tenure, reply));
            self.contacts.has_unconfirmed.notify_one();
        }
        Box::pin(async { confirmed.await.unwrap_or_else(|_| Err(unconfirmed())) })
    }

    fn delete(
        &self,
        core: &Rc<Core>,
        topic_id: u64,
    ) -> LocalBoxFuture<'static, Result<bool, Failure>> {
        let regions = self.regions(core);
        Box::pin(async move { regions.delete_copies(topic_id).await })
    }

    fn await_published(
        &self,
        core: &Rc<Core>,
        topic: Topic,
        has_changed: bool,
    ) -> LocalBoxFuture<'static, Result<(), Failure>> {
        let regions = self.regions(core);
        Box::pin(async move { regions.await_published(&topic, has_changed).await })
    }

    fn has_lease(&self, core: &Core) -> bool {
        self.contacts.has_lease(&core.catalog.borrow().regions().map, core.rt.mono())
    }

    fn is_foreign(&self, core: &Core, shard: ShardId) -> bool {
        foreign_home(core, shard).is_some()
    }

    fn write(
        &self,
        core: &Rc<Core>,
        shard: ShardId,
        request: Request,
    ) -> LocalBoxFuture<'static, Result<Response, Error>> {
        let regions = self.regions(core);
        Box::pin(async move { regions.write_at_home(shard, request).await })
    }

    fn append(
        &self,
        core: &Rc<Core>,
        append: RegionalAppend,
    ) -> LocalBoxFuture<'static, Result<Produced, NodeError>> {
        let regions = self.regions(core);
        Box::pin(async move { regions.append_in_region(append).await })
    }

    fn publish(
        &self,
        core: &Rc<Core>,
        partition: ShardId,
        batch: Bytes,
    ) -> LocalBoxFuture<'static, Option<Result<(), String>>> {
        let regions = self.regions(core);
        Box::pin(async move { regions.publish_at_home(partition, batch).await })
    }

    fn respond(
        &self,
        core: &Rc<Core>,
        class: CallClass,
        request: Bytes,
    ) -> LocalBoxFuture<'static, (Bytes, Option<MemoryPermit>)> {
        let regions = self.regions(core);
        Box::pin(async move { regions.respond(class, request).await })
    }

    fn snapshot(&self, core: &Rc<Core>) -> Option<RegionSnapshot> {
        self.regions(core).snapshot()
    }
}
