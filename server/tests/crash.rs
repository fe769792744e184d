//! Short runs of `millpond bench crash` (kills a server under load) and `millpond bench chaos`
//! (injects faults into three nodes). No acknowledged record may be lost.
//!
//! For longer runs, use `make crash-test N=500` and `make chaos-test D=10m`.

use millpond_bench::{
    BenchArgs, Common,
    args::{ChaosArgs, CrashArgs, Scenario},
};
use std::{
    fs,
    path::Path,
    sync::{Mutex, PoisonError},
    time::Duration,
};

const ROUNDS: usize = 6;
const CHAOS: Duration = Duration::from_secs(12);

/// Serializes the tests, since each saturates the machine.
static SERIAL: Mutex<()> = Mutex::new(());

/// Collects the `millpond inspect` output of every journal and segment file under `dir`.
fn inspect(dir: &Path, reports: &mut Vec<(String, String)>) {
    for entry in fs::read_dir(dir)
        .expect("a directory of the server")
        .map(|entry| entry.expect("an entry of it").path())
    {
        if entry.is_dir() {
            inspect(&entry, reports);
        } else if entry.extension().is_some_and(|end| end == "jnl" || end == "seg") {
            let bytes = fs::read(&entry).expect("a file of the server");
            reports
                .push((entry.display().to_string(), millpond_log::inspect::describe(&bytes, true)));
        }
    }
}

#[test]
fn three_nodes_tolerate_process_faults() {
    let _turn = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory for data");
    let chaos = ChaosArgs {
        duration: CHAOS,
        seed: None,
        nodes: 3,
        no_netns: true,
        full_disks: false,
        no_trims: false,
        partitions: 6,
        producers: 2,
        server_cpus: Some("1".into()),
        dir: Some(dir.path().join("chaos")),
        keep: true,
        program: Some(env!("CARGO_BIN_EXE_millpond").into()),
    };
    let common = Common { servers: Vec::new(), json: false, quiet: true };
    if let Err(error) =
        millpond_bench::run(&BenchArgs { scenario: Scenario::Chaos(chaos) }, &common)
    {
        panic!("{error:#}; {} is kept", dir.keep().display());
    }
}

#[test]
fn kills_under_load_lose_nothing() {
    let _turn = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory for data");
    let crash = CrashArgs {
        rounds: ROUNDS,
        seed: None,
        partitions: 6,
        producers: 4,
        server_cpus: None,
        dir: Some(dir.path().join("crash")),
        keep: true,
        program: Some(env!("CARGO_BIN_EXE_millpond").into()),
    };
    let common = Common { servers: Vec::new(), json: false, quiet: true };
    let done = millpond_bench::run(&BenchArgs { scenario: Scenario::Crash(crash) }, &common);
    if let Err(error) = done {
        // Keep the data for debugging.
        panic!("{error:#}; {} is kept", dir.keep().display());
    }
    let mut reports = Vec::new();
    inspect(dir.path(), &mut reports);
    assert!(reports.iter().any(|(_, text)| text.contains("journal file")), "no journal was found");
    for (file, text) in reports {
        let damage: Vec<&str> = text.lines().filter(|line| line.contains("DAMAGED")).collect();
        assert!(damage.is_empty(), "{file}: {damage:#?}");
    }
}
