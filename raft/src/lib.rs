//! Replication: many Raft groups on one core, sharing that core's journal.
//!
//! The `raft` crate implements the algorithm and does no I/O. This crate provides everything around
//! it, with three guarantees. Votes and entries are durable before a replica acknowledges them.
//! Committed entries are durable on a quorum. The same seed gives the same run.
//!
//! Modules, from the bottom up:
//! - Values and formats: `config`, `status`, `proposal`, [`members`], [`change`], and [`wire`], the
//!   protocol between nodes.
//! - One group: `replica`, and [`storage`], Raft's view of the log, with `catch_up`.
//! - Components shared by the groups of a core: `queue` (messages to send), `peers` (failure
//!   detection), `pending` (syncs and commit announcements), `snapshot` (transfers), `throttle`
//!   (rate limits), `health` (broken replicas), `early_votes` and `callbacks`.
//! - [`driver`]: the public API, and the operations that combine the components. Start here.
//! - [`link`](mod@link): connections between nodes.
//!
//! How a replica processes a `Ready`:
//!
//! ```text
//!   step, propose, tick
//!     '-> Ready -> journal: term and vote, entries (one write and one sync for all groups)
//!           |        |-> leader: messages to followers leave at once (Ongaro's thesis, 10.2.1)
//!           |        '-> when synced: this replica counts, followers respond
//!           '-> committed entries: members, readers, waiting proposals
//! ```

mod callbacks;
mod catch_up;
pub mod change;
mod config;
pub mod driver;
mod early_votes;
mod health;
pub mod link;
mod logger;
pub mod members;
mod peers;
mod pending;
mod proposal;
mod queue;
mod replica;
mod snapshot;
mod status;
pub mod storage;
mod throttle;
pub mod wire;

pub use driver::{
    Counters, Driver, OutcomeUnknown, PeerStatus, ProposeError, Proposed, RaftConfig, ReadError,
    ReplicaCounts, Status,
};
pub use link::{LinkError, accept, link};
pub use members::{Membership, RaftId};
