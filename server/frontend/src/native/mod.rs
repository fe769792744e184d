//! Handlers of the native protocol, which Millpond's own client and the other nodes use.
//!
//! - [`dispatch`](mod@dispatch): runs in the reader; handles Hello, Login, Ping and Produce
//! - [`requests`]: runs in the writer; executes or forwards all other requests
//! - [`records`]: converts requests for records and offsets to the node's types, and results back
//! - [`metadata`]: topics and endpoints
//! - [`activity`]: the history of the node, its transactions and slow commands
//! - [`proposals`]: the indexes that would help those commands
//! - [`permissions`]: the ACLs that each request requires

mod activity;
mod dispatch;
mod metadata;
mod permissions;
mod proposals;
pub(crate) mod records;
mod requests;

pub(crate) use dispatch::{Flow, dispatch, refusal};
pub(crate) use requests::{Reply, estimate_memory, execute};
