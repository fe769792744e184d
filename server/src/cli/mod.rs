//! The commands that start a node or work on its data directory. [`millpond_cli`] has the others,
//! and parses the command line.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the command is an application: it lives in tokio, with files and a clock of its own"
)]

mod init;
mod inspect;
mod recover;
mod serve;
#[cfg(test)]
mod tests;

use clap::{ArgMatches, Args, Command, FromArgMatches};
use millpond_cli::{
    LocalCommand, Program, block_on,
    fail::{Fail, Result},
    out::Out,
};
use millpond_node::shared::StartFailed;
use std::process::ExitCode;

/// Parses the command line, runs the command and returns the exit code.
#[must_use]
pub fn main() -> ExitCode {
    millpond_cli::main(&Millpond)
}

struct Millpond;

impl Program for Millpond {
    fn define(&self, which: LocalCommand, command: Command) -> Command {
        match which {
            LocalCommand::Serve => serve::Serve::augment_args(command),
            LocalCommand::Init => init::Init::augment_args(command),
            LocalCommand::Inspect => inspect::Inspect::augment_args(command),
            LocalCommand::Recover => recover::Recover::augment_args(command),
        }
    }

    fn run(&self, which: LocalCommand, arguments: &ArgMatches, out: &mut Out) -> Result {
        match which {
            LocalCommand::Serve => block_on(parse::<serve::Serve>(arguments)?.settings()?.run(out)),
            LocalCommand::Init => parse::<init::Init>(arguments)?.run(out),
            LocalCommand::Inspect => parse::<inspect::Inspect>(arguments)?.run(out),
            LocalCommand::Recover => block_on(parse::<recover::Recover>(arguments)?.run(out)),
        }
    }
}

fn parse<T: FromArgMatches>(arguments: &ArgMatches) -> Result<T> {
    T::from_arg_matches(arguments).map_err(|e| Fail::usage(e.to_string(), ""))
}

/// Converts the failure of a node into that of its command.
fn start_failed(failed: StartFailed) -> Fail {
    Fail::new(format!("{}: {}", failed.doing, failed.why), failed.advice)
}
