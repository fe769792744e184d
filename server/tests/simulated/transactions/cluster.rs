//! The nodes of a run: their start, their faults, and what they hold in the end.

use super::{
    clients::{
        CLIENT_COUNT, Client, Command, GROUP, HISTORY, LEDGER, OTHER_CLIENTS, Workload, consumed,
        namespace,
    },
    history::{ACCOUNTS, Account, BALANCE},
};
use crate::{
    Outcome,
    nodes::{CLIENTS, Nodes, has_joined},
    schedule::{Fault, Schedule, fault},
    wait::Wait,
};
use millpond_batch::{DecompressLimits, records};
use millpond_bson::doc;
use millpond_log::ReadLimits;
use millpond_metadata::catalog::{Namespace, Partition};
use millpond_node::{Core, NodeConfig, meta::Change};
use millpond_projections::{Definition, ProjectionChange, Projections};
use millpond_query::{index::Index, pipeline::Find};
use millpond_router::{Caller, CursorOptions, ReadOptions};
use millpond_runtime::{
    CoreId, NodeId, Offset, Rt, SchedulingClass,
    sim::{FaultPlan, ScheduleRng},
};
use millpond_shard::{ReadConcern, Statement, Write, record};
use millpond_shard_engine::Contents;
use millpond_store::StoreConfig;
use millpond_wire::messages::{AlterTopic, CreateTopic, FetchOffsets, Setting};
use std::{rc::Rc, time::Duration};

const DELAY_MAX: Duration = Duration::from_millis(2_500);

type SimCore = Rc<Core>;

pub(super) struct Cluster {
    pub(super) nodes: Nodes,
    pub(super) workload: Rc<Workload>,
}

fn shrink(config: &mut NodeConfig) {
    config.documents.store = Some(StoreConfig { memtable_bytes: 16 << 10, ..StoreConfig::tiny() });
    config.documents.snapshot_window = HISTORY / 2;
    config.log.journal_file_bytes = 512 << 10;
    config.log.flush_threshold_bytes = 8 << 10;
    config.log.history_min = HISTORY;
    config.log.history_disk_millionths = 0;
}

fn projection() -> Namespace {
    Namespace::parse("bank.ids").unwrap()
}

/// Creates the accounts and the ledger. It can be repeated.
async fn open_bank(core: SimCore, shards: u64) -> Option<()> {
    let (name, caller) = (LEDGER.into(), Caller::default());
    let topic = CreateTopic { name, partitions: 2, if_not_exists: true, ..CreateTopic::default() };
    core.change(Change::Create(topic)).await.ok()?;
    let documents = core.documents(&caller);
    documents
        .namespaces()
        .shard_collection(&namespace(), &doc! {"_id": "hashed"}, Some(shards))
        .await
        .ok()?;
    let short = |name: &str| Setting { name: name.into(), value: "700".into(), ..<_>::default() };
    let settings = vec![short("segment.ms"), short("delete.retention.ms")];
    let alter = AlterTopic { name: namespace().to_string(), settings, ..AlterTopic::default() };
    core.change(Change::Alter(alter)).await.ok()?;
    let account =
        |n| Statement::Insert(doc! {"_id": n, "number": n, "balance": BALANCE, "list": []});
    let write = Write { statements: (0..ACCOUNTS as i32).map(account).collect(), ..<_>::default() };
    documents.writes().write(&namespace(), write, false).await.ok().map(drop)
}

/// Returns the keys and the values of each index. Their times depend on when a replica built it.
fn index_entries(store: &Contents) -> Vec<Vec<[&[u8]; 2]>> {
    let of_index = store.indexes.iter().map(|(_, rows)| rows.iter());
    of_index.map(|rows| rows.map(|row| [&row.key[..], &row.value]).collect()).collect()
}

impl Wait for Cluster {
    fn nodes(&self) -> &Nodes {
        &self.nodes
    }
}

