//! Lease reads: they need no quorum round trip, and the lease expires before another leader is
//! elected.

use crate::support::{NODES, Setup, batch, id};
use millpond_batch::Header;
use millpond_raft::{Driver, RaftConfig};
use millpond_runtime::{
    GroupId, NodeId, Rt, SchedulingClass,
    sim::{FaultPlan, Sim, SimConfig},
};
use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

const GROUP: GroupId = GroupId(1);
/// Polling interval.
const STEP: Duration = Duration::from_millis(5);

type Drivers = Rc<RefCell<BTreeMap<NodeId, Driver>>>;

struct Cluster {
    sim: Sim,
    drivers: Drivers,
    lease_nodes: Vec<NodeId>,
}

impl Cluster {
    /// Starts a cluster with leases enabled on `lease_nodes` and waits for a leader. Clocks drift
    /// by up to 5%.
    fn new(seed: u64, lease_nodes: &[NodeId]) -> Self {
        let faults = FaultPlan { mono_drift: 0.05, ..FaultPlan::none() };
        let this = Self {
            sim: Sim::new(SimConfig { seed, faults }),
            drivers: Rc::default(),
            lease_nodes: lease_nodes.to_vec(),
        };
        NODES.iter().for_each(|me| this.boot(*me));
        this.sim.run_for(Duration::from_secs(3)).unwrap();
        this
    }

    fn boot(&self, me: NodeId) {
        let drift = self.lease_nodes.contains(&me).then_some(11);
        // Quiescence is off, so that only a partitioned replica times out on the leader.
        let raft = RaftConfig {
            lease_drift_percent: drift,
            quiesce_ticks: usize::MAX,
            eager_commit_below: u64::MAX,
            ..RaftConfig::default()
        };
        let drivers = Rc::clone(&self.drivers);
        Setup { raft, ..Setup::default() }
            .boot(&self.sim, me, move |_, driver| drop(drivers.borrow_mut().insert(me, driver)));
    }

    /// Returns the nodes that consider themselves serving leaders.
    fn leaders(&self) -> Vec<NodeId> {
        let drivers = self.drivers.borrow();
        drivers
            .iter()
            .filter(|(_, driver)| driver.status(GROUP).is_some_and(|status| status.serves))
            .map(|(node, _)| *node)
            .collect()
    }

    fn leader(&self) -> NodeId {
        *self.leaders().first().expect("a leader exists")
    }

    fn driver(&self, node: NodeId) -> Driver {
        self.drivers.borrow()[&node].clone()
    }

    /// Performs a linearizable read and returns whether it used the lease.
    fn reads(&self, node: NodeId) -> bool {
        let (driver, before) = (self.driver(node), self.driver(node).counters().lease_reads);
        let read = driver.clone();
        let result =
            self.sim.block_on(node, |_| async move { read.read_index(GROUP).await }).unwrap();
        assert!(result.is_ok(), "the read succeeds");
        driver.counters().lease_reads > before
    }

    /// Starts a read on a partitioned leader, which only a lease can serve, and advances one step.
    /// Returns whether another leader exists, and asserts that the lease is not used in that case.
    fn reads_by_lease_beside_another(&self, old: NodeId, seed: u64) -> bool {
        let driver = self.driver(old);
        let (leased, read) = (driver.counters().lease_reads, driver.clone());
        driver.rt().spawn("reads", SchedulingClass::Serve, async move {
            let _ = read.read_index(GROUP).await;
        });
        let others = self.leaders().into_iter().any(|node| node != old);
        self.sim.run_for(STEP).unwrap();
        let by_lease = driver.counters().lease_reads > leased;
        assert!(!(by_lease && others), "seed {seed}: lease read while another leader exists");
        others
    }
}

#[test]
fn quorum_read_grants_lease_for_later_reads() {
    let cluster = Cluster::new(1, &NODES);
    let leader = cluster.leader();
    assert!(!cluster.reads(leader), "the first read needs a quorum");
    let mut by_lease = 0;
    for _ in 0..50 {
        by_lease += u64::from(cluster.reads(leader));
        cluster.sim.run_for(STEP).unwrap();
    }
    assert_eq!(by_lease, 50, "reads use the lease for 250 ms");
    cluster.sim.run_for(Duration::from_millis(100)).unwrap();
    assert!(!cluster.reads(leader), "the lease expires after 311 ms");
    let follower = *NODES.iter().find(|node| **node != leader).unwrap();
    assert!(!cluster.reads(follower) && !cluster.reads(follower), "followers have no lease");
}

