//! Splits, merges and moves the shards of collections while they are in use.
//!
//! All three are one operation, the *handover*: sources give their keys to new shards.
//!
//! ```text
//!   plan -> copy -> follow the log -> freeze -> commit in the catalog -> sealed -> retired
//! ```
//!
//! The sources serve until they freeze, and the targets only after the commit. So one shard serves
//! each key at each commit time. The partitions of the collection's topic stay as they are: a
//! *sequencer* merges the logs of their shards by time. Decision 0052 gives the reasons.
//!
//! - operators: [`admin`] executes their requests, with a [`border`] for a split
//! - the [`balancer`] makes such requests by itself, and [`forced`] does for tests
//! - [`scaling`] keeps the history of the balancer's loads, and decides how many nodes are wanted
//! - each core looks after the shards that it leads, in [`duties`]:
//!   - [`handover`] carries out a plan, and [`copy`] fills its targets
//!   - [`sequencer`] orders the changes of a partition
//!   - [`retire`] drops sealed shards at the end of the history

mod admin;
mod balancer;
mod border;
mod copy;
mod duties;
mod forced;
mod handover;
mod retire;
mod scaling;
mod sequencer;

pub use admin::{Elastic, Selector};
pub use balancer::{Balancer, Settings, ZoneMember, respond};

pub use scaling::{Question, ScalingSettings, WhatIf};

use millpond_node::Core;
use millpond_runtime::{Nanos, Runtime};
use std::rc::Rc;

/// Starts the tasks of a core. `busy` returns for how long that has worked so far.
pub fn start(core: &Rc<Core>, busy: fn(&Runtime) -> Nanos) {
    duties::start(core);
    forced::start(core);
    balancer::start(core, busy);
}
