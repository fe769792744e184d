//! What a core serves: its partitions, its coordinators and its copy of the cluster metadata.
//!
//! The code does I/O only through its [`millpond_runtime::Runtime`], so it also runs in the
//! simulator. A core owns the log directories `core-NN` for which `NN % cores` is its number, and
//! their partitions. Other cores are reached over the mesh ([`Core::at`]). Only core 0 changes the
//! catalog; the others apply what it has synced.
//!
//! The crate has three layers. Each uses only those listed after it.
//!
//! **Operations** are what the frontend and the binary call. Each has a module:
//! - records: [`produce`], [`read`] with [`ordered`], [`offset_lookup`], [`trim`], [`partition_info`], [`locate`]
//! - what a core provides to its shards: [`shard_requests`]
//! - what it provides to its router: [`routing`]; requests of other nodes: [`call_links`]
//! - consumer groups and transactions: [`groups`], [`producer_ids`]
//! - metadata: [`meta`] changes the catalog, [`apply_metadata`] applies committed changes
//! - background work: [`reconcile`], [`start_offsets`], [`leader_updates`],
//!   [`clock_sync`], [`serve_calls`], [`sweep`], [`verification`]
//! - administration: [`startup`], [`health`], [`can_stop`], [`cluster_version`], [`disk`],
//!   [`replica_stats`]
//! - for the backup: [`settle`]
//!
//! **State** is in [`core`]: a [`Core`] is made of components that each own their part. It
//! reaches the replication between regions, a crate above this one, only through [`Home`].
//!
//! **Building blocks** know nothing of `Core`: [`internal_topic`], [`remote`] (a connection to
//! another node), [`shared`] (state of all threads) and [`config`].

pub mod addresses;
mod apply_metadata;
mod call_links;
pub mod can_stop;
pub mod clock_sync;
pub mod cluster_version;
pub mod config;
pub mod core;
mod disk;
mod groups;
mod health;
pub mod hosts;
pub mod import;
mod internal_topic;
mod leader_updates;
mod locate;
pub mod meta;
mod node_info;
pub mod offset_lookup;
mod open_transactions;
pub mod ordered;
pub mod partition_info;
pub mod produce;
mod producer_ids;
pub mod read;
pub mod reconcile;
pub mod remote;
mod replica_stats;
mod routing;
mod serve_calls;
pub mod settle;
mod shard_requests;
pub mod shared;
mod start_offsets;
pub mod startup;
mod sweep;
mod trim;
pub mod verification;
mod watch;

pub use config::NodeConfig;
pub use core::{
    Core,
    home::{Home, RegionalAppend},
    mesh,
};
pub use shared::{Shared, Stage};
