//! Catch-up of lagging replicas without other faults: the rate limit applies even to entries in
//! memory. `cluster` covers catch-up under faults.

use crate::support::{NODES, Setup, batch};
use millpond_batch::Header;
use millpond_log::{Log, LogConfig};
use millpond_raft::{Counters, Driver, RaftConfig};
use millpond_runtime::{
    GroupId, NodeId, Rt, Runtime,
    sim::{FaultPlan, Sim, SimConfig},
};
use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

const GROUP: GroupId = GroupId(1);
const BATCH_BYTES: usize = 64 << 10;
/// Time limit for catching up.
const TIMEOUT: Duration = Duration::from_secs(20);

type Nodes = Rc<RefCell<BTreeMap<NodeId, (Log, Driver)>>>;

struct Cluster {
    sim: Sim,
    setup: Setup,
    nodes: Nodes,
}

impl Cluster {
    fn new(seed: u64) -> Self {
        Self::with(seed, RaftConfig::default())
    }

    fn with(seed: u64, raft: RaftConfig) -> Self {
        Self::of(seed, Setup { raft, ..Setup::default() })
    }

    fn of(seed: u64, setup: Setup) -> Self {
        let sim = Sim::new(SimConfig { seed, faults: FaultPlan::none() });
        let this = Self { sim, setup, nodes: Rc::default() };
        NODES.iter().for_each(|node| this.boot(*node));
        this.sim.run_for(Duration::from_secs(2)).unwrap();
        this
    }

    fn boot(&self, me: NodeId) {
        let nodes = Rc::clone(&self.nodes);
        self.setup.boot(&self.sim, me, move |log, driver| {
            drop(nodes.borrow_mut().insert(me, (log, driver)))
        });
    }

    fn leader(&self) -> NodeId {
        let nodes = self.nodes.borrow();
        nodes
            .iter()
            .find(|(_, (_, driver))| driver.status(GROUP).is_some_and(|s| s.leads))
            .map(|(node, _)| *node)
            .unwrap()
    }

    /// Writes `bytes` in batches a few milliseconds apart.
    fn write(&self, leader: NodeId, bytes: usize) {
        let driver = self.nodes.borrow()[&leader].1.clone();
        let write = |rt: Runtime| async move {
            for _ in 0..bytes / BATCH_BYTES {
                let batch = batch(&[7; BATCH_BYTES - 200]);
                let header = Header::parse(&batch).unwrap();
                driver.propose(GROUP, batch, &header).unwrap().committed().await.unwrap();
                rt.sleep(Duration::from_millis(4)).await;
            }
        };
        self.sim.block_on(leader, write).unwrap();
    }

    /// Writes `bytes` while a follower is down and `more` after its restart. Returns the time it
    /// then needs to catch up, at most [`TIMEOUT`].
    fn catches_up(&self, bytes: usize, more: usize) -> Duration {
        let leader = self.leader();
        let away = NODES.into_iter().find(|node| *node != leader).unwrap();
        self.sim.crash(away);
        self.nodes.borrow_mut().remove(&away);
        self.write(leader, bytes);
        let log = self.nodes.borrow()[&leader].0.clone();
        assert_eq!(log.first_in_memory(GROUP).unwrap().0, 1, "all of it is in memory");
        self.sim.restart(away);
        self.boot(away);
        self.write(leader, more);
        let step = Duration::from_millis(10);
        let (end, _) = log.end_of(GROUP).unwrap();
        let has = || {
            self.nodes
                .borrow()
                .get(&away)
                .and_then(|(log, _)| log.end_of(GROUP))
                .is_some_and(|(last, _)| last >= end)
        };
        let mut took = Duration::ZERO;
        while !has() && took < TIMEOUT {
            self.sim.run_for(step).unwrap();
            took += step;
        }
        took
    }
}

#[test]
fn catch_up_from_memory_is_rate_limited() {
    let bytes = 16 << 20;
    let cluster = Cluster::new(1);
    let rate = cluster.setup.raft.catch_up_bytes_per_second;
    let took = cluster.catches_up(bytes, 0);
    assert!(took.as_secs_f64() > bytes as f64 / rate as f64, "{bytes} bytes in {took:?}");
    assert!(took.as_secs_f64() < 4.0 * bytes as f64 / rate as f64, "{bytes} bytes in {took:?}");
}

#[test]
fn backlog_below_one_chunk_is_not_throttled() {
    let took = Cluster::new(2).catches_up(3 * BATCH_BYTES, 0);
    assert!(took < Duration::from_millis(300), "{took:?}");
}

/// The median over several runs. How a run goes depends on which message comes first, and a few
/// take ten times as long (see `docs/known-issues.md`).
fn median(run: impl Fn(u64) -> Duration) -> Duration {
    let mut took: Vec<Duration> = (0..9).map(run).collect();
    took.sort_unstable();
    took[took.len() / 2]
}

#[test]
fn unthrottled_traffic_does_not_count_against_limit() {
    let rate = 1 << 20;
    // Writes exceed the catch-up rate, so the follower is unthrottled and nearly caught up when
    // they end.
    let took = median(|seed| {
        Cluster::with(seed, RaftConfig { catch_up_bytes_per_second: rate, ..RaftConfig::default() })
            .catches_up(2 << 20, 64 << 20)
    });
    assert!(took < Duration::from_secs(6), "{took:?}");
}

/// One message may exceed the log's current capacity.
#[test]
fn follower_accepts_the_entries_that_fit() {
    let setup = Setup::default();
    let log = LogConfig {
        commit_bytes_max: 256 << 10,
        unsynced_bytes_max: 512 << 10,
        ..setup.log.clone()
    };
    let raft = RaftConfig { catch_up_bytes_per_second: 256 << 20, ..RaftConfig::default() };
    assert!(raft.message_bytes_max > log.unsynced_bytes_max);
    let refused = std::cell::Cell::new(0);
    let took = median(|seed| {
        let cluster =
            Cluster::of(seed, Setup { log: log.clone(), raft: raft.clone(), ..setup.clone() });
        let took = cluster.catches_up(8 << 20, 0);
        let counters: Vec<Counters> =
            cluster.nodes.borrow().values().map(|(_, driver)| driver.counters()).collect();
        assert!(
            counters.iter().all(|c| c.restarts == 0),
            "seed {seed}: a replica restarted instead of waiting for capacity"
        );
        refused.set(refused.get() + counters.iter().map(|c| c.refused).sum::<u64>());
        took
    });
    assert!(refused.get() > 0, "no entry was rejected, so the test is vacuous");
    assert!(took < Duration::from_secs(2), "{took:?}");
}
