//! Leadership transfer under load: the old leader acknowledges the proposals it accepted, and the
//! new leader takes over immediately.

use crate::support::{NODES, Setup, batch, id};
use millpond_batch::Header;
use millpond_raft::Driver;
use millpond_runtime::{
    GroupId, NodeId,
    sim::{FaultPlan, Sim, SimConfig},
};
use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

const GROUP: GroupId = GroupId(1);
/// Well below the election timeout.
const SOON: Duration = Duration::from_millis(100);

type Drivers = Rc<RefCell<BTreeMap<NodeId, Driver>>>;

struct Cluster {
    sim: Sim,
    drivers: Drivers,
}

impl Cluster {
    /// Starts a cluster and waits for a leader.
    fn new(seed: u64) -> Self {
        let this = Self {
            sim: Sim::new(SimConfig { seed, faults: FaultPlan::none() }),
            drivers: Rc::default(),
        };
        for me in NODES {
            let drivers = Rc::clone(&this.drivers);
            Setup::default().boot(&this.sim, me, move |_, driver| {
                drop(drivers.borrow_mut().insert(me, driver))
            });
        }
        this.sim.run_for(Duration::from_secs(3)).unwrap();
        this
    }

    fn leader(&self) -> NodeId {
        let drivers = self.drivers.borrow();
        *drivers
            .iter()
            .find(|(_, driver)| driver.status(GROUP).is_some_and(|status| status.serves))
            .expect("a leader exists")
            .0
    }

    fn driver(&self, node: NodeId) -> Driver {
        self.drivers.borrow()[&node].clone()
    }
}

fn propose(driver: &Driver) -> Result<millpond_raft::Proposed, millpond_raft::ProposeError> {
    let batch = batch(b"value");
    let header = Header::parse(&batch).unwrap();
    driver.propose(GROUP, batch, &header)
}

#[test]
fn proposals_accepted_before_transfer_are_acknowledged() {
    for seed in 0..6 {
        let cluster = Cluster::new(seed);
        for turn in 0..6 {
            let from = cluster.leader();
            let to = NODES
                .into_iter()
                .cycle()
                .skip_while(|node| *node != from)
                .nth(1 + turn % 2)
                .unwrap();
            let (driver, next) = (cluster.driver(from), cluster.driver(to));
            let transfer = async move {
                let taken: Vec<_> = (0..5).map(|_| propose(&driver).unwrap()).collect();
                assert!(
                    driver.transfer(GROUP, id(GROUP, to)) && driver.is_transferring(GROUP),
                    "seed {seed}"
                );
                assert!(propose(&driver).is_err(), "proposals are rejected during the transfer");
                for proposed in taken {
                    proposed
                        .committed()
                        .await
                        .unwrap_or_else(|lost| panic!("seed {seed}, turn {turn}: {lost}"));
                }
                driver
            };
            let driver = cluster.sim.block_on(from, |_| transfer).unwrap();
            cluster.sim.run_for(SOON).unwrap();
            assert_eq!(cluster.leader(), to, "seed {seed}");
            assert!(!driver.is_transferring(GROUP), "seed {seed}: the transfer has ended");
            assert_eq!(driver.status(GROUP).unwrap().leader_node, Some(to), "seed {seed}");
            cluster
                .sim
                .block_on(to, |_| async move { propose(&next).unwrap().committed().await.unwrap() })
                .unwrap();
        }
    }
}

#[test]
fn transfer_to_crashed_node_times_out() {
    let cluster = Cluster::new(1);
    let from = cluster.leader();
    let to = *NODES.iter().find(|node| **node != from).unwrap();
    let driver = cluster.driver(from);
    cluster.sim.crash(to);
    cluster.drivers.borrow_mut().remove(&to);
    assert!(driver.transfer(GROUP, id(GROUP, to)) && driver.is_transferring(GROUP));
    cluster.sim.run_for(Duration::from_secs(1)).unwrap();
    assert!(!driver.is_transferring(GROUP) && cluster.leader() == from, "the leader is unchanged");
    cluster
        .sim
        .block_on(from, |_| async move { propose(&driver).unwrap().committed().await.unwrap() })
        .unwrap();
}
