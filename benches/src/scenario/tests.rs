use super::*;
use crate::{args::Arrivals, load::produce::LoopMode, mock::Mock};
use clap::Parser;
use serde_json::{Value, json};

#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    bench: BenchArgs,
}

const SMALL: &str = "--partitions 3 --connections 4 --message-size 200 --batch-bytes 2KiB \
    --load-bytes 200KiB --verify --warm-up 10ms --duration 100ms";

fn parse<'a>(words: impl Iterator<Item = &'a str>) -> BenchArgs {
    let cli = Cli::try_parse_from(["bench"].into_iter().chain(words));
    cli.map_err(|error| error.to_string()).expect("a valid command line").bench
}

/// Runs a command line against a mock and returns the runs in the results that it wrote.
fn runs_of(mock: &Mock, command: &str) -> Vec<Value> {
    let dir = tempfile::tempdir().expect("a directory");
    let [json, html] = ["r.json", "r.html"].map(|name| dir.path().join(name).display().to_string());
    let out = ["--results", &json, "--report", &html];
    let args = parse(command.split(' ').chain(SMALL.split(' ')).chain(out));
    let common = Common { servers: vec![mock.address.clone()], json: false, quiet: true };
    run(&args, &common).expect("it runs");
    assert!(fs::read_to_string(&html).expect("a report").ends_with("</html>\n"));
    assert!(mock.state().topics.is_empty(), "topics are removed afterwards");
    let results: Value = serde_json::from_slice(&fs::read(json).expect("results")).expect("JSON");
    assert_eq!(results["system"], "mock 1");
    results["runs"].as_array().expect("a list of runs").clone()
}

#[test]
fn relative_rates_share_one_closed_loop_measurement() {
    let args = parse("produce --rate 500,50%,25%".split(' '));
    let Scenario::Produce(args) = args.scenario else { panic!("expected the produce scenario") };
    let mut max = Some(4000.0);
    let steps = load::steps(&args.pace, 1, || max.take().context("measured twice"));
    let modes: Vec<_> = steps.expect("three steps").into_iter().map(|(_, mode)| mode).collect();
    let open = |per_s| LoopMode::Open { per_s, arrivals: Arrivals::Even };
    assert_eq!(modes, [500.0, 2000.0, 1000.0].map(open));
}

#[test]
fn produce_reports_each_step_with_its_settings() {
    let mock = Mock::start();
    mock.state().replicas = 3;
    let runs = runs_of(&mock, "produce --rate 500,1000");
    let [slow, fast] = &runs[..] else { panic!("{} runs", runs.len()) };
    for (run, per_s, count) in [(slow, 500.0, 50), (fast, 1000.0, 100)] {
        assert_eq!(run["offered_per_s"], per_s);
        assert_eq!(run["latency"]["count"], count);
        assert_eq!(run["late"]["count"], count);
        assert!(run["on"].as_array().expect("settings").contains(&json!(["replicas", "3"])));
    }
}

#[test]
fn consume_and_replay_read_what_was_loaded() {
    let mock = Mock::start();
    assert_eq!(runs_of(&mock, "consume")[1]["name"], "consume");
    let runs = runs_of(&mock, "replay");
    let [loaded, replayed] = &runs[..] else { panic!("{} runs", runs.len()) };
    assert!(loaded["totals"]["bytes"].as_u64() >= Some(200 << 10));
    assert_eq!(loaded["totals"]["records"], replayed["totals"]["records"]);
}

#[test]
fn end_to_end_measures_every_batch_on_both_sides() {
    let runs = runs_of(&Mock::start(), "end-to-end --rate 500");
    assert_eq!(runs[0]["latency"]["count"], 50);
    assert_eq!(runs[0]["end_to_end"]["count"], 50);
}

#[test]
fn unknown_suite_row_error_lists_valid_names() {
    let common = Common { servers: Vec::new(), json: false, quiet: true };
    let error = run(&parse("suite --only nothing".split(' ')), &common).expect_err("no such row");
    assert!(error.to_string().contains("only produce, ack, "), "{error}");
}
