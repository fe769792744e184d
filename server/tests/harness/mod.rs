//! What the tests with real processes share.
//!
//! - [`Node`] and [`Cluster`] start servers, and [`server`] keeps their logs if a test fails.
//! - [`wait`] polls for a state. A test never sleeps to let something happen.
//! - [`command`] runs `millpond`; [`program`] and [`kcat`] run other clients.
//! - [`Certificates`] secures nodes and commands with TLS.
//!
//! A test installs nothing: `make setup` does.

mod certificates;
pub(crate) mod cluster;
pub(crate) mod command;
pub(crate) mod kcat;
pub(crate) mod node;
pub(crate) mod program;
pub(crate) mod server;
pub(crate) mod wait;

pub(crate) use certificates::Certificates;
pub(crate) use cluster::Cluster;
pub(crate) use node::Node;
