//! Quiescent groups send no messages but still detect the loss of their leader.

use crate::support::{NODES, Setup, batch, id};
use millpond_batch::Header;
use millpond_raft::{
    Driver, RaftConfig, Status,
    wire::{Envelope, Payload, encode},
};
use millpond_runtime::{
    CoreId, GroupId, NodeId, Rt,
    sim::{FaultPlan, Sim, SimConfig},
};
use raft::eraftpb::{Message, MessageType};
use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

const GROUPS: u64 = 3_000;

type Drivers = Rc<RefCell<BTreeMap<NodeId, Driver>>>;

fn groups() -> impl Iterator<Item = GroupId> {
    (1..=GROUPS).map(GroupId)
}

struct Cluster {
    sim: Sim,
    drivers: Drivers,
}

impl Cluster {
    /// Starts a cluster and waits until all groups are quiescent.
    fn quiescent(seed: u64) -> Self {
        let this = Self {
            sim: Sim::new(SimConfig { seed, faults: FaultPlan::none() }),
            drivers: Rc::default(),
        };
        NODES.iter().for_each(|node| this.boot(*node));
        this.within(Duration::from_secs(20), "all groups quiesce", |all| {
            all.iter().all(|status| status.quiescent)
        });
        this
    }

    fn boot(&self, me: NodeId) {
        let raft = RaftConfig { eager_commit_below: 1, ..RaftConfig::default() };
        let (setup, drivers) =
            (Setup { groups: GROUPS, raft, ..Setup::default() }, Rc::clone(&self.drivers));
        setup.boot(&self.sim, me, move |_, driver| drop(drivers.borrow_mut().insert(me, driver)));
    }

    fn down(&self, node: NodeId) {
        self.sim.crash(node);
        self.drivers.borrow_mut().remove(&node);
    }

    fn statuses(&self) -> Vec<Status> {
        let drivers = self.drivers.borrow();
        drivers
            .values()
            .flat_map(|driver| groups().filter_map(|group| driver.status(group)))
            .collect()
    }

    fn within(&self, how_long: Duration, what: &str, holds: impl Fn(&[Status]) -> bool) {
        let step = Duration::from_millis(100);
        for _ in 0..how_long.as_millis() / step.as_millis() {
            self.sim.run_for(step).unwrap();
            let all = self.statuses();
            if all.len() as u64 == GROUPS * self.drivers.borrow().len() as u64 && holds(&all) {
                return;
            }
        }
        panic!("not within {how_long:?}: {what}");
    }

    fn messages(&self) -> u64 {
        self.drivers.borrow().values().map(|driver| driver.counters().messages).sum()
    }

    fn leads(&self, node: NodeId) -> Vec<GroupId> {
        let driver = self.drivers.borrow()[&node].clone();
        groups().filter(|group| driver.status(*group).is_some_and(|status| status.leads)).collect()
    }

    /// The node that leads most groups.
    fn busiest(&self) -> NodeId {
        *NODES.iter().max_by_key(|node| self.leads(**node).len()).unwrap()
    }

    /// Writes one record to every group.
    fn writes(&self) {
        let nodes: Vec<NodeId> = self.drivers.borrow().keys().copied().collect();
        let mut written = 0;
        for node in nodes {
            let (driver, led) = (self.drivers.borrow()[&node].clone(), self.leads(node));
            written += led.len() as u64;
            let write = async move {
                for group in led {
                    let batch = batch(b"value");
                    let header = Header::parse(&batch).unwrap();
                    driver.propose(group, batch, &header).unwrap().committed().await.unwrap();
                }
            };
            self.sim.block_on(node, |_| write).unwrap();
        }
        assert_eq!(written, GROUPS, "each group has one leader");
    }
}

/// Returns whether every group has a leader on a running node.
fn all_led(all: &[Status]) -> bool {
    all.iter().filter(|status| status.leads).count() as u64 == GROUPS
        && all.iter().all(|status| status.leader.is_some())
}

#[test]
fn quiescent_groups_send_nothing_and_wake_on_write() {
    let cluster = Cluster::quiescent(1);
    let before = cluster.messages();
    cluster.sim.run_for(Duration::from_secs(60)).unwrap();
    assert_eq!(cluster.messages(), before);
    assert!(cluster.statuses().iter().all(|status| status.quiescent));
    cluster.writes();
    assert!(cluster.messages() >= before + 2 * GROUPS);
    cluster.within(Duration::from_secs(5), "all groups quiesce again", |all| {
        all.iter().all(|status| status.quiescent)
    });
}

