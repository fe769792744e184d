//! Integration tests of the log, on the simulated disk and on a real one.
//!
//! They are one program, so that the generic code under test is compiled once.
#![expect(clippy::unwrap_used, reason = "a test may fail anywhere")]

mod age;
mod backlog;
mod checkpoint;
mod collection;
mod crash;
mod damage;
mod disk;
mod grouping;
mod log_dir;
mod replica;
mod snapshot;
mod support;
mod transactions;
