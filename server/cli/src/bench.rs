//! `millpond bench` and `millpond demo`: replace this process with the program `millpond-bench`.

use crate::{
    fail::{Fail, Result},
    global::Global,
    out::OutputFormat,
};
use clap::Args;
use std::{env, ffi::OsString, io, os::unix::process::CommandExt, process::Command};

const HARNESS: &str = "millpond-bench";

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
    exec(harness(global)?.arg0("millpond bench").args(&forwarded.args))
}

pub(crate) fn demo(forwarded: &Forwarded, global: &Global) -> Result {
    exec(harness(global)?.arg0("millpond").arg("demo").args(&forwarded.args))
}

/// Returns the command for the harness beside this executable, or else in `PATH`.
fn harness(global: &Global) -> Result<Command> {
    let this = env::current_exe().map_err(|e| Fail::io("find this program", &e))?;
    let beside = this.with_file_name(HARNESS);
    let mut command = Command::new(if beside.is_file() { beside } else { HARNESS.into() });
    command.env("MILLPOND_PROGRAM", this).env("MILLPOND_SERVER", global.server.join(","));
    let json = matches!(global.format(), OutputFormat::Json);
    command.args(json.then_some("--json")).args(global.quiet.then_some("--quiet"));
    Ok(command)
}

/// Returns only on failure.
fn exec(command: &mut Command) -> Result {
    let error = command.exec();
    if error.kind() != io::ErrorKind::NotFound {
        return Err(Fail::io(format_args!("run {}", command.get_program().display()), &error));
    }
    Err(Fail::new(
        format!("the program {HARNESS} was not found beside millpond or in PATH"),
        format!("run `cargo build --release -p {HARNESS}`, and install it beside millpond"),
    ))
}
