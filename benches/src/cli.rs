//! The command line of `millpond-bench`.
//!
//! `millpond bench ARGS` runs `millpond-bench ARGS`, and `millpond demo ARGS` runs
//! `millpond-bench demo ARGS`.

use crate::{
    args::{BenchArgs, Common, DemoArgs},
    demo, scenario,
};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use std::{
    io::{self, Write},
    process::ExitCode,
};

/// Scenarios that can measure a running server. The others reject `--server`.
const CONNECTING: &[&str] = &["produce", "consume", "end-to-end", "replay", "documents"];

fn command() -> Command {
    let option = |name: &'static str| Arg::new(name).long(name).help_heading("Common options");
    let flag = |name| option(name).action(ArgAction::SetTrue).global(true).overrides_with(name);
    let server = option("server")
        .short('s')
        .env("MILLPOND_SERVER")
        .hide_env(true)
        .default_value("127.0.0.1:7400")
        .value_name("HOST:PORT")
        .value_delimiter(',')
        .action(ArgAction::Append)
        .help("Address of any node; separate several with commas");
    BenchArgs::augment_args(Command::new("millpond-bench"))
        .version(env!("CARGO_PKG_VERSION"))
        .max_term_width(110)
        .arg(flag("json").help("Print results and errors as JSON, one value per line"))
        .arg(flag("quiet").short('q').help("Print no progress and no summary"))
        .mut_subcommands(|scenario| {
            if CONNECTING.contains(&scenario.get_name()) { scenario.arg(&server) } else { scenario }
        })
        .subcommand(DemoArgs::augment_args(Command::new("demo")))
}

fn common(matches: &ArgMatches) -> Common {
    let connecting = matches.subcommand().filter(|(name, _)| CONNECTING.contains(name));
    let servers = connecting.and_then(|(_, args)| args.get_many::<String>("server"));
    Common {
        servers: servers.into_iter().flatten().cloned().collect(),
        json: matches.get_flag("json"),
        quiet: matches.get_flag("quiet"),
    }
}

/// Parses the command line, runs it and returns the exit code.
#[must_use]
pub fn main() -> ExitCode {
    let matches = command().get_matches();
    let common = common(&matches);
    let Err(error) = run(&matches, &common) else { return ExitCode::SUCCESS };
    // A failed write to stderr cannot be reported.
    let _ = writeln!(io::stderr(), "{}", describe(&error, &common));
    ExitCode::FAILURE
}

/// Runs a command line, given without the name of the program. For tests in other crates.
///
/// It starts its own async runtime, so it must not be called from within one.
///
/// # Errors
/// If the arguments are invalid, or the scenario or one of its checks fails.
pub fn run_args<'a>(args: impl IntoIterator<Item = &'a str>) -> anyhow::Result<()> {
    let matches = command().no_binary_name(true).try_get_matches_from(args)?;
    run(&matches, &common(&matches))
}

fn run(matches: &ArgMatches, common: &Common) -> anyhow::Result<()> {
    match matches.subcommand_matches("demo") {
        Some(args) => demo::run(&DemoArgs::from_arg_matches(args)?, common),
        None => scenario::run(&BenchArgs::from_arg_matches(matches)?, common),
    }
}

/// Formats an error and its causes in the format of `millpond`.
fn describe(error: &anyhow::Error, common: &Common) -> String {
    let message = format!("{error:#}");
    if common.json {
        serde_json::json!({ "error": message, "advice": "", "code": null, "exit": 1 }).to_string()
    } else {
        // Text from a server must not control the terminal.
        format!("error: {}", message.replace(|c: char| c.is_control() && c != '\n', " "))
    }
}

#[cfg(test)]
mod tests;
