use super::*;
use clap::{CommandFactory, Parser};

#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    bench: BenchArgs,
}

#[derive(Parser)]
struct Demo {
    #[command(flatten)]
    demo: DemoArgs,
}

#[test]
fn clap_definitions_are_valid() {
    Cli::command().debug_assert();
    Demo::command().debug_assert();
}

#[test]
fn rate_parses_as_number_or_percentage() {
    assert_eq!("20k".parse(), Ok(Rate::PerSecond(20_000.0)));
    assert_eq!("70%".parse(), Ok(Rate::OfMax(0.7)));
    for wrong in ["0", "0%", "-5", "x", "%", "1000%"] {
        assert!(wrong.parse::<Rate>().is_err(), "{wrong}");
    }
}

#[test]
fn compare_parses_as_subcommand_or_flag() {
    for line in [["bench", "compare", "kafka"], ["bench", "--compare", "kafka"]] {
        let cli =
            Cli::try_parse_from(line.iter().chain(&["--rounds", "1"])).map_err(|e| e.to_string());
        let scenario = cli.expect("a valid command line").bench.scenario;
        let Scenario::Compare(Compared::Kafka(args)) = scenario else {
            panic!("expected the compare scenario")
        };
        assert_eq!(args.rounds, 1);
    }
}
