//! The benchmark and fault-injection harness: the program `millpond-bench`, which `millpond bench`
//! and `millpond demo` run. It starts servers as processes and uses them as a client does.
//!
//! - [`cli`], `args`: the command line. `command` has what all commands share.
//! - `scenario`, `compare`, `documents`, `resources`, `moves`: the benchmarks.
//!   `limit` measures the raw disk.
//! - `crash`, `chaos`, `demo`: runs that inject faults and check every acknowledged record.
//! - `load` sends [`batches`] to a `system`; `measure` and `machine` record the effect.
//! - `server`, `node`, `cluster`: the server processes, on reserved [`ports`].
//! - `mongo`: a minimal client of MongoDB's protocol.
//! - `results`, `report`: the output, as JSON, text and HTML.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the harness runs outside the server's runtime and uses the clock, threads, files \
              and sockets directly"
)]

mod args;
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
mod limit;
mod load;
mod machine;
mod measure;
#[cfg(test)]
mod mock;
mod mongo;
mod moves;
mod node;
pub mod ports;
mod process;
mod program;
mod report;
mod resources;
mod results;
mod scenario;
mod scratch;
mod server;
mod sys;
mod system;
mod units;
