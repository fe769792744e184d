use super::*;
use std::{fs, path::Path};

fn parse(line: &str) -> Result<ArgMatches, clap::Error> {
    let words = ["millpond-bench"].into_iter().chain(line.split_whitespace());
    command().term_width(100).try_get_matches_from(words)
}

/// Help texts are kept in files, so that changes are reviewed: `UPDATE=1 cargo test` rewrites them.
#[test]
fn help_matches_golden_files() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let root = command();
    let mut names: Vec<_> = root.get_subcommands().map(Command::get_name).chain([""]).collect();
    // These have the options of `produce`.
    names.retain(|name| !["consume", "end-to-end", "replay"].contains(name));
    names.extend(["compare kafka", "compare mongodb"]);
    for &name in &names {
        let help = parse(&format!("{name} --help")).expect_err("help ends parsing").to_string();
        let file = if name.is_empty() { "bench".into() } else { name.replace(' ', "-") };
        let path = golden.join(format!("help-{file}.txt"));
        if std::env::var_os("UPDATE").is_some() {
            fs::write(&path, &help).expect("the repository can be written");
        }
        assert_eq!(fs::read_to_string(&path).ok(), Some(help), "run with UPDATE=1 if intended");
    }
    assert_eq!(fs::read_dir(golden).expect("readable").count(), names.len(), "stale files");
}

#[test]
fn every_option_has_a_short_help_text() {
    let root = command();
    let nested = root.get_subcommands().flat_map(Command::get_subcommands);
    for arg in root.get_subcommands().chain(nested).flat_map(Command::get_arguments) {
        let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        let is_short = (1..=140).contains(&help.chars().count()) && arg.get_long_help().is_none();
        assert!(arg.is_hide_set() || is_short && !help.ends_with('.'), "{}: {help}", arg.get_id());
    }
}

#[test]
fn only_connecting_scenarios_take_servers() {
    let options = common(&parse("--json produce -q -s a:1,b:2").expect("valid"));
    assert_eq!(options.servers, ["a:1", "b:2"]);
    assert!(options.json && options.quiet);
    assert!(common(&parse("demo").expect("valid")).servers.is_empty());
    assert!(parse("suite -s a:1").is_err());
}
