//! Integration tests of the `millpond` program: real processes and real clients, started by
//! [`harness`]. The simulator of whole nodes is a program of its own, in `simulated`.
#![expect(clippy::unwrap_used, reason = "a test may fail anywhere")]
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "real processes and files"
)]

mod backup;
mod bounded;
mod cli;
mod cluster;
mod console;
mod dependencies;
mod docs;
mod harness;
mod import_cycles;
mod kafka;
mod migration;
mod mongo;
mod native;
mod oracle;
mod readme;
mod regions;
mod scenarios;
