//! Cluster metadata as a state machine. No I/O.
//!
//! Every core holds a [`catalog::Catalog`], built by applying the records of the `__meta` topic.
//! The leader of that topic turns a request into a [`catalog::Plan`] of new records. Applying them,
//! once committed, returns the [`catalog::Effect`]s that the node executes on its logs.
//!
//! - [`keyed`]: state that is stored as keyed records in a compacted topic.
//! - [`security`]: principals, credentials and ACLs.
//! - [`catalog`]: topics, nodes, replica placement, users and quota settings.
//! - [`quota`]: throttling of clients by those settings.

pub mod catalog;
pub mod keyed;
pub mod quota;
pub mod security;
