//! MongoDB's protocol: every node responds as a `mongos`.
//!
//! The commands of a connection execute one after the other. `millpond_mongo` parses them, the
//! handlers here check ACLs, and `millpond_router` routes them to the shards.
//!
//! - [`transport`]: frames and their replies; [`memory`]: their budget
//! - [`execute`]: one command, whichever protocol carried it
//! - [`commands`]: the table of commands; start here
//! - [`handshake`], [`writes`], [`reads`], [`explain`], [`collections`], [`indexes`], [`listings`],
//!   [`sessions`], [`transactions`], [`projections`], [`regions`], [`dropped`],
//!   [`sharding`], [`scaling`], [`diagnostics`], [`fail_point`]: the handlers
//! - [`users`], [`operations`], [`status`], [`settings`], [`host`], [`checks`], [`profiler`]: the
//!   handlers for administrators; [`tracking`] records what they report, with its [`origin`]
//! - [`oplog`], [`apply_ops`], [`buckets`], [`user_dumps`]: MongoDB's internals that tools rely on
//! - [`call`]: the argument and the result of a handler

mod apply_ops;
mod backups;
mod buckets;
mod call;
mod checks;
mod collections;
mod commands;
mod diagnostics;
mod dropped;
mod execute;
mod explain;
mod fail_point;
mod handshake;
mod host;
mod indexes;
mod listings;
mod memory;
mod operations;
mod oplog;
mod options;
mod origin;
mod plan_cache;
mod profiler;
mod projections;
mod reads;
mod regions;
mod replica_set;
mod scaling;
mod search_indexes;
mod sessions;
mod settings;
mod sharding;
mod stable_api;
mod status;
mod tracking;
mod transactions;
mod transport;
mod user_dumps;
mod users;
mod writes;

pub(crate) use memory::CommandPools;
pub(crate) use transport::{dispatch_frame, respond};
