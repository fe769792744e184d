//! The simulator's backend: one thread, virtual time, and models of disks and a network.
//!
//! Tests control it through [`crate::sim`]. Modules, in reading order:
//! - [`faults`]: the fault plan
//! - [`rng`], [`schedule_rng`]: randomness
//! - [`world`]: the executor; [`stopped`]: why it ends early
//! - [`handle`]: a core's access to the executor
//! - [`disk`], [`mod@file`]: the disk model and its files
//! - [`net`], [`conn`]: the network model and its connections
//! - [`rt`]: the implementation of the runtime trait

pub(crate) mod conn;
pub(crate) mod disk;
pub(crate) mod faults;
pub(crate) mod file;
pub(crate) mod handle;
pub(crate) mod net;
pub(crate) mod rng;
pub(crate) mod rt;
pub(crate) mod schedule_rng;
pub(crate) mod stopped;
pub(crate) mod world;
