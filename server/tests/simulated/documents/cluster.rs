//! The nodes of a run: their start, their faults, and the final comparison of their stores.

use super::{
    clients::{CLIENT_COUNT, COLLECTION, Client, Workload, namespace},
    schedule::{HISTORY, Plan, Step},
    watchers::Watcher,
};
use crate::{
    Outcome,
    nodes::{CLIENTS, Nodes},
    schedule::Fault,
    wait::{POLL, Wait},
};
use millpond_batch::{DecompressLimits, records};
use millpond_bson::{Document, key};
use millpond_log::{Log, ReadLimits};
use millpond_node::{Core, NodeConfig, meta::Change};
use millpond_query::index::Index;
use millpond_raft::Driver;
use millpond_router::Caller;
use millpond_runtime::{CoreId, GroupId, NodeId, Offset, Rt, SchedulingClass, sim::FaultPlan};
use millpond_shard::{Wire, entry::Entry, indexes::IndexEntry, record, session::Run};
use millpond_shard_engine::Contents;
use millpond_store::StoreConfig;
use millpond_wire::messages::{AlterTopic, Setting};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    rc::Rc,
    time::Duration,
};

/// The core of a node that has a replica of the collection.
pub(super) struct Replica {
    pub(super) node: NodeId,
    pub(super) core: Rc<Core>,
    pub(super) group: GroupId,
    log: Log,
    driver: Driver,
}

pub(super) struct Cluster {
    pub(super) nodes: Nodes,
    workload: Rc<Workload>,
    /// Nodes that may exit, because their disk has failed.
    failed_disks: RefCell<BTreeSet<NodeId>>,
    /// The node whose log may be damaged.
    damaged_log: Cell<Option<NodeId>>,
    /// The counters of each node when they were last added to the marks.
    counted: RefCell<BTreeMap<(NodeId, &'static str), u64>>,
}

fn shrink(config: &mut NodeConfig) {
    config.documents.store = Some(StoreConfig { memtable_bytes: 8 << 10, ..StoreConfig::tiny() });
    config.documents.snapshot_window = HISTORY / 2;
    config.log.journal_file_bytes = 512 << 10;
    config.log.flush_threshold_bytes = 8 << 10;
    config.log.history_min = HISTORY;
    config.log.history_disk_millionths = 0;
}

impl Wait for Cluster {
    fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    fn between_attempts(&self) {
        self.restart_all();
        self.run_for(POLL);
    }
}

impl Cluster {
    /// Starts the nodes, creates the collection with three replicas, and starts the clients.
    pub(super) fn start(plan: &Plan) -> Self {
        let nodes = Nodes::new(&plan.schedule, shrink);
        let workload = Rc::new(Workload {
            cores: Rc::clone(&nodes.cores),
            marks: Rc::clone(&nodes.history),
            history: RefCell::default(),
            acknowledged: Default::default(),
        });
        let (failed_disks, damaged_log, counted) = Default::default();
        let this = Self { nodes, workload, failed_disks, damaged_log, counted };
        let all = &plan.schedule.nodes;
        let (first, later) = all.split_at(if plan.begins_unreplicated { 1 } else { all.len() });
        this.join(first, first.len());
        this.on_any_core("the collection is created", async |core| {
            core.documents(&Caller::default())
                .namespaces()
                .create(&namespace(), &Document::new())
                .await
                .is_ok()
        });
        for number in 0..CLIENT_COUNT {
            let workload = Rc::clone(&this.workload);
            this.nodes.sim.node(CLIENTS).start(CoreId(0), |rt| Client::run(rt, workload, number));
        }
        for (number, watcher) in (CLIENT_COUNT..).zip(Watcher::ALL) {
            let workload = Rc::clone(&this.workload);
            let watch = |rt| watcher.run(Client::new(rt, workload, number));
            this.nodes.sim.node(CLIENTS).start(CoreId(0), watch);
        }
        if this.replicas().iter().any(|replica| !replica.log.is_replica(replica.group)) {
            this.nodes.history.mark("collections that began unreplicated");
        }
        this.join(later, all.len());
        this.replicate();
        // Clock jumps and long stalls are steps, because the history bounds them.
        let faults = FaultPlan { wall_jump: 0.0, disk_stall: 0.0, ..FaultPlan::survivable() };
        this.nodes.sim.set_faults(FaultPlan { link_clog: 0.0002, ..faults });
        this
    }