impl Cluster {
    /// Starts the nodes, and opens the bank.
    pub(super) fn open(seed: u64) -> Self {
        Self::with(seed, if seed % 6 == 2 { 1 } else { 3 }, 1 + u16::from(seed % 5 == 3))
    }

    pub(super) fn with(seed: u64, count: u64, cores: u16) -> Self {
        let this = Self::empty(seed, count, cores, 0);
        this.on_any_core("the bank is open", move |core| open_bank(core, 2 + seed % 2));
        this
    }

    /// Starts nodes without data, whose clocks show at least `now_ms`.
    pub(super) fn empty(seed: u64, count: u64, cores: u16, now_ms: i64) -> Self {
        Self::adjusted(seed, (count, cores), now_ms, shrink)
    }

    /// The same with other settings than the small ones.
    pub(super) fn adjusted(
        seed: u64,
        (count, cores): (u64, u16),
        now_ms: i64,
        adjust: fn(&mut NodeConfig),
    ) -> Self {
        let (nodes, leases) = ((1..=count).map(NodeId).collect(), seed % 3 == 1);
        let schedule = Schedule { seed, nodes, cores, partitions: 0, leases, steps: Vec::new() };
        let nodes = Nodes::new(&schedule, adjust);
        let (running, marks) = (Rc::clone(&nodes.cores), Rc::clone(&nodes.history));
        let (history, receipts, acknowledged, last_router, next_offset) = Default::default();
        let workload = Rc::new(Workload {
            cores: running,
            marks,
            history,
            receipts,
            acknowledged,
            last_router,
            next_offset,
            name_changes: Rc::default(),
        });
        let this = Self { nodes, workload };
        for node in schedule.nodes.iter().filter(|_| now_ms > 0) {
            let wall_ms = this.nodes.sim.block_on(*node, async |rt| rt.wall_ms()).unwrap();
            this.nodes.sim.node(*node).jump_wall(now_ms - wall_ms);
        }
        schedule.nodes.iter().for_each(|node| this.nodes.boot(*node));
        this.until("all nodes have joined", || {
            this.nodes.health(|it| has_joined(it, count as usize))
        });
        this
    }

    /// Starts the projection, the clients, and the faults that need no schedule.
    pub(super) fn start_clients(&self) {
        self.on_any_core("the projection is created", async |core| {
            let group = doc! {"$group": {"_id": null, "ids": {"$push": "$id"}}};
            let spec = doc! {"source": {"topic": LEDGER}, "pipeline": [group]};
            let (caller, definition) =
                (Caller::default(), Definition::parse("bank", &spec).unwrap());
            Projections::new(&core, &caller)
                .create_projection(&projection(), &definition, |_| Ok(()))
                .await
                .ok()
        });
        for number in 0..CLIENT_COUNT + OTHER_CLIENTS {
            let workload = Rc::clone(&self.workload);
            let run = move |rt| Client { rt, workload, number }.run();
            self.nodes.sim.node(CLIENTS).start(CoreId(0), run);
        }
        let faults = FaultPlan { wall_jump: 0.0, disk_stall: 0.0, ..FaultPlan::survivable() };
        self.nodes.sim.set_faults(FaultPlan { link_clog: 0.0002, ..faults });
    }

    /// Returns the number of journal syncs on all running cores, without the markers that a journal
    /// writes when it becomes idle.
    pub(super) fn syncs(&self) -> u64 {
        let cores = self.nodes.cores.all();
        let stats = cores.iter().flat_map(|(_, core)| core.log_dirs.logs()).map(|log| log.stats());
        stats.map(|stats| stats.syncs - stats.marks).sum()
    }

