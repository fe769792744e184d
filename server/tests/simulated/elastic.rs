//! Simulation of a collection on three nodes whose shards are split, merged and moved all the time.
//!
//! Under crashes, partitions, pauses and skewed clocks:
//!
//! - An acknowledged write has taken effect once, and a retry reports the same. Transactions are whole.
//! - A linearizable read sees all acknowledged writes, and a snapshot exactly the state at its time.
//! - A follower shows a session its own writes. No two documents have the same unique key.
//! - A cursor returns each document once.
//! - A change stream and a consumer of the topic receive each change once, and in order.
//! - An offset never has two records. A consumer from offset 0 ends with the collection, also while
//!   the sealed shards fade, and after they are retired.
//! - Afterwards nothing is frozen, and no node keeps a group that the catalog has dropped.
//!
//! `SEED`, `SEEDS`, `FIRST` and `JOBS` select the runs as for the parent module.
//!
//! - [`clients`]: the writers, the readers and the operator
//! - [`followers`]: the change stream and the consumers
//! - [`history`]: what they saw, and its check
//! - [`scenarios`]: fixed runs without faults, and [`balancer`]: those of the balancer

mod balancer;
mod clients;
mod followers;
mod history;
mod scenarios;

use super::{Outcome, run_seeds};
use crate::{
    nodes::{CLIENTS, Nodes},
    schedule::{Fault, Schedule, fault},
    wait::Wait,
};
use clients::{Client, Workload, namespace};
use followers::Consumer;
use millpond_bson::doc;
use millpond_metadata::catalog::{ShardChange, ShardStep, Topic};
use millpond_node::Core;
use millpond_query::index::Index;
use millpond_router::{Caller, Result};
use millpond_runtime::{CoreId, NodeId, sim::ScheduleRng};
use std::{rc::Rc, time::Duration};

const DEFAULT_SEEDS: u64 = 8;
/// Coverage marks that a run of the default seeds must hit.
const REQUIRED_MARKS: &[&str] = &[
    "changes of core",
    "cursors across a handover",
    "duplicate keys",
    "handovers undone",
    "merges",
    "new shard keys",
    "ordered inserts",
    "retries across a handover",
    "snapshots before a handover",
    "splits",
    "streams resumed",
    "transfers",
    "updates of many",
];
const WRITERS: usize = 3;

/// How a collection is divided.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    /// By ranges of `_id`, with a unique index.
    ById,
    /// By the hash of `_id`, in two partitions.
    Hashed,
    /// By one shard key after the other.
    Changing,
}

struct Cluster {
    nodes: Nodes,
    workload: Rc<Workload>,
}

impl Cluster {
    fn start(seed: u64, nodes: u64, cores: u16, layout: Layout) -> Self {
        let (nodes, leases) = ((1..=nodes).map(NodeId).collect(), seed.is_multiple_of(3));
        let schedule = Schedule { seed, nodes, cores, partitions: 1, leases, steps: Vec::new() };
        Self::of(Nodes::bootstrap(&schedule), layout)
    }

    /// Creates the collection with its indexes and its accounts.
    fn of(nodes: Nodes, layout: Layout) -> Self {
        let workload = Rc::new(Workload::new(&nodes, layout));
        let this = Self { nodes, workload };
        this.on_any_core("the collection is created", async move |core, caller| {
            let (documents, name) = (core.documents(caller), namespace());
            match layout == Layout::Hashed {
                true => {
                    documents
                        .namespaces()
                        .shard_collection(&name, &doc! {"_id": "hashed"}, Some(2))
                        .await?
                }
                false => drop(documents.namespaces().create(&name, &doc! {}).await?),
            }
            let seats = doc! {"name": "seat", "key": {"seat": 1}, "sparse": true, "unique": layout == Layout::ById};
            let indexes = [Index::parse(&doc! {"name": "k", "key": {"k": 1}}, None)?, Index::parse(&seats, None)?];
            documents.indexes().create_indexes(&name, &indexes).await?;
            documents.writes().write(&name, clients::opening(), false).await.map(drop)
        });
        this
    }

