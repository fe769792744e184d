//! The `millpond` program: its commands, and the process around the cores of a node.
//!
//! - [`cli`]: the commands that need a node; [`millpond_cli`] has the others.
//! - [`serve`]: the control thread, which starts the cores and waits for them.
//! - [`boot`]: the startup and shutdown sequence of one core.
//! - [`http`] and [`prometheus`]: health endpoints and metrics.
//! - [`log_queue`]: the bounded queue between the cores and standard error.
//!
//! [`millpond_frontend`] handles requests, and [`millpond_node`] executes them.

pub mod boot;
pub mod cli;
pub mod http;
pub mod log_queue;
mod memory;
mod migrations;
pub mod prometheus;
mod resolve;
pub mod serve;
