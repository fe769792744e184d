//! Replication of collections: large entries, building stores, first elections, snapshots of
//! compacted logs and full disks.

use crate::support::{NODES, Setup, id};
use millpond_batch::{Builder, Compression, Header, Record};
use millpond_log::{DiskUse, Floor, GroupConfig, Log};
use millpond_raft::{Driver, Membership, ProposeError};
use millpond_runtime::{CoreId, GroupId, NodeId, Offset, Rt, limits::ENTRY_BYTES_MAX, sim::Sim};
use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

const GROUP: GroupId = GroupId(1);
const SECOND: Duration = Duration::from_secs(1);
const LARGEST: usize = ENTRY_BYTES_MAX - 100;

type Node = (Log, Driver);

struct Cluster {
    sim: Sim,
    setup: Setup,
    nodes: Rc<RefCell<BTreeMap<NodeId, Node>>>,
}

fn previous(record: &Record) -> Result<Option<Offset>, String> {
    Ok(record.headers().next().ok_or("no header")?.value.map(|named| Offset(named[0].into())))
}

/// Default settings, except for a history of one second.
fn large() -> Setup {
    let mut setup = Setup { group: GroupConfig::collection(0), ..Setup::default() };
    setup.log.history_min = SECOND;
    setup
}

fn small() -> Setup {
    let mut setup = large();
    (setup.log.journal_file_bytes, setup.log.commit_bytes_max) = (1 << 20, 64 << 10);
    setup
}

impl Cluster {
    fn new(seed: u64, setup: Setup) -> Self {
        let this = Self { sim: Sim::new(seed), setup, nodes: Rc::default() };
        NODES.into_iter().for_each(|node| this.boot(node));
        this.wait(3);
        this
    }

    fn boot(&self, node: NodeId) {
        let nodes = Rc::clone(&self.nodes);
        self.setup.boot(&self.sim, node, move |log, driver| {
            drop(nodes.borrow_mut().insert(node, (log, driver)))
        });
    }

    fn crash(&self, node: NodeId) {
        self.sim.crash(node);
        self.nodes.borrow_mut().remove(&node);
    }

    fn restart(&self, node: NodeId) {
        self.sim.restart(node);
        self.boot(node);
        self.until(|| self.nodes.borrow().contains_key(&node));
    }

    fn wait(&self, seconds: u32) {
        self.sim.run_for(SECOND * seconds).unwrap();
    }

    fn until(&self, done: impl FnMut() -> bool) {
        self.sim.run_until(done, SECOND * 120).unwrap();
    }

    fn log(&self, node: NodeId) -> Log {
        self.nodes.borrow()[&node].0.clone()
    }

    fn driver(&self, node: NodeId) -> Driver {
        self.nodes.borrow()[&node].1.clone()
    }

    /// Waits for a leader and returns it, then the other nodes.
    fn roles(&self) -> [NodeId; 3] {
        let serves = |node: &NodeId| {
            self.nodes
                .borrow()
                .get(node)
                .and_then(|(_, d)| d.status(GROUP))
                .is_some_and(|s| s.serves)
        };
        self.until(|| NODES.iter().any(serves));
        let mut roles = NODES;
        roles.sort_by_key(|node| !serves(node));
        roles
    }

    /// Commits a value of `len` bytes, or a tombstone, that replaces the record at `before`.
    fn write(&self, len: Option<usize>, before: Option<u8>) -> Result<(), ProposeError> {
        let [leader, ..] = self.roles();
        let mut builder = Builder::new(Compression::None, 256);
        let headers = [(&b"m"[..], before.as_ref().map(std::slice::from_ref))];
        let now_ms = self.sim.node(leader).rt(CoreId(0)).wall_ms();
        builder.append(now_ms, Some(b"k"), len.map(|len| vec![7; len]).as_deref(), &headers);
        let batch = builder.build(None).unwrap();
        let header = Header::parse(&batch).unwrap();
        let disk = if len.is_some() { DiskUse::Normal } else { DiskUse::Reserve };
        let mut proposed = self.driver(leader).propose_with(GROUP, batch, &header, disk)?;
        self.until(|| proposed.is_decided());
        proposed.outcome().unwrap();
        Ok(())
    }

    /// Waits until a node has committed `offset`, and reads that record.
    fn record(&self, node: NodeId, offset: u64) -> Option<Record> {
        let log = self.log(node);
        self.until(|| log.state(GROUP).unwrap().high_watermark.0 > offset);
        self.sim
            .block_on(node, |_| async move { log.read_record(GROUP, Offset(offset)).await })
            .unwrap()
            .unwrap()
    }

    fn compact(&self, node: NodeId, installs: u32) {
        let offset = self.log(node).state(GROUP).unwrap().high_watermark;
        self.log(node).set_floor(GROUP, Floor { offset, installs, previous });
        self.wait(10);
    }
}

