//! The command line of `millpond`, and all commands that need no node in their own process.
//!
//! The program calls [`main`], and adds the commands that start a node or read its data directory
//! as a [`Program`]. So this crate depends on no part of the node, and an edit there does not
//! compile it again.
//!
//! Each command has one file with its clap arguments and its `run`. Shared modules:
//!
//! - `global`: common options
//! - [`units`]: parsing of sizes, rates and positions
//! - [`fail`]: exit codes and error messages
//! - [`out`]: standard output
//! - `template`: templates for JSON values
//! - `input`: lines from files
//! - `output`: files that are written
//! - `topic_file`: the lossless file of a topic
//! - `documents`: JSON, CSV and BSON files
//! - `fields`: keys and timestamps in JSON
//! - `progress`: the progress bar
//!
//! Results go to standard output, as text or, with `--json`, as one JSON value per line. Everything
//! else goes to stderr.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the command is an application: it lives in tokio, with files and a clock of its own"
)]

mod admin_command;
mod backup;
mod balance;
mod bench;
mod can_stop;
mod capacity;
mod certificate;
mod changes;
mod cluster;
mod collection;
mod complete;
mod consume;
mod dev_cluster;
mod doctor;
mod documents;
mod export;
pub mod fail;
mod fields;
mod global;
mod group;
mod health;
mod history;
mod hook;
mod import;
mod input;
mod migrate;
mod node;
pub mod out;
mod output;
mod password;
mod problem;
mod produce;
mod profile;
mod program;
mod progress;
mod projection;
mod quota;
mod rate_limiter;
mod region;
mod remote;
mod replay;
mod reset;
mod rolling;
mod scale;
mod shards;
mod shell;
mod show;
mod sibling;
mod slow_queries;
mod source;
mod template;
#[cfg(test)]
mod tests;
pub mod text;
mod top;
mod topic;
mod topic_file;
pub mod units;
mod upgrade;
mod user;

pub use program::{LocalCommand, Program};

use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use fail::{AFTER_HELP, Fail, Result};
use global::Global;
use out::{Out, OutputFormat};
use std::{env, process::ExitCode};

#[derive(Parser)]
#[command(
    name = "millpond",
    version,
    about = "Millpond, an event log and a document database for Kafka and MongoDB clients",
    after_help = AFTER_HELP,
    arg_required_else_help = true,
    max_term_width = 110
)]
struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    // The program adds the arguments and the help of the variants without a field.
    Serve,
    Init,
    #[command(subcommand)]
    Topic(topic::Topic),
    Produce(produce::Produce),
    Consume(consume::Consume),
    Replay(replay::Replay),
    Import(import::Import),
    Export(export::Export),
    #[command(subcommand)]
    Migrate(migrate::Migrate),
    History(history::History),
    #[command(subcommand)]
    Backup(backup::Backup),
    Restore(backup::restore::Restore),
    Changes(changes::Changes),
    Undo(backup::undo::Undo),
    #[command(subcommand)]
    Collection(collection::Collection),
    #[command(subcommand)]
    Projection(projection::Projection),
    #[command(subcommand)]
    Group(group::Group),
    #[command(subcommand)]
    Quota(quota::Quota),
    #[command(subcommand)]
    User(user::User),
    #[command(subcommand)]
    Cluster(cluster::Cluster),
    #[command(subcommand)]
    Region(region::Region),
    Capacity(capacity::Capacity),
    Top(top::Top),
    SlowQueries(slow_queries::SlowQueries),
    #[command(subcommand)]
    Node(node::Node),
    DevCluster(dev_cluster::DevCluster),
    #[command(subcommand)]
    Certificate(certificate::Certificate),
    Doctor(doctor::Doctor),
    Inspect,
    /// Benchmark a server, a cluster or a disk
    Bench(bench::Forwarded),
    /// Load real data, kill and restart the server, and check that no record is lost
    Demo(bench::Forwarded),
    #[command(subcommand)]
    Profile(profile::Profile),
    Completions(shell::Completions),
    Man(shell::Man),
}

/// Returns the definition of the command line, for parsing, help, completions and manual pages.
#[must_use]
pub fn command(program: &dyn Program) -> clap::Command {
    global::distribute(program::define(program, Cli::command()))
}

/// Parses the command line, runs the command and returns the exit code.
#[must_use]
pub fn main(program: &dyn Program) -> ExitCode {
    if env::args_os().nth(1).is_some_and(|first| first == complete::REQUEST) {
        return complete_name(command(program));
    }
    let matches = match command(program).try_get_matches() {
        Ok(matches) => matches,
        Err(e) => return report_clap_error(&e),
    };
    let cli = match Cli::from_arg_matches(&matches) {
        Ok(cli) => cli,
        Err(e) => return report_clap_error(&e),
    };
    let json = matches!(cli.global.format(), OutputFormat::Json);
    match run(program, cli, &matches) {
        Ok(()) => ExitCode::SUCCESS,
        Err(fail) => {
            fail.report(json);
            fail.code()
        }
    }
}

