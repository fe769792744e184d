//! Short runs of `millpond bench moves` (operations on a live cluster) and `millpond bench groups`
//! (many Raft groups). They check for data loss and failed requests, not performance.

use millpond_bench::{
    BenchArgs, Common,
    args::{GroupsArgs, MovesArgs, Scenario},
};
use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

/// Serializes the tests, since each saturates the machine.
static SERIAL: Mutex<()> = Mutex::new(());
const CALM: Duration = Duration::from_millis(500);

fn run(scenario: Scenario, dir: tempfile::TempDir) {
    let common = Common { servers: Vec::new(), json: true, quiet: true };
    if let Err(error) = millpond_bench::run(&BenchArgs { scenario }, &common) {
        panic!("{error:#}; {} is kept", dir.keep().display());
    }
}

#[test]
fn restarts_and_membership_changes_lose_no_data() {
    let _turn = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory for data");
    let moves = MovesArgs {
        only: Vec::new(),
        partitions: 6,
        producers: 2,
        rate: 200,
        load_bytes: 1 << 20,
        quiet_for: CALM,
        calm: CALM,
        server_cpus: Some("1".into()),
        dir: Some(dir.path().join("moves")),
        keep: true,
        program: Some(env!("CARGO_BIN_EXE_millpond").into()),
    };
    run(Scenario::Moves(moves), dir);
}

#[test]
fn many_groups_under_load_tolerate_a_node_failure() {
    let _turn = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory for data");
    let groups = GroupsArgs {
        only: Vec::new(),
        active: 20,
        few: 2,
        groups: 60,
        turns: 1,
        duration: CALM,
        warm_up: CALM / 5,
        calm: CALM,
        connections: 4,
        in_flight: 2,
        batch_bytes: 4 << 10,
        message_size: 1_000,
        server_cores: "1".into(),
        dir: Some(dir.path().join("groups")),
        program: Some(env!("CARGO_BIN_EXE_millpond").into()),
    };
    run(Scenario::Groups(groups), dir);
}
