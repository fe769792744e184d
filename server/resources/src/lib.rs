//! The memory and the processor time that requests may use on a core.
//!
//! - [`plan`]: how a core's memory is divided
//! - [`pool`]: memory that a request waits for, and returns when it ends
//! - [`budget`]: memory that queries keep, charged to their users; [`seen`] is one such use
//! - [`evaluator`]: long evaluations of the query language, off the core

pub mod budget;
pub mod evaluator;
pub mod plan;
pub mod pool;
pub mod seen;

pub use budget::{Activity, Budget, Charge, bytes_of};
pub use plan::MemoryPlan;
pub use pool::{MemoryPermit, Pool, RequestPermit, RequestPools};
pub use seen::SeenIds;
