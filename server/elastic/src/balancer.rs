//! The balancer: repairs, moves, splits and merges by the measured load and use of disks.
//!
//! ```text
//!   every core: report -> leader of the catalog: observations -> view -> plan -> steps in the catalog
//! ```
//!
//! All that it knows is in memory. A new leader of the catalog observes for a minute before it acts.
//!
//! - [`report`]: what a core has done since the last round
//! - [`observations`] and [`usage`]: the recent reports, which make a [`view`] of the cluster
//! - [`plan`]: the next steps for a view. No I/O
//! - [`survey`]: all of that for one round, off the core
//! - [`round`]: collects the reports, and begins the steps
//! - [`status`]: the requests of operators and of other nodes

mod observations;
mod plan;
mod report;
mod round;
mod settings;
mod status;
mod survey;
mod usage;
mod view;

pub(crate) use round::start;
pub use settings::{Settings, ZoneMember};
pub use status::{Balancer, respond};
