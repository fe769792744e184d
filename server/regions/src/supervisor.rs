//! Starts and stops the tasks of a core that is part of a region.

use crate::{
    Regions,
    barrier::mark_of,
    messages::{PartitionCall, caller, unavailable},
    state::State,
    topics::abortion,
    worker::Worker,
};
use futures_lite::future::{or, zip};
use millpond_batch::Header;
use millpond_metadata::catalog::{
    OUTBOX,
    regions::{Mode, RegionId, journal_owner},
};
use millpond_router::concurrent::try_join_all;
use millpond_runtime::{CoreId, GroupId, Rt, SchedulingClass, rt::timeout};
use std::{collections::BTreeMap, convert::Infallible, rc::Rc, time::Duration};
use tokio::sync::oneshot;

/// Interval at which a core looks for partitions that it has begun to lead, and for their growth.
const POLL: Duration = Duration::from_millis(40);

/// The workers of a core. Dropping a sender stops its task.
type Workers = BTreeMap<GroupId, (Worker, oneshot::Sender<()>)>;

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
            let confirm = or(regions.confirm_writes(), Box::pin(regions.relax_restraints()));
            let watch = or(regions.report_growth(), Box::pin(regions.prepare_outbox()));
            or(regions.supervise(), or(or(agent, confirm), watch)).await;
            regions.contacts.unconfirmed.take();
            regions.contacts.watched.borrow_mut().partitions = Rc::default();
            regions.contacts.is_supervised.set(false);
        });
    }

    async fn supervise(&self) {
        let mut workers = Workers::new();
        while self.core.this_region().is_some() && !self.core.lifecycle.is_stopping() {
            self.start_heartbeats();
            workers
                .extract_if(.., |_, (worker, _)| !worker.is_current())
                .for_each(|(_, it)| it.0.stop());
            for topic in self.core.replicated_topics() {
                self.start_workers_of(&topic, &mut workers);
                self.core.rt.yield_if_needed().await;
            }
            // A change of the catalog ends the wait early.
            let _ = timeout(&self.core.rt, POLL, self.contacts.has_new_roles.notified()).await;
        }
        workers.values().for_each(|(worker, _)| worker.stop());
    }

    fn start_workers_of(&self, topic: &str, workers: &mut Workers) {
        let Some(route) = self.core.route(topic) else { return };
        for partition in route.partitions.iter().filter_map(|place| place.here.as_ref()) {
            if !workers.contains_key(&partition.group)
                && let (Ok(term), Some(role)) = (partition.serves(), partition.regional.role())
            {
                let worker =
                    Worker::new(self, Rc::clone(partition), Rc::new(State::new(role, term)));
                let (stop, stopped) = oneshot::channel();
                self.contacts.states.borrow_mut().insert(partition.group, Rc::clone(&worker.state));
                workers.insert(partition.group, (worker.clone(), stop));
                self.core.rt.spawn("replicate a partition", SchedulingClass::Serve, async move {
                    or(async { drop(stopped.await) }, Box::pin(worker.run())).await;
                });
            }
        }
    }

    /// Lets the cutter know when a log that this core leads has changed. Never returns.
    async fn report_growth(&self) {
        let mut reported = 0;
        loop {
            self.core.rt.sleep(POLL).await;
            let watched = Rc::clone(&self.contacts.watched.borrow().partitions);
            let marks = watched.iter().filter_map(|partition| mark_of(partition, 0));
            let sum =
                marks.fold(0, |sum: u64, it| sum.wrapping_add(it.start.0).wrapping_add(it.end.0));
            if std::mem::replace(&mut reported, sum) != sum
                && let Some(Ok(journal)) = self.core.this_region().map(|me| self.journal_of(me))
            {
                // The cutter also looks by itself.
                let call = Box::pin(self.call_here(journal.call(PartitionCall::Changed)));
                let _ = timeout(&self.core.rt, 10 * POLL, call).await;
            }
        }
    }

    /// Lets each leader of the outbox confirm its catalog, as a worker does. Never returns.
    async fn prepare_outbox(&self) {
        loop {
            self.core.rt.sleep(POLL).await;
            let outbox = self.core.route(OUTBOX).and_then(|it| it.partitions.first()?.here.clone());
            if let Some((outbox, Ok(term))) = outbox.as_ref().map(|it| (it, it.serves()))
                && !outbox.regional.is_ready(term)
                && self.core.documents(&caller()).metadata().catch_up().await.is_ok()
            {
                outbox.regional.set_ready(term);
            }
        }
    }
}

impl Worker {
    async fn run(&self) {
        let (role, caller) = (&self.role, caller());
        if role.mode != Mode::Active || role.is_collection {
            // An earlier leader may have acted on a later map than this node has applied.
            let documents = self.core.documents(&caller);
            self.persist(async || documents.metadata().catch_up().await.map_err(unavailable)).await;
        }
        if !self.is_current() {
            return;
        }
        if !role.is_collection && !role.is_voided {
            self.persist(async || self.pass_gaps().await).await;
        }
        if role.ends_transactions() {
            self.partition.regional.set_ready(self.state.term);
        }
        self.state.is_ready.set(true);
        self.state.notify();
        match (journal_owner(&role.topic), role.mode, role.is_collection) {
            (Some(owner), ..) => Box::pin(self.run_journal(owner)).await,
            (_, Mode::Active, true) => _ = zip(self.follow_shards(), self.follow_indexes()).await,
            (_, Mode::Active, false) if role.writes() => {}
            (_, Mode::Active, false) => self.follow_lane().await,
            (_, _, false) if role.is_voided => {
                self.persist(async || Box::pin(self.abort_inherited()).await).await;
            }
            _ if role.is_voided => {}
            (_, _, true) => self.copy_history().await,
            (_, _, false) => _ = zip(self.copy_history(), self.withdraw_retried()).await,
        }
    }

    async fn run_journal(&self, owner: RegionId) {
        let role = &self.role;
        if owner != role.me && role.home == role.me {
            zip(self.drain_journal(owner), self.run_applier(owner)).await;
        } else if owner != role.me {
            or(self.follow_journal(owner), self.run_applier(owner)).await;
        } else if role.is_voided && role.writes() {
            self.run_revert().await;
        } else if role.writes() {
            let push = async |peer: &RegionId| {
                self.push_to(*peer).await;
                Ok::<_, Infallible>(())
            };
            let (Ok(_), ()) =
                zip(try_join_all(&self.core.rt, role.peers.iter().map(push)), self.run_cutter())
                    .await;
        }
    }

    /// Ends the calls that wait for this worker. In a copy that has become a local topic, no marker
    /// would end the transactions of the home.
    fn stop(&self) {
        self.state.end();
        self.regions.contacts.states.borrow_mut().remove(&self.partition.group);
        let is_orphan = self.partition.regional.role().is_none() && !self.role.ends_transactions();
        while let Some(marker) = abortion(&self.partition).filter(|_| is_orphan)
            && let Ok(header) = Header::parse(&marker)
            && self.partition.append(marker, header, self.core.record_ms()).is_ok()
        {}
    }
}
