//! The formats and decisions of a shard: a partition whose log also drives a store. No I/O.
//!
//! The leader decides everything about a change and writes the resulting document to the log.
//! Applying a record never reads the store, so every replica, and every replay, stores the same
//! bytes. The crate `millpond-shard-engine` does the I/O around this crate.
//!
//! ```text
//!   request -> evaluate -> pending -> record in the log -> entry and session in the store
//! ```
//!
//! Modules, in reading order:
//! - [`time`]: commit times and the hybrid clock
//! - [`request`], [`response`], [`error`]: what a shard executes; [`call`]: the same, typed
//! - [`proto`], `wire`: the encoding between nodes; [`codec`], `stored`: the encoding on disk
//! - [`transaction`]: how several shards and topics commit together
//! - [`record`]: a change in the log; [`fence`]: the record that closes a shard
//! - [`entry`], [`session`], [`state`]: what applying a change puts into the store
//! - [`evaluate`]: what a statement does to a document
//! - [`rules`]: what the options of a collection demand of a write
//! - [`indexes`], [`planning`]: the definitions of indexes, and requests for plans
//! - [`pending`]: a leader's changes that are not applied yet
//! - `changes`: the changes as change streams report them
//! - [`authors`]: when the log has received the changes of each region
//! - `ambiguous_paths`: the paths of an update event in which a number is a name
//! - [`view`]: the changes as consumers of the collection's topic receive them
//! - [`provenance`], [`shipping`]: how changes travel between regions
//! - [`key`], [`ballot`]: where the writes and reads of a sharded collection run
//! - [`handover`]: how shards pass their keys on; [`order`]: how their changes get offsets in a topic
//! - [`stage_cache`]: the parsed stages of recent scans
//! - [`version`]: versions of replicated documents, and how the states of two regions merge

mod ambiguous_paths;
pub mod authors;
pub mod ballot;
pub mod call;
mod changes;
pub mod codec;
pub mod entry;
pub mod error;
pub mod evaluate;
pub mod fence;
pub mod handover;
pub mod indexes;
pub mod key;
mod kind;
pub mod order;
pub mod pending;
pub mod planning;
pub mod proto;
pub mod provenance;
pub mod record;
pub mod request;
pub mod response;
pub mod rules;
pub mod session;
pub mod shipping;
pub mod stage_cache;
pub mod state;
mod stored;
pub mod time;
pub mod transaction;
pub mod unique;
pub mod version;
pub mod view;
mod wire;

pub use call::ShardCall;
pub use codec::Wire;
pub use error::{Error, ErrorKind, Malformed};
pub use request::{
    Action, Ballot, Image, Modify, Operation, Order, PlanRequest, ReadChanges, ReadConcern,
    Request, Scan, ShardId, Statement, Step, Write,
};
pub use response::{
    Changed, Changes, Examined, Offer, Outcome, Planned, Response, Scanned, Totals, Written,
};
pub use time::{CommitTime, HybridClock};
pub use transaction::{SessionId, TransactionId};
