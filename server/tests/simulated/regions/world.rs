//! The nodes of all regions: their start, the commands of their operator, and their faults.

use super::{
    documents::namespace,
    plan::{Content, Plan, SUBJECTS, Step, Subject},
    workload::{Client, SimCore, Verdict, Workload},
};
use crate::{
    env,
    nodes::{CLIENTS, Nodes},
    schedule::{Fault, Schedule},
    wait::{POLL, Wait},
};
use millpond_bson::{Document, doc};
use millpond_metadata::catalog::regions::{Mode, RegionMap};
use millpond_node::{NodeConfig, meta::Change};
use millpond_regions::{RegionCommand, Regions};
use millpond_router::Caller;
use millpond_runtime::{CoreId, Nanos, NodeId, Rt, Runtime, SchedulingClass, sim::FaultPlan};
use millpond_store::StoreConfig;
use millpond_wire::messages::{AlterTopic, CreateTopic, Setting};
use std::{collections::BTreeSet, fmt::Debug, net::SocketAddr, rc::Rc, time::Duration};

/// Interval at which the maps are searched for a lost region. None is back that soon.
const WATCH: Duration = Duration::from_millis(20);
/// How long a founder refuses clients, because another cluster might expect it.
const BOOTSTRAP: Duration = Duration::from_millis(2_600);
/// How long a log that is compacted keeps every change. The retries of a write end before.
const HISTORY: Duration = Duration::from_secs(6);
/// Time within which an outage or a switchover begins to move a home, if it does.
const MOVE_WITHIN: Duration = Duration::from_millis(3_500);

pub(super) struct World {
    pub(super) nodes: Nodes,
    pub(super) workload: Rc<Workload>,
}

fn shrink(config: &mut NodeConfig) {
    config.log.journal_file_bytes = 512 << 10;
}

fn shrink_unevenly(config: &mut NodeConfig) {
    let is_first = config.advertise.ends_with(".1");
    config.log.journal_file_bytes = if is_first { 2 << 20 } else { 512 << 10 };
}

fn shrink_journal(config: &mut NodeConfig) {
    shrink(config);
    config.region_journal_bytes_max = Some(128 << 10);
}

fn shrink_history(config: &mut NodeConfig) {
    shrink(config);
    config.documents.store = Some(StoreConfig { memtable_bytes: 8 << 10, ..StoreConfig::tiny() });
    config.documents.snapshot_window = HISTORY / 2;
    config.log.flush_threshold_bytes = 2 << 10;
    config.log.history_min = HISTORY;
    config.log.history_disk_millionths = 0;
}

fn name_of(region: u8) -> String {
    format!("region-{region}")
}

/// Creates a topic or a collection. It can be repeated.
async fn create(core: SimCore, subject: Subject, plan: Plan) -> Result<(), String> {
    let (caller, partitions) = (Caller::default(), plan.partitions);
    if subject.content == Content::Records {
        // The records' timestamps are those of the start, and clocks may be set back.
        let (name, value) = ("message.timestamp.after.max.ms".into(), i64::MAX.to_string());
        let topic = CreateTopic {
            name: subject.name.into(),
            partitions,
            settings: vec![Setting { name, value, ..Setting::default() }],
            if_not_exists: true,
            ..CreateTopic::default()
        };
        return core.change(Change::Create(topic)).await.map(drop).map_err(|it| it.message);
    }
    let (documents, name) = (core.documents(&caller), namespace(subject.name));
    let created = match partitions.into() {
        1 => documents.namespaces().create(&name, &Document::new()).await.map(drop),
        n => documents
            .namespaces()
            .shard_collection(&name, &doc! {"_id": "hashed"}, Some(n))
            .await
            .map(drop),
    };
    created.map_err(|error| error.to_string())?;
    if plan.is_compacted {
        let short =
            |name: &str| Setting { name: name.into(), value: "700".into(), ..<_>::default() };
        let settings = vec![short("segment.ms"), short("delete.retention.ms")];
        let alter = AlterTopic { name: subject.name.into(), settings, ..AlterTopic::default() };
        core.change(Change::Alter(alter)).await.map_err(|it| it.message)?;
    }
    Ok(())
}

impl Wait for World {
    const TIMEOUT: Duration = Duration::from_secs(60);

    fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    /// Lets time pass. A region that is down stays down.
    fn between_attempts(&self) {
        self.nodes.run_for(2 * POLL);
    }
}

impl World {
    /// Starts all clusters, makes regions of the founders, and creates the topics in the origin.
    pub(super) fn start(plan: &Plan) -> Self {
        let this = Self::empty(plan);
        for subject in SUBJECTS {
            this.in_region(plan.origin, subject.name, |core| create(core, subject, plan.clone()));
        }
        this
    }

    /// The same without topics.
    pub(super) fn empty(plan: &Plan) -> Self {
        let schedule = Schedule {
            seed: plan.seed,
            nodes: (0..plan.regions).flat_map(|region| plan.nodes_of(region)).collect(),
            cores: plan.cores,
            partitions: 0,
            leases: plan.seed % 3 == 1,
            steps: Vec::new(),
        };
        let adjust = match plan {
            Plan { is_compacted: true, .. } => shrink_history,
            Plan { is_uneven: true, .. } => shrink_unevenly,
            Plan { has_small_journal: true, .. } => shrink_journal,
            _ => shrink,
        };
        let mut nodes = Nodes::new(&schedule, adjust);
        nodes.region_delay = plan.delay;
        let workload = Rc::new(Workload {
            plan: plan.clone(),
            cores: Rc::clone(&nodes.cores),
            marks: Rc::clone(&nodes.history),
            history: Default::default(),
            was_lost: false.into(),
        });
        let this = Self { nodes, workload };
        schedule.nodes.iter().for_each(|node| this.nodes.boot(*node));
        this.until("all nodes have started", || {
            let count = this.nodes.cores.all().len();
            (count == schedule.nodes.len() * usize::from(plan.cores)).then_some(()).ok_or(count)
        });
        this.nodes.run_for(BOOTSTRAP);
        this.spawn(0, |client| async move {
            let knows_loss = |(_, core): &(NodeId, SimCore)| {
                let catalog = core.catalog.borrow();
                catalog.regions().map.journals.values().any(|it| !it.voided.is_empty())
            };
            while !client.workload.cores.all().iter().any(knows_loss) {
                client.rt.sleep(WATCH).await;
            }
            client.workload.was_lost.set(true);
        });
        (0..plan.founders).for_each(|region| this.command(0, &this.addition_of(region)));
        this
    }

    pub(super) fn plan(&self) -> &Plan {
        &self.workload.plan
    }

    /// Returns the time of the clients.
    pub(super) fn now(&self) -> Nanos {
        self.rt().mono()
    }

    fn rt(&self) -> Runtime {
        self.nodes.sim.node(CLIENTS).rt(CoreId(0))
    }

    /// Starts a client.
    pub(super) fn spawn<F>(&self, region: u8, run: impl FnOnce(Client) -> F)
    where
        F: Future<Output = ()> + 'static,
    {
        let run = run(self.client(region));
        self.nodes.sim.node(CLIENTS).start(CoreId(0), |_| run);
    }

    pub(super) fn client(&self, region: u8) -> Client {
        Client { rt: self.rt(), workload: Rc::clone(&self.workload), region }
    }

    /// Repeats an attempt on the cores of a region until it succeeds.
    pub(super) fn in_region<T: 'static, E: Debug + 'static, F>(
        &self,
        region: u8,
        what: &str,
        attempt: impl Fn(SimCore) -> F,
    ) -> T
    where
        F: Future<Output = Result<T, E>> + 'static,
    {
        let mut turn = 0;
        self.until(what, || {
            turn += 1;
            let core = self.workload.cores_of(region).into_iter().cycle().nth(turn);
            let core = core.ok_or("no node is running")?;
            let ((sender, receiver), rt) = (tokio::sync::oneshot::channel(), core.rt.clone());
            let work = Box::pin(attempt(core));
            rt.spawn("test", SchedulingClass::Serve, async { drop(sender.send(work.await)) });
            let result = self.nodes.sim.block_on(CLIENTS, |_| receiver).unwrap();
            result.map_err(|_| "the node has stopped")?.map_err(|error| format!("{error:?}"))
        })
    }

    pub(super) fn command(&self, at: u8, command: &RegionCommand) {
        self.in_region(at, &format!("{command:?} succeeds"), |core| {
            let command = command.clone();
            async move { Regions::of(&core).change(command).await }
        });
    }

