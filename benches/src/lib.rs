//! The benchmark and fault-injection harness: the program `millpond-bench`, which `millpond bench`
//! and `millpond demo` run. It starts servers as processes and uses them as a client does.
//!
//! - [`cli`], [`args`]: the command line. `command` has what all commands share.
//! - `scenario`, `compare`, `documents`, `resources`, `moves`: the benchmarks.
//!   [`limit`] measures the raw disk.
//! - `crash`, `chaos`, `demo`: runs that inject faults and check every acknowledged record.
//! - [`load`] sends [`batches`] to a [`system`]; [`measure`] and [`machine`] record the effect.
//! - [`server`], `node`, `cluster`: the server processes, on reserved [`ports`].
//! - `mongo`: a minimal client of MongoDB's protocol.
//! - [`results`], [`report`]: the output, as JSON, text and HTML.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the harness runs outside the server's runtime and uses the clock, threads, files \
              and sockets directly"
)]

pub mod args;
pub mod batches;
mod chaos;
pub mod cli;
mod cluster;
mod command;
mod compare;
mod cpus;
mod crash;
mod demo;
mod documents;
mod flights;
pub mod limit;
pub mod load;
pub mod machine;
pub mod measure;
#[cfg(test)]
mod mock;
mod mongo;
mod moves;
mod node;
pub mod ports;
mod process;
mod program;
pub mod report;
mod resources;
pub mod results;
mod scenario;
mod scratch;
pub mod server;
pub mod sys;
pub mod system;
pub mod units;

pub use args::{BenchArgs, Common, DemoArgs};

/// Runs `millpond bench`.
///
/// # Errors
/// If the benchmark or one of its checks fails.
pub fn run(args: &BenchArgs, common: &Common) -> anyhow::Result<()> {
    scenario::run(args, common)
}

/// Runs `millpond demo`. Starts its own async runtime, so it must not be called from within one.
///
/// # Errors
/// If the demo or one of its checks fails.
pub fn demo(args: &DemoArgs, common: &Common) -> anyhow::Result<()> {
    demo::run(args, common)
}
