//! `millpond bench` and `millpond demo`: replace this process with the program `millpond-bench`.

use crate::{fail::Result, global::Global, out::OutputFormat, sibling::Sibling};
use clap::Args;
use std::{ffi::OsString, os::unix::process::CommandExt, process::Command};

const HARNESS: Sibling =
    Sibling { name: "millpond-bench", build: "cargo build --release -p millpond-bench" };

/// Arguments that the harness parses, including `--help`.
#[derive(Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Forwarded {
    /// Arguments for the program millpond-bench; --help lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<OsString>,
}

// The harness shows `arg0` in its help and reports, so that they match the typed command.
pub(crate) fn bench(forwarded: &Forwarded, global: &Global) -> Result {
    HARNESS.exec(harness(global)?.arg0("millpond bench").args(&forwarded.args))
}

pub(crate) fn demo(forwarded: &Forwarded, global: &Global) -> Result {
    HARNESS.exec(harness(global)?.arg0("millpond").arg("demo").args(&forwarded.args))
}

fn harness(global: &Global) -> Result<Command> {
    let mut command = HARNESS.command()?;
    command.env("MILLPOND_SERVER", global.server.join(","));
    let json = matches!(global.format(), OutputFormat::Json);
    command.args(json.then_some("--json")).args(global.quiet.then_some("--quiet"));
    Ok(command)
}