    /// Starts a command, and marks its success.
    pub(super) fn begin_command(&self, at: u8, command: RegionCommand, mark: &'static str) {
        let Some(core) = self.workload.cores_of(at).pop() else { return };
        let marks = Rc::clone(&self.nodes.history);
        core.rt.clone().spawn("command", SchedulingClass::Serve, async move {
            if Box::pin(Regions::of(&core).change(command)).await.is_ok() {
                marks.mark(mark);
            }
        });
    }

    fn addition_of(&self, region: u8) -> RegionCommand {
        let addresses = self.addresses_of(region).iter().map(ToString::to_string).collect();
        RegionCommand::Add { name: name_of(region), addresses }
    }

    pub(super) fn addresses_of(&self, region: u8) -> Vec<SocketAddr> {
        self.plan().nodes_of(region).into_iter().map(|node| self.nodes.address(node)).collect()
    }

    /// Returns the map of a region that is running.
    pub(super) fn map_in(&self, region: u8) -> RegionMap {
        let core = self.workload.cores_of(region).pop();
        core.map(|core| core.catalog.borrow().regions().map.clone()).unwrap_or_default()
    }

    /// Replicates all topics and collections.
    pub(super) fn replicate(&self) {
        for Subject { name, mode, content } in SUBJECTS {
            let policy = match content {
                Content::Sums => doc! {"policy": "fields", "counters": ["sum"], "sets": ["list"]},
                Content::Lists if mode == Mode::Active && self.plan().has_rule => {
                    doc! {"policy": "rule", "rule": "$$older"}
                }
                _ => Document::new(),
            };
            let command = RegionCommand::Replicate { topic: name.into(), mode, policy };
            self.command(self.plan().origin, &command);
        }
    }

    /// Waits until a failover of each topic is possible.
    pub(super) fn await_seeded(&self) {
        self.until("all topics are seeded", || {
            let streams = self.map_in(self.plan().origin).streams;
            let lacking = streams.into_iter().find(|(_, it)| !it.lacking.is_empty());
            lacking.map_or(Ok(()), |(name, _)| Err(name))
        });
    }

    /// Replicates, and starts the clients of all regions.
    pub(super) fn replicate_under_load(&self) {
        if self.plan().has_history {
            self.start_clients();
            self.nodes.run_for(Duration::from_millis(1_500));
            self.replicate();
        } else {
            self.replicate();
            self.await_seeded();
            self.start_clients();
        }
    }

    fn start_clients(&self) {
        for region in 0..self.plan().regions {
            for subject in SUBJECTS {
                match subject.content {
                    Content::Records => {
                        // In active mode, only the same region recognises a retry.
                        let is_usable = |it: &u8| *it == region || subject.mode != Mode::Active;
                        let usable = (0..self.plan().regions).filter(is_usable);
                        let servers = usable.flat_map(|it| self.addresses_of(it)).collect();
                        self.spawn(region, |client| client.produce_pipelined(subject, servers));
                        self.spawn(region, |client| client.produce(subject));
                    }
                    _ => self.spawn(region, |client| client.change_documents(subject)),
                }
            }
            self.spawn(region, |client| client.transact(SUBJECTS[0]));
            self.spawn(region, Client::consume);
            self.spawn(region, Client::commit);
        }
    }

    pub(super) fn inject_faults(&self) {
        if self.plan().is_noisy {
            let faults = FaultPlan { wall_jump: 0.0, disk_stall: 0.0, ..FaultPlan::survivable() };
            self.nodes.sim.set_faults(FaultPlan { link_clog: 0.0002, ..faults });
        }
        for (wait, step) in &self.plan().steps {
            self.nodes.run_for(*wait);
            self.perform(step);
        }
    }

