//! Tests that a leader without disk space reports the cause.

use crate::support::{NODES, Setup, batch};
use millpond_batch::Header;
use millpond_log::LogConfig;
use millpond_raft::{Driver, ProposeError};
use millpond_runtime::{
    GroupId,
    sim::{FaultPlan, Sim, SimConfig},
};
use std::{cell::RefCell, rc::Rc, time::Duration};

#[test]
fn leader_with_full_disk_returns_disk_full() {
    let sim = Sim::new(SimConfig { seed: 1, faults: FaultPlan::none() });
    // A reserve that can never be met.
    let setup = Setup {
        log: LogConfig { disk_reserve_bytes: 1 << 60, ..LogConfig::default() },
        ..Setup::default()
    };
    let drivers: Rc<RefCell<Vec<Driver>>> = Rc::default();
    for node in NODES {
        let drivers = Rc::clone(&drivers);
        setup.boot(&sim, node, move |_, driver| drivers.borrow_mut().push(driver));
    }
    sim.run_for(Duration::from_secs(3)).unwrap();
    let leader = drivers
        .borrow()
        .iter()
        .find(|driver| driver.status(GroupId(1)).unwrap().leads)
        .unwrap()
        .clone();
    let batch = batch(b"value");
    let header = Header::parse(&batch).unwrap();
    let refused = leader.propose(GroupId(1), batch, &header).unwrap_err();
    assert!(
        matches!(&refused, ProposeError::Log(error) if error.is_disk_full()),
        "{refused:?}: {refused}"
    );
}
