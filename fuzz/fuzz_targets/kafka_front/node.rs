//! A simulated single-core node with the production startup path, and its invariants.

use millpond::boot::{self, Start, Started};
use millpond_log::LogConfig;
use millpond_node::{
    NodeConfig, Shared,
    config::{Security, TopicDefaults},
    mesh,
};
use millpond_runtime::{CoreId, NodeId, Runtime, mailbox::mailbox, sim::Sim};
use std::{
    cell::RefCell,
    future::{Future, pending},
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

const SERVER: NodeId = NodeId(1);
const CLIENT: NodeId = NodeId(2);
const PORT: u16 = 7400;
/// Minimum memory budget of a core.
const MEMORY_BYTES: usize = 64 << 20;
/// Per-partition allowance for unaccounted memory and simulated disk contents, in bytes.
const PARTITION_BYTES: usize = 16 << 10;
/// Time within which all requests finish. A JoinGroup may wait for half an hour.
const IDLE_WITHIN: Duration = Duration::from_secs(2 * 3600);

fn config() -> NodeConfig {
    NodeConfig {
        data: PathBuf::from("/data"),
        listen: SocketAddr::from(([0, 0, 0, 0], PORT)),
        advertise: "localhost".into(),
        log: LogConfig {
            journal_file_bytes: 1 << 20,
            journal_files_max: 4,
            commit_bytes_max: 1 << 16,
            disk_reserve_bytes: 0,
            ..LogConfig::default()
        },
        raft: millpond_raft::RaftConfig::default(),
        ip: IpAddr::from([10, 0, 0, 1]),
        tls: false,
        authenticate: false,
        fake_credentials: millpond_metadata::security::FakeCredentials::new(&[0; 32]),
        rack: String::new(),
        join: Vec::new(),
        replace: None,
        // Otherwise the node refuses clients while it listens for a previous cluster.
        new_cluster: true,
        memory_bytes: MEMORY_BYTES,
        retention: millpond_coordinator::Retention::default(),
        topics: TopicDefaults::default(),
        documents: millpond_node::config::DocumentConfig::default(),
        verify_every: None,
        trust_clock: false,
        region_delay: std::time::Duration::ZERO,
        region_journal_bytes_max: None,
        release: millpond_metadata::catalog::Release::current(),
        connections_max: 10,
        mongo: Default::default(),
        security: Security::default(),
    }
}

/// A single-core node in the simulator.
pub(crate) struct Node {
    sim: Sim,
    begun: Rc<RefCell<Option<Started>>>,
}

impl Node {
    /// Starts a node and waits until it serves.
    pub(crate) fn start() -> Self {
        let (sim, begun) = (Sim::new(1), Rc::new(RefCell::new(None)));
        let here = Rc::clone(&begun);
        sim.node(SERVER).start(CoreId(0), move |rt| async move {
            let (calls, called) = mailbox(mesh::DEPTH);
            let start = Start {
                config: Arc::new(config()),
                shared: Arc::new(Shared::new()),
                calls: called,
                mesh: vec![calls],
                busy: |_| 0,
                objects: Arc::new(|_, _| Rc::new(millpond_repository::MemoryObjects::default())),
            };
            let started = boot::begin(rt, start).await.expect("a first start");
            *here.borrow_mut() = Some(started.expect("startup is not interrupted"));
            pending().await
        });
        sim.run_until(|| begun.borrow().is_some(), Duration::from_secs(60)).expect("it starts");
        Self { sim, begun }
    }

    /// Runs the clients to completion.
    pub(crate) fn run<F: Future<Output = ()> + 'static>(
        &self,
        clients: impl FnOnce(Runtime, SocketAddr) -> F,
    ) {
        let at = self.sim.node(SERVER).addr(PORT);
        self.sim.block_on(CLIENT, |rt| clients(rt, at)).expect("clients come to their end");
        assert!(self.sim.node(SERVER).is_up(), "the node went down: {:?}", self.sim.halted(SERVER));
    }

    /// Asserts that the frontend eventually has no connections and holds no memory.
    pub(crate) fn check_idle(&self) {
        let is = || {
            self.begun
                .borrow()
                .as_ref()
                .map(|begun| (begun.frontend.connections(), begun.frontend.memory_used()))
        };
        let quiet = self.sim.run_until(|| is() == Some((0, 0)), IDLE_WITHIN);
        quiet.unwrap_or_else(|stopped| {
            panic!("connections and bytes that are left: {:?}, {stopped}", is())
        });
    }

    /// Asserts that `peak` bytes are within the budget.
    pub(crate) fn check_memory(&self, peak: usize) {
        let partitions = self
            .begun
            .borrow()
            .as_ref()
            .map_or(0, |begun| begun.core.catalog.borrow().partitions());
        assert!(
            peak <= MEMORY_BYTES + partitions * PARTITION_BYTES,
            "{peak} bytes were taken, with {partitions} partitions"
        );
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Break the reference cycle between the node and the simulation.
        self.begun.borrow_mut().take();
    }
}