/// An occasional write costs two appends, two responses, and two quiesce messages that carry the
/// commit index. No heartbeats are exchanged.
#[test]
fn isolated_entry_costs_six_messages() {
    let cluster = Cluster::quiescent(1);
    let before = cluster.messages();
    cluster.writes();
    cluster.sim.run_for(Duration::from_millis(100)).unwrap();
    let all = cluster.statuses();
    assert!(
        all.iter().all(|status| status.quiescent),
        "a group quiesces once its followers know the commit index"
    );
    let applied = |node: NodeId| {
        let driver = cluster.drivers.borrow()[&node].clone();
        groups().map(|group| driver.status(group).unwrap().applied).collect::<Vec<_>>()
    };
    assert!(NODES.iter().all(|node| applied(*node) == applied(NODES[0])), "all have applied it");
    let messages = cluster.messages() - before;
    assert!(
        (6 * GROUPS..=6 * GROUPS + GROUPS / 10).contains(&messages),
        "{messages} messages for {GROUPS} entries"
    );
}

/// Under continuous writes the next append carries the commit index, and heartbeats are rare.
#[test]
fn busy_group_sends_few_heartbeats() {
    let cluster = Cluster::quiescent(10);
    let node = cluster.busiest();
    let (driver, group) = (cluster.drivers.borrow()[&node].clone(), cluster.leads(node)[0]);
    let write = |driver: Driver| async move {
        let rt = driver.rt().clone();
        let (began, mut entries) = (rt.mono(), 0);
        while rt.mono() - began < 10_000_000_000 {
            let batch = batch(b"value");
            let header = Header::parse(&batch).unwrap();
            let first = driver.propose(group, batch, &header).unwrap();
            rt.sleep(Duration::from_millis(1)).await;
            first.committed().await.unwrap();
            entries += 1;
        }
        entries
    };
    let before = cluster.messages();
    let entries: u64 = cluster.sim.block_on(node, |_| write(driver)).unwrap();
    let messages = cluster.messages() - before;
    assert!(entries > 1_000, "{entries} entries");
    assert!(
        messages < entries * 5,
        "{messages} messages for {entries} entries: 4 for each, and hardly any more"
    );
}

#[test]
fn quiescent_groups_detect_crashed_leader() {
    let cluster = Cluster::quiescent(2);
    let node = cluster.busiest();
    assert!(!cluster.leads(node).is_empty());
    cluster.down(node);
    cluster.within(Duration::from_secs(4), "others lead", all_led);
    cluster.writes();
}

#[test]
fn quiescent_groups_detect_quickly_restarted_leader() {
    let cluster = Cluster::quiescent(3);
    let node = cluster.busiest();
    cluster.down(node);
    cluster.sim.restart(node);
    cluster.boot(node);
    cluster.within(Duration::from_secs(4), "all groups are led again", all_led);
    let woken: u64 = cluster.drivers.borrow().values().map(|driver| driver.counters().woken).sum();
    assert!(woken > 0, "the other nodes detected the new incarnation");
    cluster.writes();
}

#[test]
fn quiescent_groups_detect_stalled_leader() {
    let cluster = Cluster::quiescent(4);
    let node = cluster.busiest();
    let led = cluster.leads(node);
    cluster.sim.node(node).pause(CoreId(0), Duration::from_secs(5));
    cluster.sim.run_for(Duration::from_secs(4)).unwrap();
    let others: Vec<GroupId> = NODES
        .into_iter()
        .filter(|other| *other != node)
        .flat_map(|other| cluster.leads(other))
        .collect();
    assert!(led.iter().all(|group| others.contains(group)), "each of its groups has a new leader");
    cluster.within(Duration::from_secs(5), "the stalled node becomes a follower", all_led);
    cluster.writes();
}

/// The leader replica breaks or is closed while its node stays up.
#[test]
fn quiescent_group_detects_closed_leader() {
    let cluster = Cluster::quiescent(8);
    let node = cluster.busiest();
    let (driver, group) = (cluster.drivers.borrow()[&node].clone(), cluster.leads(node)[0]);
    driver.close(group);
    cluster.sim.run_for(Duration::from_secs(4)).unwrap();
    let others: Vec<GroupId> = NODES.into_iter().flat_map(|node| cluster.leads(node)).collect();
    assert!(
        others.contains(&group),
        "group {group} has no leader: the followers did not detect that it was closed on a live \
         node"
    );
    cluster.writes();
}

