//! Runs each fuzz target briefly: its seeds, and then mutations of them.
//!
//! These builds have no coverage instrumentation, so the mutations are blind. They are the same in
//! every run, which keeps the tests from failing by chance. README.md describes guided fuzzing.
#![expect(clippy::unwrap_used, reason = "a test may fail anywhere")]

use std::{fs, path::Path, process::Command};

fn run(target: &str, program: &str, runs: u32) {
    let seeds = Path::new("seeds").join(target);
    // libFuzzer saves new inputs in the first directory, and inputs that fail as artifacts.
    let corpus = Path::new(env!("CARGO_TARGET_TMPDIR")).join("fuzz").join(target);
    let _ = fs::remove_dir_all(&corpus);
    fs::create_dir_all(&corpus).unwrap();
    let output = Command::new(program)
        .args(["-seed=1", "-keep_seed=1", "-reload=0", &format!("-runs={runs}")])
        .arg(format!("-artifact_prefix={}-", corpus.display()))
        .arg(&corpus)
        .args(seeds.exists().then_some(&seeds))
        .output()
        .unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && log.contains(&format!("Done {runs} runs")), "{log}");
}

/// Defines a test for each target, with a number of runs that takes a second or two.
macro_rules! targets {
    ($($target:ident: $runs:expr,)*) => {
        const TARGETS: &[&str] = &[$(stringify!($target)),*];
        $(
            #[test]
            fn $target() {
                let program = env!(concat!("CARGO_BIN_EXE_", stringify!($target)));
                run(stringify!($target), program, $runs);
            }
        )*
    };
}

targets! {
    batch_check: 2_000,
    batch_records: 2_000,
    bson: 2_000,
    checkpoint: 2_000,
    frame: 2_000,
    journal: 200,
    kafka_front: 200,
    mongo_message: 2_000,
    peer_frame: 2_000,
    query: 2_000,
    segment_open: 200,
    table: 200,
}

#[test]
fn every_target_is_run() {
    for file in fs::read_dir("fuzz_targets").unwrap().map(|entry| entry.unwrap().path()) {
        let name = file.file_stem().unwrap().to_str().unwrap();
        assert!(TARGETS.contains(&name), "add {name} to the targets in {}", file!());
    }
}
