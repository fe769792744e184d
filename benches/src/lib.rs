//! The bundled harness behind `millpond bench` and `millpond demo`.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the harness runs outside the server's runtime and uses the clock, threads, files \
              and sockets directly"
)]

pub mod args;
pub mod batches;
mod chaos;
mod cluster;
mod compare;
mod crash;
mod demo;
mod failover;
mod flights;
pub mod limit;
pub mod load;
pub mod machine;
pub mod measure;
#[cfg(test)]
mod mock;
mod moves;
mod node;
mod process;
pub mod report;
pub mod results;
mod scenario;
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