/// Closing one replica must not affect the other groups on its node.
#[test]
fn closing_a_replica_keeps_leaders_of_other_groups() {
    let cluster = Cluster::quiescent(12);
    let node = cluster.busiest();
    let (driver, led) = (cluster.drivers.borrow()[&node].clone(), cluster.leads(node));
    let terms =
        || led.iter().skip(1).map(|group| driver.status(*group).unwrap().term).collect::<Vec<_>>();
    let before = terms();
    let follows = groups().find(|group| !led.contains(group)).unwrap();
    for gone in [follows, led[0]] {
        driver.close(gone);
        cluster.sim.run_for(Duration::from_secs(4)).unwrap();
        let leads = cluster.leads(node);
        let lost = led.iter().skip(1).filter(|group| !leads.contains(group)).count();
        assert_eq!(
            lost,
            0,
            "after closing the replica of group {gone:?}, some of {} groups lost their leader",
            led.len()
        );
        assert!(terms() == before, "and none held an election");
    }
}

#[test]
fn quiescent_group_transfers_leadership() {
    let cluster = Cluster::quiescent(5);
    let from = cluster.busiest();
    let to = *NODES.iter().find(|node| **node != from).unwrap();
    let (driver, led) = (cluster.drivers.borrow()[&from].clone(), cluster.leads(from));
    let before = cluster.leads(to).len();
    led.iter().for_each(|group| assert!(driver.transfer(*group, id(*group, to)), "{group:?}"));
    cluster.sim.run_for(Duration::from_millis(300)).unwrap();
    assert_eq!(
        (cluster.leads(from).len(), cluster.leads(to).len()),
        (0, before + led.len()),
        "within one election timeout"
    );
    cluster.writes();
}

#[test]
fn quiesce_message_from_old_incarnation_is_ignored() {
    let cluster = Cluster::quiescent(6);
    let leader = cluster.busiest();
    let follower = *NODES.iter().find(|node| **node != leader).unwrap();
    let group = cluster.leads(leader)[0];
    let driver = cluster.drivers.borrow()[&follower].clone();
    let status = driver.status(group).unwrap();
    let quiesces = |incarnation: u64, sent_in: u64| {
        let (from, to, term, commit) =
            (id(group, leader), id(group, follower), status.term.0, status.applied.0);
        let mut message = Message { from, to, term, commit, index: sent_in, ..Message::default() };
        message.set_msg_type(MessageType::MsgBeat);
        let frame = encode(incarnation, &[Envelope { group, payload: Payload::Raft(message) }])
            .concat()
            .into();
        driver.receive(leader, &frame).unwrap();
        driver.status(group).unwrap().quiescent
    };
    assert!(!quiesces(8, 7), "the leader may have broken since");
    assert!(quiesces(8, 8));
}

/// A restart may forget the commit index until a leader resends it, unless it was explicitly
/// persisted.
#[test]
fn persisted_commit_index_survives_restart() {
    let c = Cluster::quiescent(11);
    c.writes();
    c.within(Duration::from_secs(20), "all groups quiesce", |all| {
        all.iter().all(|status| status.quiescent)
    });
    let node = NODES[0];
    let driver = c.drivers.borrow()[&node].clone();
    let before: BTreeMap<GroupId, u64> =
        groups().map(|group| (group, driver.status(group).unwrap().applied.0)).collect();
    let keep = |group: &GroupId| group.0.is_multiple_of(2);
    let kept = driver.clone();
    c.sim
        .block_on(node, |_| async move {
            for group in groups().filter(|group| group.0.is_multiple_of(2)) {
                kept.persist_commit(group).await.unwrap();
            }
        })
        .unwrap();
    drop(driver);
    NODES.iter().for_each(|node| c.down(*node));
    // No other node is up to resend the commit index.
    c.sim.restart(node);
    c.boot(node);
    c.within(Duration::from_secs(20), "it has started", |all| all.len() as u64 == GROUPS);
    let driver = c.drivers.borrow()[&node].clone();
    let found = |group: GroupId| driver.status(group).unwrap().applied.0;
    assert!(
        groups().filter(keep).all(|group| found(group) == before[&group]),
        "persisted commit indexes are recovered"
    );
    assert!(
        groups().any(|group| found(group) < before[&group]),
        "no commit index was forgotten, so the test is vacuous"
    );
}
