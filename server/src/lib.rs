//! The server node and the `millpond` command.
//!
//! Modules in reading order:
//!
//! - [`keyed`]: state persisted as records
//! - [`security`]: authentication and authorization
//! - [`catalog`]: topics and their placement
//! - [`coordinator`]: consumer groups
//! - [`quota`]: client quotas
//! - [`metrics`]: per-core metrics
//! - [`http`]: metrics and health endpoints
//! - [`kafka`]: the Kafka wire protocol
//! - [`frontend`]: client connections

pub mod boot;
pub mod catalog;
pub mod cli;
pub mod coordinator;
pub mod front;
pub mod http;
pub mod kafka;
pub mod keyed;
pub mod log_queue;
pub mod metrics;
pub mod node;
pub mod quota;
mod resolve;
pub mod security;
pub mod serve;
pub mod text;
