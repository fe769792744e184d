//! Support for the crash tests: a model of the acknowledged state, a workload, the runner for one
//! seed and the checks after each crash.

pub(crate) mod model;
pub(crate) mod run;
pub(crate) mod verify;
pub(crate) mod workload;
