//! Runs each fuzz target briefly: its seeds, and then mutations of them.
//!
//! These builds have no coverage instrumentation, without which libFuzzer cannot choose inputs. So
//! the mutations are made here. They are the same in every run,
//! which keeps the tests from failing by chance. README.md describes guided fuzzing.
#![expect(clippy::unwrap_used, reason = "a test may fail anywhere")]

use millpond_runtime::sim::ScheduleRng;
use std::{fs, path::Path, process::Command};

/// Returns the seeds of a target and one input of zeros, in a fixed order.
fn seeds(target: &str) -> Vec<Vec<u8>> {
    let files = fs::read_dir(Path::new("seeds").join(target)).into_iter().flatten();
    let mut seeds = Vec::from_iter(files.map(|file| fs::read(file.unwrap().path()).unwrap()));
    seeds.push(vec![0; 64]);
    seeds.sort();
    seeds
}

/// Makes up to four changes, each of which replaces, inserts or removes a byte, or cuts the end.
fn mutate(input: &mut Vec<u8>, rng: &mut ScheduleRng) {
    for _ in 0..=rng.below(4) {
        let at = rng.below(input.len() as u64 + 1) as usize;
        let byte = [0, 1, 0x7f, 0xff, rng.below(256) as u8][rng.below(5) as usize];
        match rng.below(8) {
            _ if at == input.len() => input.push(byte),
            0 => input.truncate(at),
            1 => input.insert(at, byte),
            2 => drop(input.remove(at)),
            _ => input[at] = byte,
        }
    }
}

fn run(target: &str, program: &str, count: usize) {
    // The inputs stay if one of them fails.
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("fuzz").join(target);
    fs::create_dir_all(&dir).unwrap();
    let (seeds, mut rng) = (seeds(target), ScheduleRng::new(1));
    for (number, mut input) in seeds.iter().cycle().take(count).cloned().enumerate() {
        if number >= seeds.len() {
            mutate(&mut input, &mut rng);
        }
        fs::write(dir.join(number.to_string()), input).unwrap();
    }
    let inputs = (0..count).map(|number| number.to_string());
    let output = Command::new(program).args(inputs).current_dir(&dir).output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    let last = &log[log.rfind("Running: ").unwrap_or(0)..];
    assert!(output.status.success(), "in {}: {last}", dir.display());
    assert_eq!(log.matches("\nExecuted ").count(), count);
    fs::remove_dir_all(dir).unwrap();
}

/// Defines a test for each target, with a number of inputs.
macro_rules! targets {
    ($($target:ident: $count:expr,)*) => {
        const TARGETS: &[&str] = &[$(stringify!($target)),*];
        $(
            #[test]
            fn $target() {
                let program = env!(concat!("CARGO_BIN_EXE_", stringify!($target)));
                run(stringify!($target), program, $count);
            }
        )*
    };
}

targets! {
    batch_check: 3_000,
    batch_records: 3_000,
    bson: 3_000,
    checkpoint: 3_000,
    frame: 3_000,
    journal: 300,
    kafka_front: 300,
    mongo_message: 3_000,
    peer_frame: 3_000,
    query: 3_000,
    segment_open: 300,
    table: 300,
}

#[test]
fn every_target_is_run() {
    for file in fs::read_dir("fuzz_targets").unwrap().map(|entry| entry.unwrap().path()) {
        let name = file.file_stem().unwrap().to_str().unwrap();
        assert!(TARGETS.contains(&name), "add {name} to the targets in {}", file!());
    }
}