/// Followers may serve committed entries before the leader's disk has synced them. A later lease
/// read must see at least as much.
#[test]
fn lease_read_sees_everything_followers_applied() {
    for seed in 0..8 {
        let cluster = Cluster::new(seed, &NODES);
        let leader = cluster.leader();
        cluster.reads(leader);
        cluster.sim.node(leader).disk().slow_down(100);
        let batch = batch(b"value");
        let header = Header::parse(&batch).unwrap();
        let _proposed = cluster.driver(leader).propose(GROUP, batch, &header).unwrap();
        let applied = |node: NodeId| cluster.driver(node).status(GROUP).unwrap().applied;
        let known = || NODES.into_iter().map(applied).max().unwrap();
        while known() <= applied(leader) {
            cluster.sim.run_for(Duration::from_micros(100)).unwrap();
        }
        let (known, driver, before) =
            (known(), cluster.driver(leader), cluster.driver(leader).counters().lease_reads);
        let read = driver.clone();
        let index =
            cluster.sim.block_on(leader, |_| async move { read.read_index(GROUP).await }).unwrap();
        assert!(
            index.unwrap() >= known,
            "seed {seed}: followers have applied {known}, but the leader returned {index:?}"
        );
        assert!(
            driver.counters().lease_reads > before,
            "seed {seed}: the lease was not used, so the test is vacuous"
        );
    }
}

#[test]
fn leases_require_support_on_all_nodes() {
    for lease_nodes in [&NODES[..0], &NODES[..1], &NODES[1..]] {
        let cluster = Cluster::new(2, lease_nodes);
        let leader = cluster.leader();
        assert!((0..10).all(|_| !cluster.reads(leader)), "{lease_nodes:?}");
    }
}

/// The leader is fully partitioned. Its clock may be the slowest, and those of the others the
/// fastest.
#[test]
fn lease_expires_before_new_leader_is_elected() {
    const SEEDS: u64 = 10;
    let mut held = 0;
    for seed in 0..SEEDS {
        let cluster = Cluster::new(seed, &NODES);
        let old = cluster.leader();
        cluster.reads(old);
        for other in NODES.into_iter().filter(|node| *node != old) {
            cluster.sim.cut(old, other);
            cluster.sim.cut(other, old);
        }
        let driver = cluster.driver(old);
        let before = driver.counters().lease_reads;
        for _ in 0..600 {
            if cluster.reads_by_lease_beside_another(old, seed) {
                break;
            }
        }
        held += driver.counters().lease_reads - before;
        assert!(
            cluster.leaders().iter().any(|node| *node != old),
            "seed {seed}: a new leader is eventually elected"
        );
    }
    assert!(held > 40 * SEEDS, "too few lease reads: {held} in {SEEDS} runs");
}

#[test]
fn leadership_transfer_revokes_lease() {
    let cluster = Cluster::new(3, &NODES);
    let from = cluster.leader();
    let to = *NODES.iter().find(|node| **node != from).unwrap();
    cluster.reads(from);
    assert!(cluster.reads(from), "the leader has a lease");
    // The target has the whole log but receives no messages.
    cluster.sim.cut(from, to);
    let driver = cluster.driver(from);
    assert!(driver.transfer(GROUP, id(GROUP, to)));
    cluster.sim.run_for(Duration::from_secs(2)).unwrap();
    assert!(!driver.is_transferring(GROUP), "the transfer timed out");
    if cluster.leader() == from {
        assert!(
            (0..5).all(|_| !cluster.reads(from)),
            "the transfer message may still be delivered"
        );
    }
}

/// One follower has long been partitioned and requests votes. The other restarts and forgets its
/// leader, while a lease based on its last response may still be valid.
#[test]
fn restarted_replica_waits_before_voting() {
    for seed in 0..8 {
        let cluster = Cluster::new(seed, &NODES);
        let old = cluster.leader();
        let others: Vec<NodeId> = NODES.into_iter().filter(|node| *node != old).collect();
        let (partitioned, restarted) = (others[0], others[1]);
        let cut = |other: NodeId| {
            cluster.sim.cut(old, other);
            cluster.sim.cut(other, old);
        };
        cut(partitioned);
        cluster.sim.run_for(Duration::from_secs(2)).unwrap();
        cluster.reads(old);
        cut(restarted);
        cluster.sim.crash(restarted);
        cluster.drivers.borrow_mut().remove(&restarted);
        cluster.sim.restart(restarted);
        cluster.boot(restarted);
        for _ in 0..400 {
            // Campaign as a node does when it needs a leader immediately.
            cluster.driver(partitioned).campaign(GROUP);
            if cluster.reads_by_lease_beside_another(old, seed) {
                break;
            }
        }
        assert!(
            cluster.leaders().iter().any(|node| *node != old),
            "seed {seed}: a new leader is eventually elected"
        );
    }
}
