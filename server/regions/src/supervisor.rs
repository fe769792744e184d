//! Starts and stops the tasks of a core that is part of a region.

use crate::{
    Regions,
    messages::{Address, PartitionCall, Progress, caller, unavailable},
    worker::Worker,
};
use futures_lite::future::or;
use millpond_metadata::catalog::regions::Mode;
use millpond_partition::{Partition, regional::Role};
use millpond_runtime::{CoreId, GroupId, Rt, SchedulingClass, rt::timeout};
use std::{collections::BTreeMap, rc::Rc, time::Duration};
use tokio::sync::oneshot;

/// Interval at which a core looks for partitions that it has begun to lead.
const POLL: Duration = Duration::from_millis(50);
/// Interval at which a replica of a shard learns how much of it the other regions have, and the
/// time for its leader to respond.
const RECEIPTS_POLL: Duration = Duration::from_secs(5);

/// The workers of a core. Dropping a sender stops its task.
type Workers = BTreeMap<GroupId, (Rc<Worker>, oneshot::Sender<()>)>;

impl Regions {
    /// Starts the supervisor if the cluster is a region and it is not running.
    pub(crate) fn start(&self) {
        if self.core.this_region().is_none() || self.contacts.is_supervised.replace(true) {
            return;
        }
        let regions = self.clone();
        self.core.rt.spawn("supervise regions", SchedulingClass::Serve, async move {
            let agent = async {
                if regions.core.id() == CoreId(0) {
                    Box::pin(regions.run_agent()).await;
                }
                std::future::pending().await
            };
            or(regions.supervise(), or(agent, Box::pin(release_tombstones(&regions)))).await;
            regions.contacts.is_supervised.set(false);
        });
    }

    async fn supervise(&self) {
        let mut workers = Workers::new();
        while self.core.this_region().is_some() && !self.core.lifecycle.is_stopping() {
            self.start_heartbeats();
            workers.retain(|_, (worker, _)| worker.is_current());
            for topic in self.core.replicated_topics() {
                self.start_workers_of(&topic, &mut workers);
                self.core.rt.yield_if_needed().await;
            }
            self.core.rt.sleep(POLL).await;
        }
    }

    fn start_workers_of(&self, topic: &str, workers: &mut Workers) {
        let Some(route) = self.core.route(topic) else { return };
        for partition in route.partitions.iter().filter_map(|place| place.here.as_ref()) {
            if !workers.contains_key(&partition.group)
                && let (Ok(term), Some(role)) = (partition.serves(), partition.regional.role())
            {
                let (regions, partition) = (self.clone(), Rc::clone(partition));
                let worker =
                    Rc::new(Worker { core: Rc::clone(&self.core), regions, partition, role, term });
                let (stop, stopped) = oneshot::channel();
                workers.insert(worker.partition.group, (Rc::clone(&worker), stop));
                self.core.rt.spawn("replicate a partition", SchedulingClass::Serve, async move {
                    or(async { drop(stopped.await) }, Box::pin(worker.run())).await;
                });
            }
        }
    }
}

/// Lets the logs of collections forget the deletes that all other regions have. Never returns.
async fn release_tombstones(regions: &Regions) {
    let core = &regions.core;
    let release = async |shard: &Partition| {
        let role = shard.regional.role()?;
        let Role { topic, stream, number, .. } = Role::clone(&role);
        let call =
            regions.call_here(Address { topic, stream, number }.call(PartitionCall::Progress));
        let progress: Progress =
            timeout(&core.rt, RECEIPTS_POLL, call).await.ok()?.ok()?.decode().ok()?;
        shard.regional.has_role(&role).then(|| shard.regional.set_received(progress.received))
    };
    loop {
        core.rt.sleep(RECEIPTS_POLL).await;
        for topic in core.replicated_topics() {
            let Some(route) = core.route(&topic).filter(|it| it.collection.is_some()) else {
                continue;
            };
            for shard in route.partitions.iter().filter_map(|place| place.here.as_ref()) {
                if release(shard).await.is_some() {
                    shard.log.keep_tombstones(shard.group, shard.regional.unreceived());
                }
            }
        }
    }
}

impl Worker {
    async fn run(&self) {
        if self.role.mode != Mode::Active {
            // An earlier leader may have acted on a later map than this node has applied.
            let caller = caller();
            let documents = self.core.documents(&caller);
            self.persist(async || documents.metadata().catch_up().await.map_err(unavailable)).await;
        }
        if self.is_current() {
            if self.role.is_collection { self.run_shard().await } else { self.run_topic().await }
        }
    }
}