    fn join(&self, nodes: &[NodeId], total: usize) {
        nodes.iter().for_each(|node| self.nodes.boot(*node));
        self.until("the nodes have joined", || {
            let cores = self.nodes.cores.all();
            cores.len() == total * usize::from(self.nodes.schedule.cores)
                && cores.iter().all(|(_, core)| !core.lifecycle.is_catching_up())
        });
    }

    fn replicate(&self) {
        self.on_any_core("the collection is altered", async |core| {
            let short = |name: &str| Setting {
                name: name.into(),
                value: "700".into(),
                ..Setting::default()
            };
            let settings = vec![short("segment.ms"), short("delete.retention.ms")];
            let alter = AlterTopic {
                name: COLLECTION.into(),
                settings,
                replication: 3,
                ..AlterTopic::default()
            };
            core.change(Change::Alter(alter)).await.is_ok()
        });
        self.until("three replicas vote", || {
            let members = self.leader().and_then(|leader| leader.driver.members(leader.group));
            members.is_some_and(|m| m.conf.voters.len() == 3 && m.conf.voters_outgoing.is_empty())
        });
    }

    fn on_any_core(&self, what: &str, attempt: impl AsyncFn(Rc<Core>) -> bool + Copy + 'static) {
        let succeeds = |(node, core): (NodeId, Rc<Core>)| {
            core.id() == CoreId(0)
                && self.nodes.sim.block_on(node, |_| async move { attempt(core).await }).unwrap()
        };
        self.until(what, || self.nodes.cores.all().into_iter().any(succeeds));
    }

    fn replicas(&self) -> Vec<Replica> {
        let replica = |(node, core): (NodeId, Rc<Core>)| {
            let shard = core.catalog.borrow().topic(COLLECTION)?.partitions[0].clone();
            let log = core.log_dirs.log(shard.log_dir)?.clone();
            let driver = core.log_dirs.driver(shard.log_dir)?.clone();
            log.state(shard.group).map(|_| Replica { node, core, group: shard.group, log, driver })
        };
        self.nodes.cores.all().into_iter().filter_map(replica).collect()
    }

    pub(super) fn leader(&self) -> Option<Replica> {
        self.replicas().into_iter().find(|r| r.driver.status(r.group).is_some_and(|s| s.serves))
    }

    /// Lets time pass, and collects the committed records and the counters meanwhile.
    pub(super) fn run_for(&self, mut left: Duration) {
        while !left.is_zero() {
            for replica in self.replicas() {
                self.count(&replica);
                let collect = collect(replica.log, replica.group, Rc::clone(&self.workload));
                replica.core.rt.spawn("collect", SchedulingClass::Serve, collect);
            }
            self.nodes.run_for(left.min(POLL));
            left = left.saturating_sub(POLL);
        }
    }

    fn count(&self, replica: &Replica) {
        let (shards, log) = (replica.core.shards.snapshot(), replica.log.stats());
        for (mark, now) in [
            ("store flushes", shards.store_flushes),
            ("store compactions", shards.store_compactions),
            ("running stores rebuilt", shards.store_rebuilds),
            ("log compactions", log.compactions),
            ("snapshots installed", replica.log.installs(replica.group).unwrap_or(0).into()),
            ("broken replicas", replica.driver.broken(replica.group).is_some().into()),
        ] {
            let before = self.counted.borrow_mut().insert((replica.node, mark), now);
            (before.unwrap_or(0)..now).for_each(|_| self.nodes.history.mark(mark));
        }
    }

    fn restart_all(&self) {
        for node in &self.nodes.schedule.nodes {
            let is_disk_error =
                |why: String| why.contains("os error") || why.contains("no storage space");
            if self.failed_disks.borrow().contains(node)
                && self.nodes.sim.halted(*node).is_some_and(is_disk_error)
            {
                self.nodes.history.mark("exits after a disk failure");
                self.nodes.sim.restart(*node);
                self.nodes.boot(*node);
            }
            self.nodes.up(*node);
        }
    }

