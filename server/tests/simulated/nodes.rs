//! Simulated nodes, started as `millpond serve` does, and fault injection.

use crate::{
    clients,
    history::{History, TOPIC},
    rpc::{RequestError, call},
    schedule::{Fault, Schedule},
    wait::Wait,
};
use millpond::boot::{self, Start, Started};
use millpond_coordinator::Retention;
use millpond_log::LogConfig;
use millpond_metadata::security::FakeCredentials;
use millpond_node::{
    Core, NodeConfig, Shared,
    config::{Security, TopicDefaults},
    mesh,
};
use millpond_raft::RaftConfig;
use millpond_runtime::{
    CoreId, NodeId, Rt,
    mailbox::mailbox,
    sim::{FaultPlan, Sim, SimConfig},
};
use millpond_wire::messages::{
    CreateTopic, DescribeCluster, DescribeClusterReply, Kind, Setting, TopicReply,
};
use prost::Message;
use std::{
    cell::RefCell,
    collections::BTreeMap,
    net::SocketAddr,
    path::PathBuf,
    rc::{Rc, Weak},
    sync::Arc,
    time::Duration,
};

pub(crate) const PORT: u16 = 7400;
/// Host of the clients. Only network faults affect it.
pub(crate) const CLIENTS: NodeId = NodeId(90);
/// Time within which a cluster must become healthy after faults stop.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);
/// The free space below which a disk counts as full.
pub(crate) const RESERVE_BYTES: u64 = 8 << 20;
/// Startup error of a node that could not join the cluster.
const JOIN_FAILED: &str = "cannot join the cluster";

type WeakCore = Weak<Started>;

/// The cores that have started. The main task of a core holds the only strong reference.
#[derive(Default)]
pub(crate) struct RunningCores(RefCell<BTreeMap<(NodeId, CoreId), WeakCore>>);

impl RunningCores {
    /// Returns the cores that are running, each with its node.
    pub(crate) fn all(&self) -> Vec<(NodeId, Rc<Core>)> {
        let cores = self.0.borrow();
        cores
            .iter()
            .filter_map(|((node, _), c)| Some((*node, Rc::clone(&c.upgrade()?.core))))
            .collect()
    }

    /// Returns the time of the core whose clock is furthest ahead; 0 if none is running.
    pub(crate) fn now_ms(&self) -> i64 {
        self.all().iter().filter_map(|(_, core)| core.clock.cluster_ms()).max().unwrap_or(0)
    }
}

pub(crate) struct Nodes {
    pub(crate) sim: Sim,
    pub(crate) schedule: Schedule,
    pub(crate) history: Rc<History>,
    pub(crate) cores: Rc<RunningCores>,
    /// The round trip between neighbouring regions.
    pub(crate) region_delay: Duration,
    adjust: fn(&mut NodeConfig),
    /// The nodes whose disks a fault has filled.
    filled: RefCell<Vec<NodeId>>,
}

impl Nodes {
    /// Starts a healthy cluster and the client workloads.
    pub(crate) fn start(schedule: &Schedule) -> Self {
        let this = Self::bootstrap(schedule);
        this.sim.set_faults(FaultPlan::survivable());
        let (history, partitions) = (Rc::clone(&this.history), this.schedule.partitions);
        this.sim
            .node(CLIENTS)
            .start(CoreId(0), move |rt| async move { clients::start(&rt, &history, partitions) });
        this
    }

    /// Creates the hosts of nodes whose configuration passes through `adjust`.
    pub(crate) fn new(schedule: &Schedule, adjust: fn(&mut NodeConfig)) -> Self {
        let sim = Sim::new(SimConfig { seed: schedule.seed, faults: FaultPlan::none() });
        let servers = schedule.nodes.iter().map(|node| sim.node(*node).addr(PORT)).collect();
        let history = Rc::new(History::new(servers, schedule.partitions));
        let (cores, region_delay) = (Rc::default(), Duration::ZERO);
        Self {
            sim,
            schedule: schedule.clone(),
            history,
            cores,
            region_delay,
            adjust,
            filled: RefCell::default(),
        }
    }

    /// Starts a healthy cluster without clients.
    pub(crate) fn bootstrap(schedule: &Schedule) -> Self {
        Self::bootstrap_with(schedule, |_| ())
    }

    /// The same as [`Nodes::bootstrap`], for nodes whose configuration passes through `adjust`.
    pub(crate) fn bootstrap_with(schedule: &Schedule, adjust: fn(&mut NodeConfig)) -> Self {
        let this = Self::new(schedule, adjust);
        this.schedule.nodes.iter().for_each(|node| this.boot(*node));
        let count = this.schedule.nodes.len();
        this.until("all nodes have joined", || this.health(|it| has_joined(it, count)));
        this.create_topic();
        this.until("the topic is fully replicated", || this.health(is_healthy));
        this
    }

