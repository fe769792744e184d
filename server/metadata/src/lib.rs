//! Cluster metadata as a state machine. No I/O.
//!
//! - [`keyed`]: state that is stored as keyed records in a compacted topic.
//! - [`security`]: principals, credentials and ACLs.
//! - [`catalog`]: topics, nodes, replica placement, users and quota settings.
//! - [`quota`]: throttling of clients by those settings.

pub mod catalog;
pub mod keyed;
pub mod quota;
pub mod security;