    pub(super) fn perform(&self, step: &Step) {
        let (sim, marks) = (&self.nodes.sim, Rc::clone(&self.nodes.history));
        match (step, self.leader()) {
            (Step::Fault(Fault::UpAll), _) => self.restart_all(),
            (Step::Fault(fault), _) => self.nodes.perform(fault),
            (Step::Transfer, Some(Replica { core, group, driver, .. })) => {
                let voters = driver.members(group).unwrap().conf.voters;
                let to = voters[sim.below(voters.len() as u64) as usize];
                core.rt.spawn("transfer", SchedulingClass::Serve, async move {
                    if driver.transfer(group, to) {
                        marks.mark("leadership transfers");
                    }
                });
            }
            (Step::IsolateLeader(pause), Some(Replica { node, core, .. })) => {
                self.nodes.perform(&Fault::Pause(node, core.id(), *pause));
                self.nodes.perform(&Fault::Isolate { node, inbound: true, outbound: true });
            }
            (Step::FailDisk(node, piece, fault), _) => {
                self.failed_disks.borrow_mut().insert(*node);
                sim.node(*node).disk().inject(piece, *fault);
            }
            (Step::DamageStore(node), _) => self.damage(*node, "/store/", "store files damaged"),
            (Step::DamageLog(node), Some(Replica { group, .. })) => {
                self.damaged_log.set(Some(*node));
                self.damage(*node, &format!("/groups/{}", group.0), "segments damaged");
            }
            (Step::CreateIndex(spec), Some(Replica { core, .. })) => {
                let index = [Index::parse(spec, None).unwrap()];
                core.rt.clone().spawn("create index", SchedulingClass::Serve, async move {
                    let caller = Caller::default();
                    if core
                        .documents(&caller)
                        .indexes()
                        .create_indexes(&namespace(), &index)
                        .await
                        .is_ok()
                    {
                        marks.mark("indexes created");
                    }
                });
            }
            (&Step::DropIndex(name), Some(Replica { core, .. })) => {
                core.rt.clone().spawn("drop index", SchedulingClass::Serve, async move {
                    let (caller, names) = (Caller::default(), vec![name.to_owned()]);
                    // The indexes that remain are checked, whatever the outcome.
                    let _ =
                        core.documents(&caller).indexes().drop_indexes(&namespace(), names).await;
                });
            }
            (_, None) => {}
        }
    }

    fn files(&self, node: NodeId, piece: &str) -> Vec<(PathBuf, u64)> {
        let mut files = self.nodes.sim.node(node).disk().files();
        files.retain(|(path, _)| path.to_string_lossy().contains(piece));
        files
    }

    /// Flips a bit in about half of the files whose paths have `piece`.
    fn damage(&self, node: NodeId, piece: &str, mark: &'static str) {
        let sim = &self.nodes.sim;
        for (path, len) in self.files(node, piece) {
            // The ends of blocks are mostly padding.
            let position = sim.below(len.max(1)) & !0xf80;
            if sim.below(2) == 0 && sim.node(node).disk().flip(&path, position, 4).is_ok() {
                self.nodes.history.mark(mark);
            }
        }
    }

    /// Removes all faults, waits until every client writes again, and stops the clients.
    pub(super) fn heal(&self) {
        self.nodes.stop_faults();
        let before = self.workload.acknowledged.clone();
        self.until("all clients write again", || {
            self.workload.acknowledged.iter().zip(&before).all(|(now, before)| now > before)
        });
        self.nodes.history.stopping.set(true);
        self.until("the clients have stopped", || self.nodes.history.busy.get() == 0);
    }

    /// Waits until all three stores have applied the whole log, and returns their contents.
    fn contents(&self) -> Vec<Contents> {
        let read = |Replica { node, core, group, log, .. }| {
            let (sender, receiver) = tokio::sync::oneshot::channel();
            core.rt.clone().spawn("read store", SchedulingClass::Serve, async move {
                let _ = sender.send(core.shards.contents(group).await);
            });
            let contents = self.nodes.sim.block_on(node, |_| receiver).ok()?.ok()??;
            let end = Offset(self.workload.history.borrow().log.len() as u64);
            (contents.state.end == end && log.state(group)?.end_offset == end).then_some(contents)
        };
        let mut all = Vec::new();
        self.until("all stores have applied the log", || {
            all = self.replicas().into_iter().map_while(read).collect();
            all.len() == 3 && all[0].state.end == all[2].state.end
        });
        all
    }

