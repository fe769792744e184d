//! Integration tests of replication, in the simulator.
//!
//! They are one program, so that the generic code under test is compiled once.
#![expect(clippy::unwrap_used, reason = "a test may fail anywhere")]

mod catch_up;
mod cluster;
mod collections;
mod full_disk;
mod leases;
mod mutants;
mod quiesce;
mod snapshots;
mod support;
mod transfer;
