//! Replication: many Raft groups on one core, sharing that core's journal.
//!
//! The `raft` crate implements the algorithm and does no I/O. This crate provides everything around
//! it, with three guarantees. Votes and entries are durable before a replica acknowledges them.
//! Committed entries are durable on a quorum. The same seed gives the same run.
//!
//! Modules, in reading order:
//! - [`members`]: group membership
//! - [`wire`]: the protocol between nodes
//! - [`storage`]: Raft's view of the log
//! - `replica`: the state of one group
//! - `throttle`: rate limits for lagging replicas
//! - [`change`]: membership changes
//! - [`driver`]: all groups of a core, including snapshots
//! - [`link`](mod@link): connections between nodes
//!
//! How a replica processes a `Ready`:
//!
//! ```text
//!   step, propose, tick -> Ready -> journal: hard state (if term or vote changed), entries      one write, one sync for all groups
//!                             |       |-> leader: messages to followers leave at once           (Ongaro's thesis, 10.2.1)
//!                             |       '-> when synced: this replica counts, followers respond
//!                             '-> committed entries: members, readers, waiting proposals
//! ```

pub mod change;
pub mod driver;
pub mod link;
mod logger;
pub mod members;
mod queue;
mod replica;
pub mod storage;
mod throttle;
pub mod wire;

pub use driver::{
    Counters, Driver, OutcomeUnknown, PeerStatus, ProposeError, Proposed, RaftConfig, ReadError,
    ReplicaCounts, Status,
};
pub use link::{LinkError, accept, link};
pub use members::{Membership, RaftId};
