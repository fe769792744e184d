//! Decides how many nodes the cluster wants, and plans its capacity. Runs on core 0 of the node
//! that leads the catalog.
//!
//! ```text
//!   totals of each round -> a sample each five minutes -> config.load -> forecast
//!            |                                                              |
//!            +------------------------> scaler <----------------------------+
//!                                         |
//!                                         +-> config.scaling, millpond_nodes_wanted
//! ```
//!
//! `millpond-capacity` has the mathematics. No code here adds or removes a node.
//!
//! - [`history`]: the two collections
//! - [`follow`]: what happens after each round of the balancer
//! - [`questions`]: the requests of operators

mod follow;
mod history;
mod questions;

pub(crate) use follow::{Totals, forget, observe};
pub(crate) use questions::respond;
pub use questions::{Question, ScalingSettings, WhatIf};