    /// Deletes a node's store, so that it is rebuilt from the log.
    fn delete_store(&self, node: NodeId) {
        self.nodes.sim.crash(node);
        for (path, _) in self.files(node, "/store/") {
            self.nodes.sim.node(node).disk().lose_name(&path).unwrap();
        }
    }

    pub(super) fn check(&self) -> Outcome {
        let (sim, marks) = (&self.nodes.sim, &self.nodes.history);
        self.check_stores(&self.contents());
        let mut intact = self.nodes.schedule.nodes.clone();
        intact.retain(|node| Some(*node) != self.damaged_log.get());
        let node = intact[sim.below(intact.len() as u64) as usize];
        self.delete_store(node);
        let contents = self.contents();
        self.check_stores(&contents);
        let rebuilt = self.replicas().into_iter().find(|replica| replica.node == node).unwrap();
        if rebuilt.core.shards.snapshot().records_applied < contents[0].state.end.0 {
            marks.mark("rebuilds from compacted logs");
        }
        (marks.marks.borrow().clone(), sim.trace_hash())
    }

    /// Checks the history, and that each store has its result.
    fn check_stores(&self, stores: &[Contents]) {
        let history = self.workload.history.borrow();
        let entry = |(offset, document): &(Offset, Document)| {
            let mut value = Vec::new();
            Entry::encode(*offset, None, document, &mut value);
            value
        };
        let documents = history.check();
        let expected: Vec<Vec<u8>> = documents.iter().map(entry).collect();
        // A compacted log has the sessions of its history only.
        let recent = self.replicas().into_iter().map(|r| self.end_of_compacted(r)).max().unwrap();
        let sessions = |store: &Contents| {
            let mut rows = store.sessions.clone();
            rows.retain(|row| Run::decode(row.value.clone()).unwrap().offset() > recent);
            rows
        };
        for store in stores {
            let values = store.documents.iter().map(|row| &row.value);
            assert!(values.eq(&expected), "a store differs from the log");
            assert_eq!((&store.state, &store.documents), (&stores[0].state, &stores[0].documents));
            assert_eq!(sessions(store), sessions(&stores[0]));
            for (spec, rows) in &store.indexes {
                let stored = rows.iter().map(|row| (row.key.to_vec(), row.value.to_vec()));
                assert!(stored.eq(index_entries(spec, &documents)), "the index {spec} is wrong");
                self.nodes.history.mark("indexes compared");
            }
        }
    }

    /// Returns the offset from which a replica's log has every record.
    fn end_of_compacted(&self, Replica { node, group, log, .. }: Replica) -> Offset {
        let search = async move {
            let mut end = log.state(group).unwrap().high_watermark.0;
            while end > 0 && matches!(log.read_record(group, Offset(end - 1)).await, Ok(Some(_))) {
                end -= 1;
            }
            Offset(end)
        };
        self.nodes.sim.block_on(node, |_| search).unwrap()
    }
}

/// Returns the keys and values that an index must hold for these documents.
fn index_entries(spec: &Document, documents: &[(Offset, Document)]) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let (index, mut all) = (Index::parse(spec, None).unwrap(), BTreeMap::new());
    for (_, document) in documents {
        let id = key::encode(document.get("_id").unwrap());
        let entries = index.entries(document, &index.context()).unwrap();
        for key in entries.keys {
            all.insert([key, id.clone()].concat(), IndexEntry::encode_value(&id, &entries.value));
        }
    }
    all
}

/// Adds the records that a replica knows to be committed to the history.
async fn collect(log: Log, group: GroupId, workload: Rc<Workload>) {
    let from = Offset(workload.history.borrow().log.len() as u64);
    let limits = ReadLimits { bytes_max: 1 << 20, end: Offset(u64::MAX) };
    let Ok(read) = log.read(group, from, limits).await else { return };
    let committed = &mut workload.history.borrow_mut().log;
    for batch in &read.batches {
        for found in records(batch, DecompressLimits::default()).unwrap().map(Result::unwrap) {
            if found.offset == committed.len() as u64 {
                let change = record::Change::decode(&found).unwrap();
                workload.marks.mark(match &change.document {
                    _ if change.ceiling().is_some() => "ceilings",
                    Some(d) if d.byte_len() > millpond_shard::entry::INLINE_BYTES_MAX => {
                        "large documents"
                    }
                    _ => "other records",
                });
                committed.push(change);
            }
        }
    }
}