    pub(super) fn perform(&self, step: &Step) {
        if env("SEED").is_some() {
            println!("{} ns: {step:?}", self.now());
        }
        let (nodes, plan) = (&self.nodes, self.plan());
        let on_nodes = |region, fault: &dyn Fn(NodeId) -> Fault| {
            plan.nodes_of(region).into_iter().for_each(|node| nodes.perform(&fault(node)));
        };
        let on_links = |from, to, fault: &dyn Fn(NodeId, NodeId) -> Fault| {
            plan.nodes_of(to).into_iter().for_each(|to| on_nodes(from, &|from| fault(from, to)));
        };
        match *step {
            Step::Isolate(region) => {
                nodes.history.mark("regions cut off");
                for other in (0..plan.regions).filter(|other| *other != region) {
                    on_links(region, other, &Fault::Cut);
                    on_links(other, region, &Fault::Cut);
                }
            }
            Step::Cut(from, to) => on_links(from, to, &Fault::Cut),
            Step::Delay(from, to, by) => on_links(from, to, &|from, to| Fault::Clog(from, to, by)),
            Step::Crash(region) => {
                nodes.history.mark("regions crashed");
                on_nodes(region, &Fault::Crash);
            }
            Step::Kill(region) => on_nodes(region, &Fault::Kill),
            Step::Pause(region, time) => {
                nodes.history.mark("regions paused");
                (0..plan.cores).for_each(|core| {
                    on_nodes(region, &|node| Fault::Pause(node, CoreId(core), time))
                });
            }
            Step::JumpClocks(region, ms) => on_nodes(region, &|node| Fault::JumpClock(node, ms)),
            Step::Node(ref fault) => nodes.perform(fault),
            Step::AwaitMove => self.await_move(),
            Step::Return => [Fault::Heal, Fault::UpAll].iter().for_each(|it| nodes.perform(it)),
            Step::Switchover { at, topic, to } => {
                let (topic, to) = (topic.map(String::from), name_of(to));
                self.begin_command(at, RegionCommand::Switchover { topic, to }, "switchovers");
            }
            Step::Add { at } => {
                self.begin_command(at, self.addition_of(plan.founders), "regions added");
            }
        }
    }

    fn await_move(&self) {
        let knows_move = |(_, core): &(NodeId, SimCore)| {
            core.catalog.borrow().regions().map.streams.values().any(|it| it.moving_from.is_some())
        };
        for _ in 0..MOVE_WITHIN.div_duration_f64(WATCH) as u32 {
            if self.nodes.cores.all().iter().any(knows_move) {
                return self.nodes.history.mark("faults during moves");
            }
            self.nodes.run_for(WATCH);
        }
    }

    /// Removes all faults, waits until every client writes again, and stops the clients.
    pub(super) fn heal(&self) {
        let (plan, marks) = (self.plan(), &self.nodes.history);
        self.nodes.stop_faults();
        self.perform(&Step::Return);
        (plan.founders..plan.regions).for_each(|it| self.command(0, &self.addition_of(it)));
        let (healed, committed) = (self.now(), self.workload.history.borrow().committed.clone());
        self.until("all clients make progress", || {
            let history = self.workload.history.borrow();
            let is_new = |verdict| verdict > Verdict::Acknowledged(healed);
            let new = history.writes.values().filter(|it| is_new(it.verdict));
            let done = BTreeSet::from_iter(new.map(|it| (it.region, it.subject.name)));
            let all = (0..plan.regions).flat_map(|region| SUBJECTS.map(|it| (region, it.name)));
            let mut stuck = Vec::from_iter(all.filter(|client| !done.contains(client)));
            let is_stuck = |region: &u8| history.committed.get(region) == committed.get(region);
            stuck.extend((0..plan.regions).filter(is_stuck).map(|region| (region, "commits")));
            if stuck.is_empty() { Ok(()) } else { Err((stuck, self.unsettled())) }
        });
        marks.stopping.set(true);
        self.until("the clients have stopped", || match marks.busy.get() {
            0 => Ok(()),
            busy => Err(busy),
        });
    }

    /// Returns the regions that are lost or reverting and the topics that are moving or being
    /// copied, in any region's map.
    pub(super) fn unsettled(&self) -> Vec<String> {
        let mut all = Vec::new();
        for region in 0..self.plan().regions {
            let map = self.map_in(region);
            let RegionMap { regions, streams, version, .. } = map.clone();
            let lost = regions.into_iter().filter(|(id, it)| it.is_lost || map.must_revert(*id));
            let lost = lost.map(|(_, it)| it.name);
            let moving = streams
                .into_iter()
                .filter(|(_, it)| it.moving_from.is_some() || !it.lacking.is_empty());
            let names = lost.chain(moving.map(|(name, it)| format!("{name} to {}", it.home)));
            all.extend(names.map(|name| format!("{name} in map {version} of {region}")));
        }
        all
    }
}
