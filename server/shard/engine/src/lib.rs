//! The shards of one core: partitions whose logs also drive a store.
//!
//! Every replica applies the committed records of its log to the store of its log directory. The
//! leader also executes requests. The log is the only write-ahead log: a store that is behind,
//! damaged or missing is brought up to date from it.
//!
//! ```text
//!   write: lock key -> newest version -> evaluate -> stage -> unlock ......... wait -> respond
//!                                                      |                        ^
//!                                                      '-> append -> commit -> apply
//! ```
//!
//! A node has one [`Shards`] for each core, implements [`Host`], and calls [`Shards::execute`].
//!
//! Each layer uses only those listed after it:
//! 1. [`requests`]: [`mod@write`] with [`candidates`], [`index_candidates`], [`index_check`],
//!    [`unique`], [`key_holders`] and [`rules`]; [`read`] and [`reduce`], also at a [`follower`], with [`batches`] of each [`row_group`]; [`changes`];
//!    [`index_commands`]; [`close`], [`handover`] and [`order`]; [`commit`] and
//!    [`local_commit`]; [`merge`] for the changes of other regions. They share [`versions`],
//!    [`capped`], the [`planner`] and the [`sample`], the [`legs`] and their [`reader`] with
//!    [`time_travel`], [`isolation`], the [`page_filter`] and an [`execution`].
//! 2. The shards of a log directory: [`directory`], its background tasks, and its [`recent`]
//!    records.
//! 3. One shard: [`replica`]; its [`leader`] state, with [`locks`], the [`workspace`] of each
//!    transaction and the task in [`append`]; its [`indexes`], and its [`past`].
//! 4. The shard's part of the store: [`storage`], [`cursor`], and each [`index_tree`], with the
//!    [`plan_cache`]. [`failure`] converts errors.

mod append;
mod batches;
mod candidates;
mod capped;
mod changes;
mod close;
mod commit;
mod cursor;
pub mod directory;
mod execution;
mod failure;
mod follower;
mod handover;
mod index_candidates;
mod index_check;
mod index_commands;
mod index_tree;
mod indexes;
mod isolation;
mod key_holders;
mod leader;
mod legs;
mod local_commit;
mod locks;
pub mod merge;
mod nearest;
pub mod order;
mod page_filter;
mod past;
mod plan_cache;
mod planner;
mod proximity;
mod read;
mod reader;
mod recent;
mod reduce;
mod replica;
mod requests;
mod row_group;
mod rules;
mod sample;
mod shards;
mod storage;
mod time_travel;
mod unique;
mod versions;
mod workspace;
mod write;

pub use execution::{Execution, Host, Life, Stage, Tenure};
pub use shards::Shards;
pub use storage::Contents;
pub use storage::session_expiry;
