//! Replication between regions: clusters that survive alone, and agree on a map of what they share.
//!
//! ```text
//!   leader of a partition  -- pull(from) -->  any node of the region  -- relay -->  its leader there
//! ```
//!
//! The receiver pulls, so it sets the pace, and its position is its own durable log. No write waits
//! for another region, except in quorum mode. Decision 0039 gives the reasons.
//!
//! - the node: it calls this crate only through its [`home`], which owns the [`contacts`]
//! - operators: [`admin`] changes the map, [`status`] reports on it
//! - the map: [`heartbeat`] spreads it and detects lost regions, [`agreement`] decides the next
//!   one, [`agent`] acts on it for the whole region
//! - records: [`supervisor`] gives each partition a [`worker`], which copies it by [`topics`] or
//!   merges it by [`collections`]; [`source`] is the other end; [`conflicts`] keeps what loses,
//!   unless [`retries`] finds it in the topic; a [`cursor`] is a position in a log
//! - clients: [`forward`] brings their writes to the home, [`offsets`] follows their groups
//! - calls: [`transport`] carries the [`messages`], and [`serve`] executes them

mod admin;
mod agent;
mod agreement;
mod collections;
mod conflicts;
mod contacts;
mod cursor;
mod forward;
mod heartbeat;
mod home;
mod messages;
mod offsets;
mod retries;
mod serve;
mod source;
mod status;
mod supervisor;
mod topics;
mod transport;
mod worker;

pub use admin::RegionCommand;
pub use cursor::PROGRESS as REGION_PROGRESS;
pub use home::create_home;
pub use status::{Contact, Lag, RegionMetric, RegionMetrics, RegionStatus, StreamStatus};

use contacts::Contacts;
use millpond_node::Core;
use std::rc::Rc;

/// The regions, as one core sees them. Clones share their state, and keep the core alive.
#[derive(Clone)]
pub struct Regions {
    core: Rc<Core>,
    contacts: Rc<Contacts>,
}
