//! End-to-end tests of the `millpond` command: help, usage errors, exit codes, pipes, and every
//! command against a real server.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "real processes, in real time"
)]

mod command;
#[path = "../native/node.rs"]
mod node;
mod offline;
mod served;
