//! Information about the benchmark machine: its description ([`facts`]), disk counters ([`device`])
//! and process resource usage ([`usage`]).

pub mod device;
pub mod facts;
pub mod tree;
pub mod usage;
