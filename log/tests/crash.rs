//! Simulated crashes at any await point: acknowledged records survive exactly once and in order,
//! and no spurious ones appear.
//!
//! One seed: `SEED=123 cargo test --workspace --test integration crash:: -- --nocapture`. Many:
//! `SEEDS=20000`, from `FIRST` on (0).

use crate::support::run::run;
use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

const THREADS: usize = 2;

fn env(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|v| v.parse().ok())
}

#[test]
fn nothing_acked_is_lost() {
    if let Some(seed) = env("SEED") {
        match run(seed) {
            Ok(outcome) => println!(
                "seed {seed}: holds; trace {:016x}; {:?}",
                outcome.trace_hash, outcome.seen
            ),
            Err(what) => panic!("seed {seed}: {what}"),
        }
        return;
    }
    let (first, seeds) = (env("FIRST").unwrap_or(0), env("SEEDS").unwrap_or(300));
    let next = AtomicU64::new(first);
    let seen: Mutex<BTreeMap<&'static str, (u64, u64)>> = Mutex::default();
    let failed: Mutex<Vec<(u64, String)>> = Mutex::default();
    #[expect(clippy::disallowed_methods, reason = "each thread runs simulations of its own")]
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                while failed.lock().unwrap().len() < 5 {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + seeds {
                        return;
                    }
                    match run(seed) {
                        Ok(outcome) => {
                            let mut seen = seen.lock().unwrap();
                            for (what, n) in outcome.seen.into_iter().filter(|(_, n)| *n > 0) {
                                let (runs, times) = seen.entry(what).or_default();
                                *runs += 1;
                                *times += n;
                            }
                        }
                        Err(what) => failed.lock().unwrap().push((seed, what)),
                    }
                }
            });
        }
    });
    let seen = seen.into_inner().unwrap();
    println!("{:<28} {:>8} {:>12}", "what", "runs", "times");
    for (what, (runs, times)) in &seen {
        println!("{what:<28} {runs:>8} {times:>12}");
    }
    let failed = failed.into_inner().unwrap();
    for (seed, what) in &failed {
        println!(
            "SEED={seed} cargo test --workspace --test integration crash:: -- \
                 --nocapture   # {what}"
        );
    }
    assert!(
        failed.is_empty(),
        "{} seeds violated an invariant, the first: {:?}",
        failed.len(),
        failed.first()
    );
    if seeds >= 300 {
        let rare = if seeds >= 3000 { &RARE[..] } else { &[] };
        for what in EXPECTED.iter().chain(rare) {
            assert!(
                seen.contains_key(what),
                "{what} did not occur in {seeds} seeds: the test has lost coverage"
            );
        }
    }
}

/// Events that a run of many seeds must cover.
const EXPECTED: [&str; 32] = [
    "acks",
    "checkpoints_in_steps",
    "closed",
    "compactions",
    "compactions_interrupted",
    "crash_in_recovery",
    "damage_harmless",
    "died_after_start",
    "damage_refused",
    "damage_refused_in_last_commit",
    "disk_was_full",
    "duplicates",
    "files_indexed",
    "files_recycled",
    "files_unfilled",
    "groups_created",
    "groups_dropped",
    "halted_after_failed_io",
    "killed",
    "marks",
    "reads_journal",
    "reads_segments",
    "reads_tail",
    "recovered_entries",
    "recovered_over_files",
    "recovered_retained_files",
    "seals_for_compaction",
    "flushes",
    "torn_tail_cut",
    "trims",
    "unacked_batches_kept",
    "unacked_batches_lost",
];

/// Events that occur in a few seeds per thousand.
const RARE: [&str; 1] = ["file_discarded"];

#[test]
fn a_seed_gives_the_same_run_twice() {
    for seed in [3, 1001] {
        let (a, b) = (run(seed).unwrap(), run(seed).unwrap());
        assert_eq!(a.trace_hash, b.trace_hash, "seed {seed}");
        assert_eq!(a.seen, b.seen, "seed {seed}");
    }
}