    fn on_any_core<T: 'static>(
        &self,
        what: &str,
        attempt: impl AsyncFn(&Rc<Core>, &Caller) -> Result<T> + Clone + 'static,
    ) -> T {
        self.nodes.until(what, || {
            let mut cores = self.nodes.cores.all();
            cores.retain(|(_, core)| core.id() == CoreId(0));
            let (node, core) = cores
                .get(self.nodes.sim.below(cores.len().max(1) as u64) as usize)
                .cloned()
                .ok_or(None)?;
            let attempt = attempt.clone();
            let run = |_| async move { attempt(&core, &Caller::default()).await };
            self.nodes.sim.block_on(node, run).unwrap().map_err(Some)
        })
    }

    fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        number: usize,
        run: impl FnOnce(Client) -> F + 'static,
    ) {
        let workload = Rc::clone(&self.workload);
        workload.marks.busy.update(|count| count + 1);
        self.nodes.sim.node(CLIENTS).start(CoreId(0), move |rt| async move {
            run(Client::new(rt, Rc::clone(&workload), number)).await;
            workload.marks.busy.update(|count| count - 1);
        });
    }

    fn await_clients(&self) {
        self.nodes.until("the clients have stopped", || self.nodes.history.busy.get() == 0);
    }

    /// Returns the topic once it has no handover under way.
    fn settled_topic(&self) -> Topic {
        self.nodes.until("no handover is under way", || {
            let topic = self.on_any_core("the catalog is read", async |core, caller| {
                let metadata = core.documents(caller).metadata();
                metadata.read_catalog(|it| it.collection(&namespace()).unwrap().clone()).await
            });
            Some(topic).filter(|it| it.shards().unwrap().handover().is_none())
        })
    }

    fn change(&self, topic_id: u64, step: ShardStep) {
        self.on_any_core("the catalog changes", async move |core, caller| {
            let change = ShardChange { topic_id, step: step.clone() };
            core.documents(caller).metadata().change_shards(change).await
        });
    }

    /// Checks that a consumer from offset 0 ends with the collection, whatever happens `meanwhile`.
    fn check_late_consumer(&self, meanwhile: impl FnOnce()) {
        self.spawn(0, |client| Consumer::late().run(client));
        self.nodes.run_for(Duration::from_millis(self.nodes.sim.below(300)));
        meanwhile();
        self.await_clients();
    }

    /// Checks that each node has exactly the groups that the catalog gives it.
    fn check_groups(&self) {
        self.nodes.until("no group is left over", || {
            self.nodes.cores.all().iter().all(|(_, core)| {
                let (catalog, mut groups) =
                    (core.catalog.borrow(), core.log_dirs.logs().flat_map(|it| it.groups()));
                groups.all(|group| catalog.partition_of(group).is_some())
            })
        });
    }
}

fn run(seed: u64) -> Outcome {
    let mut rng = ScheduleRng::new(seed ^ 0x0065_6c61_7374_6963);
    let cluster = Cluster::start(
        seed,
        if seed % 8 == 5 { 1 } else { 3 },
        1 + u16::from(seed % 2 == 1),
        [Layout::ById, Layout::ById, Layout::Changing, Layout::Hashed, Layout::ById]
            [seed as usize % 5],
    );
    let Cluster { nodes, workload } = &cluster;
    cluster.spawn(0, followers::watch);
    cluster.spawn(0, |client| Consumer::running().run(client));
    nodes.until("the change stream is open", || workload.history.borrow().stream_began.is_some());
    (0..WRITERS).for_each(|number| cluster.spawn(number, Client::write));
    cluster.spawn(WRITERS, Client::read);
    cluster.spawn(WRITERS + 1, Client::operate);
    for _ in 0..6 + rng.below(6) {
        nodes.run_for(Duration::from_millis(20 + rng.below(900)));
        let any = match nodes.schedule.nodes[..] {
            [only] => Fault::CrashAtPoll(only, 1 + rng.below(4_000)),
            ref all => fault(all, nodes.schedule.cores, &mut rng),
        };
        nodes.perform(&match (rng.below(4), any) {
            (0, _) => Fault::Heal,
            (1, _) => Fault::UpAll,
            (_, Fault::JumpClock(node, ms)) => Fault::JumpClock(node, ms % 500),
            (_, other) => other,
        });
    }
    nodes.stop_faults();
    let before = workload.handovers.get();
    nodes.until("handovers commit again", || workload.handovers.get() > before + 1);
    nodes.history.stopping.set(true);
    nodes.until("only the followers run", || nodes.history.busy.get() == 2);
    nodes.until("the abandoned requests have ended", || workload.running_requests() == 0);
    let topic = cluster.settled_topic();
    workload.history.borrow_mut().last =
        Some(cluster.on_any_core("all is read", clients::write_and_read_all));
    cluster.await_clients();
    workload.history.borrow().check();

    let seals =
        Vec::from_iter(topic.shards().unwrap().all().iter().filter_map(|it| Some(it.seal?.time)));
    for until in [rng.any(&seals), u64::MAX] {
        cluster.check_late_consumer(|| {
            cluster.change(topic.topic_id, ShardStep::Fade(until, nodes.cores.now_ms()))
        });
        // All nodes learn of that long before the shards are retired.
        nodes.run_for(Duration::from_secs(1));
        cluster.check_late_consumer(|| cluster.change(topic.topic_id, ShardStep::Retire(until)));
    }
    nodes.run_for(Duration::from_secs(1));
    cluster.check_late_consumer(|| nodes.perform(&Fault::Crash(rng.any(&nodes.schedule.nodes))));
    cluster.check_groups();
    (nodes.history.marks.borrow().clone(), nodes.sim.trace_hash())
}

#[test]
fn handovers_lose_repeat_and_reorder_nothing_under_faults() {
    run_seeds(run, DEFAULT_SEEDS, REQUIRED_MARKS);
}
