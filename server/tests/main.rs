//! Integration tests of the `millpond` program: real processes, real clients, and whole nodes in
//! the simulator.
//!
//! They are one program, so that the generic code under test is compiled once.
#![expect(clippy::unwrap_used, reason = "a test may fail anywhere")]
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "real processes and files"
)]

mod bounded;
mod cli;
mod cluster;
mod console;
mod crash;
mod dependencies;
mod docs;
mod import_cycles;
mod kafka;
mod member;
mod mongo;
mod native;
mod node;
mod operations;
mod ports;
mod readme;
mod regions;
