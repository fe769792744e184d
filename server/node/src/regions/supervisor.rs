//! Starts and stops the tasks of a core that is part of a region.

use super::{messages::caller, messages::unavailable, worker::Worker};
use crate::core::Core;
use futures_lite::future::or;
use millpond_metadata::catalog::regions::Mode;
use millpond_runtime::{CoreId, GroupId, Rt, SchedulingClass};
use std::{collections::BTreeMap, rc::Rc, time::Duration};
use tokio::sync::oneshot;

/// Interval at which a core looks for partitions that it has begun to lead.
const POLL: Duration = Duration::from_millis(50);
/// The silence after which deletes are kept for a region. Their grace period is ten times as long.
const AWAY_AFTER: Duration = Duration::from_secs(60);

/// The workers of a core. Dropping a sender stops its task.
type Workers<R> = BTreeMap<GroupId, (Rc<Worker<R>>, oneshot::Sender<()>)>;

impl<R: Rt> Core<R> {
    /// Starts the supervisor if the cluster is a region and it is not running.
    pub(crate) fn start_regions(self: &Rc<Self>) {
        if self.this_region().is_none() || self.contacts.is_supervised.replace(true) {
            return;
        }
        let core = Rc::clone(self);
        self.rt.spawn("supervise regions", SchedulingClass::Serve, async move {
            let agent = async {
                if core.id() == CoreId(0) {
                    Box::pin(core.run_agent()).await;
                }
                std::future::pending().await
            };
            or(core.supervise(), agent).await;
            core.contacts.is_supervised.set(false);
        });
    }

    async fn supervise(self: &Rc<Self>) {
        let mut workers = Workers::new();
        while self.this_region().is_some() && !self.lifecycle.is_stopping() {
            self.start_heartbeats();
            workers.retain(|_, (worker, _)| worker.is_current());
            let is_any_away = self.is_any_region_away();
            for topic in self.partitions.replicated_topics() {
                self.keep_tombstones_of(&topic, is_any_away);
                self.start_workers_of(&topic, &mut workers);
                self.rt.yield_if_needed().await;
            }
            self.rt.sleep(POLL).await;
        }
    }

    fn is_any_region_away(&self) -> bool {
        let silence = |id| Duration::from_nanos(self.contacts.get(id).silence(self.rt.mono()));
        self.other_regions().into_iter().any(|id| silence(id) > AWAY_AFTER)
    }

    /// Keeps the deletes of a collection in its log while another region may still need them.
    fn keep_tombstones_of(&self, topic: &str, is_any_away: bool) {
        let Some(route) = self.route(topic).filter(|it| it.collection.is_some()) else { return };
        if is_any_away || route.stream.as_ref().is_some_and(|stream| !stream.is_seeded) {
            let owned = route.partitions.iter().filter_map(|place| place.here.as_ref());
            owned.for_each(|shard| shard.log.renew_tombstones(shard.group));
        }
    }

    fn start_workers_of(self: &Rc<Self>, topic: &str, workers: &mut Workers<R>) {
        let Some(route) = self.route(topic) else { return };
        for partition in route.partitions.iter().filter_map(|place| place.here.as_ref()) {
            if !workers.contains_key(&partition.group)
                && let (Ok(term), Some(role)) = (partition.serves(), partition.regional.role())
            {
                let (core, partition) = (Rc::clone(self), Rc::clone(partition));
                let worker = Rc::new(Worker { core, partition, role, term });
                let (stop, stopped) = oneshot::channel();
                workers.insert(worker.partition.group, (Rc::clone(&worker), stop));
                self.rt.spawn("replicate a partition", SchedulingClass::Serve, async move {
                    or(async { drop(stopped.await) }, Box::pin(worker.run())).await;
                });
            }
        }
    }
}

impl<R: Rt> Worker<R> {
    async fn run(&self) {
        if self.role.mode != Mode::Active {
            // An earlier leader may have acted on a later map than this node has applied.
            let caller = caller();
            let documents = self.core.documents(&caller);
            self.persist(async || documents.catch_up().await.map_err(unavailable)).await;
        }
        if self.is_current() {
            if self.role.is_collection { self.run_shard().await } else { self.run_topic().await }
        }
    }
}
