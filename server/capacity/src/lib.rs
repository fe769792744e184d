//! Forecasts the load of a cluster, and decides how many nodes it needs. No I/O.
//!
//! A *load* is a number of fully busy cores. `millpond-elastic` measures it and keeps its history.
//!
//! - [`forecast`]: the load of the next hour, and whether to trust that
//! - [`scaler`]: the nodes that are wanted now
//! - [`backtest`]: replays a history through both, beside reactive scaling
//! - [`plan`]: the months ahead, by a [`trend`] of each resource

pub mod backtest;
pub mod forecast;
pub mod plan;
pub mod scaler;
mod trend;

/// Milliseconds in a day.
pub const DAY_MS: i64 = 86_400_000;
/// The part of its disk that a node should use at most. The rest is for moves, splits and growth.
pub const DISK_TARGET: f64 = 0.7;