    pub(crate) fn run_for(&self, d: Duration) {
        self.sim.run_for(d).unwrap();
    }

    /// Starts a node as `millpond serve` does: the same on each core.
    pub(crate) fn boot(&self, node: NodeId) {
        let mut config = self.config(node);
        (self.adjust)(&mut config);
        let config = Arc::new(config);
        let shared = Arc::new(Shared::new());
        let (senders, receivers): (Vec<_>, Vec<_>) =
            (0..self.schedule.cores).map(|_| mailbox(mesh::DEPTH)).unzip();
        for (core, calls) in receivers.into_iter().enumerate() {
            let start = Start {
                config: Arc::clone(&config),
                shared: Arc::clone(&shared),
                calls,
                mesh: senders.clone(),
                busy: |_| 0,
                objects: Arc::new(crate::bucket::open),
            };
            let cores = Rc::clone(&self.cores);
            self.sim.node(node).start(CoreId(core as u16), |rt| async move {
                let run = async {
                    let Some(started) = boot::begin(rt.clone(), start).await?.map(Rc::new) else {
                        return Ok(());
                    };
                    cores.0.borrow_mut().insert((node, rt.core()), Rc::downgrade(&started));
                    boot::serve(&started).await
                };
                if let Err(failed) = run.await {
                    // Simulate the process exiting.
                    rt.halt(&failed.to_string());
                }
            });
        }
    }

    fn config(&self, node: NodeId) -> NodeConfig {
        let at = |node: NodeId| self.sim.node(node).addr(PORT);
        // The nodes 1 to 9 form a cluster, 11 to 19 the next, and so on.
        let cluster = self.schedule.nodes.iter().filter(|other| other.0 / 10 == node.0 / 10);
        let is_first = cluster.clone().next() == Some(&node);
        let others = cluster.filter(|other| **other != node);
        NodeConfig {
            data: PathBuf::from("/data"),
            listen: at(node),
            advertise: at(node).ip().to_string(),
            log: LogConfig {
                journal_file_bytes: 1 << 20,
                journal_files_max: 8,
                // The second node defers the flush of all topics.
                deferred_entry_bytes_min: if self.schedule.nodes.get(1) == Some(&node) {
                    1
                } else {
                    8 << 10
                },
                commit_bytes_max: 1 << 17,
                flush_threshold_bytes: 32 << 10,
                trash_step_bytes: 16 << 10,
                disk_reserve_bytes: RESERVE_BYTES,
                maintain_every: Duration::from_secs(1),
                ..LogConfig::default()
            },
            // Simulated clocks drift by up to 5% in either direction.
            raft: RaftConfig {
                lease_drift_percent: self.schedule.leases.then_some(11),
                // Every fourth seed runs as a large cluster does.
                mesh_nodes_max: if self.schedule.seed % 4 == 2 { 0 } else { 16 },
                ..RaftConfig::default()
            },
            ip: at(node).ip(),
            tls: false,
            authenticate: false,
            // With one secret, all regions would issue the same producer ids.
            fake_credentials: FakeCredentials::new(&[(node.0 / 10) as u8; 32]),
            rack: String::new(),
            join: if is_first { Vec::new() } else { others.map(|other| at(*other)).collect() },
            replace: None,
            new_cluster: false,
            trust_clock: false,
            memory_bytes: 128 << 20,
            retention: Retention::default(),
            topics: TopicDefaults::default(),
            documents: millpond_node::config::DocumentConfig::default(),
            verify_every: Some(Duration::from_secs(5)),
            region_delay: self.region_delay,
            region_journal_bytes_max: None,
            release: millpond_metadata::catalog::Release::current(),
            connections_max: 1_000,
            mongo: Default::default(),
            security: Security::default(),
        }
    }

    /// Returns the address of a node's shared port.
    pub(crate) fn address(&self, node: NodeId) -> SocketAddr {
        self.sim.node(node).addr(PORT)
    }