#[test]
fn largest_entry_crosses_a_slow_link_without_an_election() {
    let c = Cluster::new(1, large());
    let [leader, follower, lagging] = c.roles();
    c.crash(lagging);
    let elections = || [leader, follower].map(|node| c.driver(node).counters().elections);
    let (before, began) = (elections(), c.sim.elapsed());
    c.sim.slow_link(leader, follower, 10);
    c.write(Some(LARGEST), None).unwrap();
    let took = c.sim.elapsed() - began;
    assert!(took > 2 * SECOND, "the link is too fast for this test: {took:?}");
    assert_eq!(elections(), before);
    assert!(matches!(c.write(Some(ENTRY_BYTES_MAX), None), Err(ProposeError::Log(_))));

    // After a restart, the entry is only in a segment.
    c.wait(2);
    c.sim.heal_all();
    c.crash(follower);
    c.crash(leader);
    c.restart(leader);
    c.restart(lagging);
    assert!(c.record(lagging, 0).unwrap().value.unwrap() == vec![7; LARGEST]);
    assert!(c.driver(leader).counters().catch_up_reads > 0);
}

#[test]
fn snapshot_carries_the_largest_entry_and_the_dead_offsets() {
    let mut setup = large();
    setup.group.max_compaction_lag_ms = 100_000;
    // The smallest tail of a node.
    setup.log.tail_bytes_max = 16 << 20;
    let c = Cluster::new(1, setup);
    let [leader, follower, lagging] = c.roles();
    c.write(Some(10), None).unwrap();
    c.record(lagging, 0).unwrap();
    c.compact(lagging, 0);
    c.crash(lagging);
    c.write(Some(LARGEST), None).unwrap();
    c.compact(leader, 0);
    for (len, before) in [(Some(5000), Some(0)), (None, Some(2)), (Some(10), None)] {
        c.write(len, before).unwrap();
    }
    c.compact(leader, 0);
    c.crash(follower);
    c.crash(leader);
    c.restart(leader);
    c.restart(lagging);

    c.until(|| c.log(lagging).installs(GROUP) == Some(1));
    let kept = || [0, 2, 3].map(|offset| c.record(lagging, offset).is_some());
    assert_eq!(kept(), [true, false, true], "the record that named offset 0 is gone");
    c.wait(100);
    c.compact(lagging, 0);
    assert_eq!(kept(), [true, false, true], "the floor of the old store does not count");
    c.compact(lagging, 1);
    assert_eq!(kept(), [false; 3]);
    assert!(c.record(lagging, 1).unwrap().value.unwrap() == vec![7; LARGEST]);
}

#[test]
fn building_replica_is_no_target_of_a_transfer() {
    let c = Cluster::new(1, small());
    let [leader, building, _] = c.roles();
    let (driver, target) = (c.driver(leader), id(GROUP, building));
    c.driver(building).set_building(GROUP, true);
    assert!(driver.transfer(GROUP, target), "the report has not arrived yet");
    c.wait(2);
    assert_eq!(c.roles()[0], leader);
    assert!(driver.is_peer_building(GROUP, target) && !driver.transfer(GROUP, target));
    c.driver(building).set_building(GROUP, false);
    c.wait(1);
    assert!(driver.transfer(GROUP, target));
    c.wait(1);
    assert_eq!(c.roles()[0], building);
}

#[test]
fn building_replica_votes_for_a_ready_one() {
    for seed in 0..8 {
        let c = Cluster::new(seed, small());
        let [leader, building, ready] = c.roles();
        c.driver(building).set_building(GROUP, true);
        c.crash(leader);
        assert_eq!(c.roles()[0], ready, "seed {seed}");
    }
}

#[test]
fn building_replica_leads_if_no_other_can() {
    let c = Cluster::new(1, small());
    let [leader, building, lagging] = c.roles();
    c.driver(building).set_building(GROUP, true);
    c.crash(lagging);
    c.write(Some(10), None).unwrap();
    c.crash(leader);
    c.restart(lagging);
    assert_eq!(c.roles()[0], building);
}

#[test]
fn first_campaign_succeeds_if_another_replica_is_created_later() {
    let (c, group) = (Cluster::new(1, small()), GroupId(2));
    let create = |node| {
        let all = NODES.iter().map(|node| (id(group, *node), *node)).collect();
        c.driver(node)
            .create(group, c.setup.group.clone(), &Membership::first(id(group, node), all))
            .unwrap();
    };
    create(NODES[0]);
    c.driver(NODES[0]).campaign(group);
    c.sim.run_for(SECOND / 50).unwrap();
    create(NODES[1]);
    c.sim.run_until(|| c.driver(NODES[0]).status(group).unwrap().serves, SECOND / 20).unwrap();
}

#[test]
fn delete_commits_while_all_disks_refuse_inserts() {
    let mut setup = small();
    setup.log.disk_reserve_bytes = 64 << 20;
    let c = Cluster::new(1, setup);
    c.write(Some(10), None).unwrap();
    NODES.into_iter().for_each(|node| c.sim.node(node).disk().set_quota(Some(60 << 20)));
    c.wait(2);
    assert!(matches!(c.write(Some(10), None), Err(ProposeError::Log(e)) if e.is_disk_full()));
    c.write(None, Some(0)).unwrap();
    assert!(NODES.into_iter().all(|node| c.record(node, 1).unwrap().is_tombstone()));
}
