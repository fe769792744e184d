//! Information about the benchmark machine: its description ([`facts`]), disk counters ([`device`])
//! and process resource usage ([`usage`]).

pub(crate) mod device;
pub(crate) mod facts;
pub(crate) mod tree;
pub(crate) mod usage;