    /// Sends one request on a new connection, and lets time pass until it ends.
    pub(crate) fn call<M: Message + Default + 'static>(
        &self,
        at: SocketAddr,
        kind: Kind,
        request: impl Message + 'static,
    ) -> Result<M, RequestError> {
        let send = move |rt| async move { call(&rt, at, kind, &request, &[]).await };
        self.sim.block_on(CLIENTS, send).unwrap().map(|(reply, _)| reply)
    }

    /// Succeeds if any node's cluster description satisfies `enough`. The error has the last
    /// description.
    pub(crate) fn health(
        &self,
        enough: impl Fn(&DescribeClusterReply) -> bool,
    ) -> Result<(), String> {
        let mut last = "no node responded".to_owned();
        for at in &self.history.servers {
            match self.call(*at, Kind::DescribeCluster, DescribeCluster {}) {
                Ok(health) if enough(&health) => return Ok(()),
                Ok(health) => last = format!("{health:?}"),
                Err(_) => {}
            }
        }
        Err(last)
    }

    /// Returns each node's halt reason, if it has halted.
    pub(crate) fn halt_reasons(&self) -> Vec<Option<String>> {
        self.schedule.nodes.iter().map(|node| self.sim.halted(*node)).collect()
    }

    fn create_topic(&self) {
        let (at, partitions) = (self.history.servers[0], self.schedule.partitions);
        // The records' timestamps are those of the start, and clocks may be set back.
        let settings = vec![Setting {
            name: "message.timestamp.after.max.ms".into(),
            value: i64::MAX.to_string(),
            ..Setting::default()
        }];
        let request = CreateTopic {
            name: TOPIC.into(),
            partitions,
            replication: self.schedule.nodes.len().min(3) as u32,
            settings,
            ..CreateTopic::default()
        };
        self.call::<TopicReply>(at, Kind::CreateTopic, request).unwrap();
    }

    /// Starts a node that is down.
    pub(crate) fn up(&self, node: NodeId) {
        if self.sim.node(node).is_up() {
            return;
        }
        if let Some(why) = self.sim.halted(node) {
            assert!(why.contains(JOIN_FAILED), "node {node} halted: {why}");
            self.history.mark("failed joins");
        }
        self.sim.restart(node);
        self.boot(node);
    }

    pub(crate) fn clear_faults(&self) {
        self.sim.heal_all();
        self.filled.take().into_iter().for_each(|node| self.sim.node(node).disk().set_quota(None));
        self.schedule.nodes.iter().for_each(|node| self.sim.node(*node).disk().clear_faults());
    }

    /// Injects a fault.
    pub(crate) fn perform(&self, what: &Fault) {
        let (sim, mark) = (&self.sim, |mark| self.history.mark(mark));
        match what {
            Fault::Crash(node) => {
                mark("power cuts");
                sim.crash(*node);
            }
            Fault::Kill(node) if sim.node(*node).is_up() => {
                mark("kills");
                sim.kill(*node);
            }
            Fault::Kill(_) => {}
            Fault::CrashAtPoll(node, polls) => {
                sim.crash_at_poll(*node, sim.node(*node).polls() + polls)
            }
            Fault::KillAtPoll(node, polls) => {
                sim.kill_at_poll(*node, sim.node(*node).polls() + polls)
            }
            Fault::Cut(from, to) => {
                mark("cuts of links");
                sim.cut(*from, *to);
            }
            Fault::Isolate { node, inbound, outbound } => {
                mark("nodes cut off");
                for other in
                    self.schedule.nodes.iter().chain([&CLIENTS]).filter(|other| *other != node)
                {
                    if *outbound {
                        sim.cut(*node, *other);
                    }
                    if *inbound {
                        sim.cut(*other, *node);
                    }
                }
            }
            Fault::Clog(from, to, d) => sim.clog(*from, *to, *d),
            Fault::Slow(a, b, times) => {
                sim.slow_link(*a, *b, *times);
                sim.slow_link(*b, *a, *times);
            }
            Fault::Reset(a, b) => sim.reset_conns(*a, *b),
            Fault::Pause(node, core, d) => {
                mark("pauses of cores");
                sim.node(*node).pause(*core, *d);
            }
            Fault::SlowDisk(node, times) => sim.node(*node).disk().slow_down(*times),
            Fault::FillDisk(node) => {
                mark("disks filled");
                let disk = sim.node(*node).disk();
                let used: u64 = disk.files().iter().map(|(_, bytes)| bytes).sum();
                disk.set_quota(Some(used + RESERVE_BYTES - (1 << 20)));
                self.filled.borrow_mut().push(*node);
            }
            Fault::JumpClock(node, ms) => {
                mark("clock jumps");
                sim.node(*node).jump_wall(*ms);
            }
            Fault::Heal => self.clear_faults(),
            Fault::UpAll => self.schedule.nodes.iter().for_each(|node| self.up(*node)),
        }
    }
}

/// Returns whether the cluster has `count` nodes, and all are up.
pub(crate) fn has_joined(health: &DescribeClusterReply, count: usize) -> bool {
    health.nodes.len() == count && health.nodes.iter().all(|node| node.up)
}

/// Returns whether the cluster is healthy and every node has a replica of every partition.
pub(crate) fn is_fully_replicated(health: &DescribeClusterReply) -> bool {
    is_healthy(health) && health.nodes.iter().all(|node| node.replicas == health.partitions)
}

/// Returns whether all nodes are up and every partition has a leader and all replicas in sync.
pub(crate) fn is_healthy(health: &DescribeClusterReply) -> bool {
    health.nodes.iter().all(|node| node.up)
        && health.leaderless.is_empty()
        && health.under_replicated.is_empty()
}
