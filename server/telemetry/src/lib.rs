//! What a node reports about itself. The other crates of the server record it, and `/metrics`, the
//! console and diagnostic commands read it.
//!
//! - [`metrics`]: the counters and gauges of a core, and their history.
//! - [`activity`]: the running commands and the sessions of clients.
//! - [`logging`]: the latest lines of the log, and its verbosity.
//! - [`profiler`]: `system.profile`, and the totals of each query shape.
//!
//! All of it is plain data in memory. The crate depends on none of the components that it
//! describes, so each of them can use it.

pub mod activity;
pub mod logging;
pub mod metrics;
pub mod profiler;
mod recent;
