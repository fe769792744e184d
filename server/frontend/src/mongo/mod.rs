//! MongoDB's protocol: every node responds as a `mongos`.
//!
//! The commands of a connection execute one after the other. `millpond_mongo` parses them, the
//! handlers here check ACLs, and `millpond_node::documents` routes them to the shards.
//!
//! - [`transport`]: frames and their replies; [`memory`]: their budget
//! - [`execute`]: one command, whichever protocol carried it
//! - [`commands`]: the table of commands; start here
//! - [`handshake`], [`writes`], [`reads`], [`explain`], [`collections`], [`indexes`], [`listings`],
//!   [`sessions`], [`diagnostics`], [`fail_point`]: the handlers
//! - [`call`]: the argument and the result of a handler

mod call;
mod collections;
mod commands;
mod diagnostics;
mod execute;
mod explain;
mod fail_point;
mod handshake;
mod indexes;
mod listings;
mod memory;
mod options;
mod reads;
mod sessions;
mod transport;
mod writes;

pub(crate) use memory::CommandPools;
pub(crate) use transport::{dispatch_frame, respond};