/// Responds to a completion script. Fails if no name belongs at the cursor.
fn complete_name(root: clap::Command) -> ExitCode {
    let mut args = env::args_os().skip(2).map(|arg| arg.to_string_lossy().into_owned());
    let request = args.next().and_then(|line| complete::Request::parse(root.clone(), &line));
    let Some(request) = request else { return ExitCode::FAILURE };
    let mut out = Out::new(OutputFormat::Table, true);
    // An error message would garble the line that is being typed.
    let _ = block_on(request.run(root, args.next(), &mut out));
    ExitCode::SUCCESS
}

fn run(program: &dyn Program, cli: Cli, matches: &ArgMatches) -> Result {
    let mut global = cli.global;
    profile::apply(&mut global, matches)?;
    global.check()?;
    let mut out = Out::new(global.format(), global.quiet);
    let mut local = |which| program.run(which, innermost(matches), &mut out);
    match cli.command {
        Command::Serve => local(LocalCommand::Serve)?,
        Command::Init => local(LocalCommand::Init)?,
        Command::Inspect => local(LocalCommand::Inspect)?,
        Command::Node(node::Node::Recover) => local(LocalCommand::Recover)?,
        Command::Topic(args) => block_on(args.run(&global, &mut out))?,
        Command::Group(args) => block_on(args.run(&global, &mut out))?,
        Command::Collection(args) => block_on(args.run(&global, &mut out))?,
        Command::Projection(args) => block_on(args.run(&global, &mut out))?,
        Command::Quota(args) => block_on(args.run(&global, &mut out))?,
        Command::User(args) => block_on(args.run(&global, &mut out))?,
        Command::Cluster(args) => block_on(args.run(&global, &mut out))?,
        Command::Region(args) => block_on(args.run(&global, &mut out))?,
        Command::Capacity(args) => block_on(args.run(&global, &mut out))?,
        Command::Top(args) => block_on(args.run(&global, &mut out))?,
        Command::SlowQueries(args) => block_on(args.run(&global, &mut out))?,
        Command::Node(args) => block_on(args.run(&global, &mut out))?,
        Command::DevCluster(args) => block_on(args.run(&mut out))?,
        Command::Produce(args) => block_on(args.run(&global, &mut out))?,
        Command::Consume(args) => block_on(args.run(&global, &mut out))?,
        Command::Replay(args) => block_on(args.run(&global, &mut out))?,
        Command::Import(args) => block_on(args.run(&global, &mut out))?,
        Command::Export(args) => block_on(args.run(&global, &mut out))?,
        Command::Migrate(args) => block_on(args.run(&global, &mut out))?,
        Command::History(args) => block_on(args.run(&global, &mut out))?,
        Command::Backup(args) => block_on(args.run(&global, &mut out))?,
        Command::Restore(args) => block_on(args.run(&global, &mut out))?,
        Command::Changes(args) => block_on(args.run(&global, &mut out))?,
        Command::Undo(args) => block_on(args.run(&global, &mut out))?,
        Command::Certificate(args) => args.run(&mut out)?,
        Command::Doctor(args) => args.run(&mut out)?,
        Command::Bench(args) => bench::bench(&args, &global)?,
        Command::Demo(args) => bench::demo(&args, &global)?,
        Command::Profile(args) => args.run(&global, &mut out)?,
        Command::Completions(args) => args.run(command(program), &mut out)?,
        Command::Man(args) => args.run(command(program), &mut out)?,
    }
    out.flush()
}

/// Returns the arguments of the last subcommand.
fn innermost(matches: &ArgMatches) -> &ArgMatches {
    matches.subcommand().map_or(matches, |(_, inner)| innermost(inner))
}

/// Runs an async command on a single-threaded tokio runtime.
pub fn block_on(command: impl Future<Output = Result>) -> Result {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| Fail::io("start the command", &e))?;
    let done = runtime.block_on(command);
    // A normal shutdown would wait for a thread that is blocked on standard input.
    runtime.shutdown_background();
    done
}

/// Prints a clap error and returns its exit code. Help and version output go to standard output and
/// count as success.
fn report_clap_error(error: &clap::Error) -> ExitCode {
    // The pipe may be closed, as in `millpond --help | head`.
    let _ = error.print();
    ExitCode::from(error.exit_code() as u8)
}