    /// Runs `work` on a core, and waits for its result.
    fn on<T: 'static>(&self, core: &SimCore, work: impl Future<Output = T> + 'static) -> Option<T> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        core.rt.spawn("test", SchedulingClass::Serve, async { drop(sender.send(work.await)) });
        self.nodes.sim.block_on(CLIENTS, |_| receiver).ok()?.ok()
    }

    pub(super) fn on_any_core<T: 'static, F>(&self, what: &str, attempt: impl Fn(SimCore) -> F) -> T
    where
        F: Future<Output = Option<T>> + 'static,
    {
        let on = |(_, core): (NodeId, SimCore)| self.on(&core, attempt(Rc::clone(&core)))?;
        self.until(what, || self.nodes.cores.all().into_iter().find_map(on))
    }

    /// Returns the partitions of a topic, each with the cores that have a replica.
    fn replicas(&self, topic: &str) -> Vec<(Partition, Vec<SimCore>)> {
        let cores = Vec::from_iter(self.nodes.cores.all().into_iter().map(|(_, core)| core));
        let known = |core: &SimCore| Some(core.catalog.borrow().topic(topic)?.partitions.clone());
        let with_cores = |partition: Partition| {
            let holds = |core: &&SimCore| core.partition(partition.group).is_some();
            let cores = cores.iter().filter(holds).cloned().collect();
            (partition, cores)
        };
        cores.iter().find_map(known).into_iter().flatten().map(with_cores).collect()
    }

    pub(super) fn inject_faults(&self) {
        let Schedule { seed, nodes, cores, .. } = &self.nodes.schedule;
        let mut rng = ScheduleRng::new(seed ^ 0x6261_6e6b);
        for _ in 0..12 + rng.below(8) {
            self.nodes.run_for(Duration::from_millis(20 + rng.below(1_200)));
            self.note_recoveries();
            match rng.below(19) {
                0..=2 => {
                    self.transfer_leadership(rng.any(&[LEDGER, "bank.accounts", "bank.accounts"]))
                }
                3 => self.change_index(rng.one_in(3)),
                4 | 5 => self.nodes.perform(&Fault::Heal),
                6 | 7 => self.nodes.perform(&Fault::UpAll),
                8..=10 => self.kill_during_commit(&mut rng),
                _ if nodes.len() == 1 => self.kill_during_commit(&mut rng),
                _ => self.nodes.perform(&match fault(nodes, *cores, &mut rng) {
                    Fault::JumpClock(node, ms) => Fault::JumpClock(node, ms % 500),
                    Fault::Clog(from, to, delay) => Fault::Clog(from, to, delay.min(DELAY_MAX)),
                    other => other,
                }),
            }
        }
    }

    /// Kills the router of the next commit, or any node, a few steps after the commit has begun.
    fn kill_during_commit(&self, rng: &mut ScheduleRng) {
        self.nodes.perform(&Fault::UpAll);
        self.workload.last_router.set(None);
        for _ in 0..3_000 {
            self.nodes.run_for(Duration::from_millis(1));
            if let Some(router) = self.workload.last_router.get() {
                let victim = rng.any(&[&[router, router], &self.nodes.schedule.nodes[..]].concat());
                self.nodes.run_for(Duration::from_micros(rng.below(3_000)));
                self.nodes.perform(&rng.any(&[Fault::Kill as fn(_) -> _, Fault::Crash])(victim));
                return self.nodes.history.mark("kills during commits");
            }
        }
    }

    /// Returns the ids in the projection, in order, once it has caught up.
    pub(super) fn projected_ids(&self) -> Vec<u64> {
        self.on_any_core("the projection has caught up", async |core| {
            let deadline = Some(core.rt.mono() + DELAY_MAX.as_nanos() as u64);
            let (caller, name) = (Caller { deadline, ..Caller::default() }, projection());
            let documents = core.documents(&caller);
            Projections::new(&core, &caller)
                .change_projection(&name, None, ProjectionChange::Wait)
                .await
                .ok()?;
            let options = ReadOptions { concern: ReadConcern::Linearizable, ..<_>::default() };
            let query = documents.queries().find(&name, &Find::default(), &options).await.ok()?;
            let batch = documents.queries().open(query, CursorOptions::default()).await.ok()?;
            let ids =
                batch.documents.iter().flat_map(|it| it.get("ids").unwrap().as_array().unwrap());
            let mut ids = Vec::from_iter(ids.map(|id| id.as_i64().unwrap() as u64));
            ids.sort_unstable();
            Some(ids)
        })
    }

    /// Checks that each offset before the group's was processed once.
    pub(super) fn check_offsets(&self) {
        let processed = self.on_any_core("the offsets are read", async |core| {
            let (caller, find) =
                (Caller::default(), Find { sort: doc! {"offset": 1}, ..<_>::default() });
            let options = ReadOptions { concern: ReadConcern::Linearizable, ..<_>::default() };
            let query =
                core.documents(&caller).queries().find(&consumed(), &find, &options).await.ok()?;
            let batch = core
                .documents(&caller)
                .queries()
                .open(query, CursorOptions::default())
                .await
                .ok()?;
            batch.documents.iter().map(|it| it.get("offset")?.as_i64()).collect::<Option<Vec<_>>>()
        });
        let count = processed.len() as u64;
        assert_eq!(processed, Vec::from_iter(0..count as i64));
        self.on_any_core("the group's offset follows its documents", |core| async move {
            let request = FetchOffsets { group: GROUP.into(), partitions: Vec::new() };
            let committed = core.fetch_offsets(request).await.ok()?.offsets.pop();
            (committed.map_or(0, |it| it.offset) == count).then_some(())
        });
    }

    fn note_recoveries(&self) {
        let cores = self.nodes.cores.all();
        if cores.iter().any(|(_, core)| core.shards.snapshot().transactions_recovered > 0) {
            self.nodes.history.mark("transactions completed by a shard");
        }
    }

    fn transfer_leadership(&self, topic: &str) {
        for (Partition { group, log_dir, .. }, cores) in self.replicas(topic) {
            for core in cores {
                let driver = core.log_dirs.driver(log_dir).unwrap().clone();
                let (marks, random) = (Rc::clone(&self.nodes.history), self.nodes.sim.below(6));
                core.rt.spawn("transfer", SchedulingClass::Serve, async move {
                    let voters = driver.members(group).map(|it| it.conf.voters).unwrap_or_default();
                    if voters.get(random as usize).is_some_and(|to| driver.transfer(group, *to)) {
                        marks.mark("leadership transfers");
                    }
                });
            }
        }
    }

    /// Starts to create or to drop an index whose keys change with each transfer.
    fn change_index(&self, drops: bool) {
        let Some((_, core)) = self.nodes.cores.all().pop() else { return };
        core.rt.clone().spawn("change an index", SchedulingClass::Serve, async move {
            let (caller, spec) =
                (Caller::default(), doc! {"name": "n", "key": {"number": 1, "balance": 1}});
            let (documents, index) = (core.documents(&caller), Index::parse(&spec, None).unwrap());
            // The reads check the index, whatever the outcome.
            let _ = match drops {
                true => documents.indexes().drop_indexes(&namespace(), vec!["n".into()]).await,
                false => documents.indexes().create_indexes(&namespace(), &[index]).await.map(drop),
            };
        });
    }

    /// Removes all faults, waits until every client commits again, and stops the clients.
    pub(super) fn heal(&self) {
        self.nodes.stop_faults();
        let (before, marks) = (self.workload.acknowledged.clone(), &self.nodes.history);
        self.until("all clients commit again", || {
            let mut counts = self.workload.acknowledged.iter().zip(&before);
            counts.all(|(now, before)| now > before)
        });
        marks.stopping.set(true);
        self.until("the clients have stopped", || marks.busy.get() == 0);
        // Changes of names have no deadline, and go on after their client has stopped.
        self.until("no name is changing", || Rc::strong_count(&self.workload.name_changes) == 1);
    }

    pub(super) fn check(&self) -> Outcome {
        self.until("all transactions have ended", || self.are_stores_equal());
        self.note_recoveries();
        let (accounts, mut ledger) = (self.accounts(), self.ledger());
        self.workload.history.borrow().check(&accounts, &ledger);
        self.check_offsets();
        let receipts = self.on_any_core("the receipts are read", |core| {
            let command =
                Command { core, caller: Caller::default(), workload: self.workload.clone() };
            async move { command.all_receipts().await.ok() }
        });
        let committed = accounts.iter().flat_map(|it| it.list.clone()).collect();
        self.workload.receipts.borrow().check(
            &receipts,
            &self.workload.history.borrow(),
            &committed,
        );
        ledger.sort_unstable();
        assert_eq!(self.projected_ids(), ledger, "the projection differs from the ledger");
        for found in self.records("bank.accounts") {
            let change = record::Change::decode(&found).unwrap();
            if change.kind.changes_document()
                && change.committed.is_some_and(|it| it.time == change.time)
            {
                self.nodes.history.mark("transfers in one entry");
            }
        }
        (self.nodes.history.marks.borrow().clone(), self.nodes.sim.trace_hash())
    }

    pub(super) fn accounts(&self) -> Vec<Account> {
        self.on_any_core("the accounts are read", async |core| {
            let (caller, find) =
                (Caller::default(), Find { sort: doc! {"_id": 1}, ..<_>::default() });
            let options = ReadOptions { concern: ReadConcern::Linearizable, ..<_>::default() };
            let query =
                core.documents(&caller).queries().find(&namespace(), &find, &options).await.ok()?;
            let batch = core
                .documents(&caller)
                .queries()
                .open(query, CursorOptions::default())
                .await
                .ok()?;
            Some(Vec::from_iter(batch.documents.iter().map(Account::of)))
        })
    }

    /// Returns the ids of the events, in order within each partition.
    pub(super) fn ledger(&self) -> Vec<u64> {
        let id_of = |event: millpond_batch::Record| {
            serde_json::from_slice::<serde_json::Value>(&event.value?).ok()?["id"].as_u64()
        };

        Vec::from_iter(self.records(LEDGER).into_iter().map(|it| id_of(it).unwrap()))
    }

    /// Whether the replicas of each shard have applied its whole log, and have nothing prepared.
    pub(super) fn are_stores_equal(&self) -> bool {
        self.replicas("bank.accounts").into_iter().all(|(Partition { group, .. }, cores)| {
            let read = |core: &SimCore| {
                let (end, own) = (core.partition(group)?.state().ok()?.end_offset, Rc::clone(core));
                let contents = self.on(core, async move { own.shards.contents(group).await })??;
                (contents.state.end == end && contents.prepared == 0).then_some(contents)
            };
            let all = Vec::from_iter(cores.iter().map_while(read));
            let is_final = all.len() == self.nodes.schedule.nodes.len()
                && all.iter().all(|it| it.state.end == all[0].state.end);
            for store in all.iter().filter(|_| is_final) {
                assert!(store.documents == all[0].documents, "the replicas' documents differ");
                assert_eq!(store.state.totals.documents, store.documents.len() as u64);
                assert!(index_entries(store) == index_entries(&all[0]), "their indexes differ");
            }
            is_final
        })
    }

    /// Returns the records of a topic, from the leader of each partition.
    pub(super) fn records(&self, topic: &str) -> Vec<millpond_batch::Record> {
        let of_partition = |Partition { group, .. }: Partition| {
            self.on_any_core("the log is read", move |core| async move {
                let partition = core.partition(group)?;
                partition.confirm().await.ok()?;
                let (end, mut next, mut all) =
                    (partition.state().ok()?.high_watermark, Offset(0), Vec::new());
                while next < end {
                    let read =
                        partition.log.read(group, next, ReadLimits { bytes_max: 1 << 20, end });
                    let read = read.await.ok()?;
                    for batch in &read.batches {
                        all.extend(
                            records(batch, DecompressLimits::default())
                                .unwrap()
                                .map(Result::unwrap),
                        );
                    }
                    next = read.next;
                }
                Some(all)
            })
        };
        self.replicas(topic)
            .into_iter()
            .flat_map(|(partition, _)| of_partition(partition))
            .collect()
    }
}
