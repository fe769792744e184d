//! Short runs of the demo, and of those scenarios of `millpond bench` that inject faults and check
//! every acknowledged record. Their figures are ignored.
//!
//! For longer runs, use `make crash-test N=500` and `make chaos-test D=10m`.

use crate::harness::{command::MILLPOND, server};
use std::{fs, path::Path};

const FLIGHTS: &str = "--flights ../benches/data/flights-sample.ndjson.zst";

/// Runs a command line of the benchmark harness, and returns its directory.
fn run(line: &str) -> tempfile::TempDir {
    let mut dir = server::directory();
    let data = dir.path().join("run").display().to_string();
    let args = line.split_whitespace().chain(["--program", MILLPOND, "--dir", &data]);
    if let Err(error) = millpond_bench::cli::run_args(args) {
        server::keep_and_print_logs(&mut dir);
        panic!("{error:#}");
    }
    dir
}

#[test]
fn demo_passes_on_one_node() {
    run(&format!("demo --keep {FLIGHTS}"));
}

#[test]
fn demo_passes_on_three_nodes() {
    run(&format!("demo --keep {FLIGHTS} --nodes 3"));
}

#[test]
fn three_nodes_tolerate_process_faults() {
    run("chaos --keep --duration 12s --no-netns --partitions 6 --producers 2 --server-cpus 1");
}

#[test]
fn restarts_and_membership_changes_lose_no_data() {
    run("moves --keep --partitions 6 --producers 2 --rate 200 --load-bytes 1MiB \
         --quiet-for 500ms --calm 500ms --server-cpus 1");
}

#[test]
fn many_groups_under_load_tolerate_a_node_failure() {
    run("groups --active 20 --few 2 --groups 60 --turns 1 --duration 500ms --warm-up 100ms \
         --calm 500ms --connections 4 --in-flight 2 --batch-bytes 4KiB --message-size 1000 \
         --server-cores 1");
}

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
fn kills_under_load_lose_nothing() {
    let dir = run("crash --keep --rounds 6 --partitions 6 --producers 4");
    let mut reports = Vec::new();
    inspect(dir.path(), &mut reports);
    assert!(reports.iter().any(|(_, text)| text.contains("journal file")), "no journal was found");
    for (file, text) in reports {
        let damage: Vec<&str> = text.lines().filter(|line| line.contains("DAMAGED")).collect();
        assert!(damage.is_empty(), "{file}: {damage:#?}");
    }
}
