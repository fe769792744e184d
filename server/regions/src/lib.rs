//! Replication between regions: clusters that survive alone, and agree on a map of what they share.
//!
//! ```text
//!   home    partitions -> barrier -> cutter -> journal --push--> journal -> applier -> partitions
//!   active  partition  <--------------------- pull ---------------------------------- partition
//! ```
//!
//! What a region writes as a home travels in its *journal*, a sequence of *cuts* that divide no
//! transaction. A failover keeps a prefix of that. Decisions 0039 and 0057 give the reasons.
//!
//! - the node: it calls this crate only through its [`home`], which owns the [`contacts`]
//! - operators: [`admin`] changes the map, [`status`] reports on it
//! - the map: [`heartbeat`] spreads it and detects lost regions, [`agreement`] decides the next
//!   one, [`agent`] acts on it for the whole region: [`moves`] homes, makes [`copies`], lets
//!   modes [`convert`], and shares the users and ACLs, its [`access`]
//! - partitions: [`supervisor`] gives each a [`worker`], whose [`state`] calls can see; it pulls
//!   [`topics`] and [`collections`] from a [`source`], in active mode or for their [`history`];
//!   [`indexes`] follow the home
//! - journals: [`journal`] is their format; the [`cutter`] passes the [`barrier`] and lets
//!   [`collect`] read the local [`logs`]; [`push`] sends the result; the [`applier`] applies it
//! - failovers: [`revert`] undoes what one has left behind; [`conflicts`] keeps what loses, unless
//!   [`retries`] finds it in the topic
//! - clients: [`forward`] brings their writes to the home, [`confirm`] lets them wait for a
//!   majority
//! - calls: [`transport`] carries the [`messages`], and [`serve`] executes them
//! - [`stored`]: positions that outlast a leader

mod access;
mod admin;
mod agent;
mod agreement;
mod applier;
mod barrier;
mod collect;
mod collections;
mod confirm;
mod conflicts;
mod contacts;
mod convert;
mod copies;
mod cutter;
mod forward;
mod heartbeat;
mod history;
mod home;
mod indexes;
mod journal;
mod logs;
mod messages;
mod moves;
mod push;
mod retries;
mod revert;
mod serve;
mod source;
mod state;
mod status;
mod stored;
mod supervisor;
mod topics;
mod transport;
mod worker;

pub use admin::RegionCommand;
pub use home::create_home;
pub use status::{Contact, Lag, RegionMetric, RegionMetrics, RegionStatus, StreamStatus};
pub use stored::PROGRESS as REGION_PROGRESS;

use contacts::Contacts;
use millpond_node::Core;
use std::rc::Rc;

/// The regions, as one core sees them. Clones share their state, and keep the core alive.
#[derive(Clone)]
pub struct Regions {
    core: Rc<Core>,
    contacts: Rc<Contacts>,
}
