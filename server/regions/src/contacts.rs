//! A core's links to the other regions, and what their heartbeats have shown.
//!
//! Each core sends its own heartbeats, so no core depends on another for its lease. The lease only
//! bounds what a home that is cut off still acknowledges. Regions converge whatever the clocks do.

use crate::{messages::Result, state::State};
use millpond_calls::Links;
use millpond_metadata::catalog::regions::{RegionId, RegionMap};
use millpond_partition::Partition;
use millpond_resources::Pool;
use millpond_runtime::{GroupId, Nanos};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};
use tokio::sync::{Notify, oneshot};

const MILLISECOND: Nanos = 1_000_000;
/// How long a home accepts writes after it has sent a heartbeat that a majority has answered.
const LEASE_NS: Nanos = 2_000 * MILLISECOND;
/// The silence after which a region is suspected. It exceeds the lease by a margin for delays.
const SUSPECT_NS: Nanos = 2_500 * MILLISECOND;
/// The silence after which a region counts as unreachable, so that records take a detour.
const UNREACHABLE_NS: Nanos = 1_500 * MILLISECOND;

/// What a core knows of one other region.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peer {
    /// When the heartbeats to it began.
    since: Nanos,
    /// When its last response arrived.
    heard: Option<Nanos>,
    /// When the last heartbeat was sent whose response showed no newer map.
    granted: Option<Nanos>,
    pub(crate) round_trip: Option<Nanos>,
    /// The regions that it suspected in its last response.
    suspects: Vec<RegionId>,
    /// Selects one of its addresses. A failure advances it.
    pub(crate) address: usize,
    pub(crate) received_bytes: u64,
}

impl Peer {
    pub(crate) fn silence(&self, now: Nanos) -> Nanos {
        now.saturating_sub(self.heard.unwrap_or(self.since))
    }

    pub(crate) fn is_reachable(&self, now: Nanos) -> bool {
        self.heard.is_some() && self.silence(now) < UNREACHABLE_NS
    }
}

/// The other regions, as one core sees them.
pub(crate) struct Contacts {
    pub(crate) links: Links,
    /// Links to the nodes of this cluster, for calls on behalf of regions.
    pub(crate) relays: Links,
    /// Whether the core's tasks for regions are running.
    pub(crate) is_supervised: Cell<bool>,
    /// Memory for the pages that other regions pull.
    pub(crate) pages: Pool,
    /// The conflicts that this core has recorded.
    pub(crate) conflicts: Cell<u64>,
    /// The states of the workers of this core.
    pub(crate) states: RefCell<BTreeMap<GroupId, Rc<State>>>,
    pub(crate) has_new_roles: Notify,
    pub(crate) watched: RefCell<Watched>,
    /// The writes that wait for a majority, each with its tenure, and are not part of a call yet.
    pub(crate) unconfirmed: RefCell<Vec<(u32, oneshot::Sender<Result<()>>)>>,
    pub(crate) has_unconfirmed: Notify,
    peers: RefCell<BTreeMap<RegionId, Peer>>,
}

/// The partitions of a core that the cuts of its region read, or that decide on their transactions.
#[derive(Clone, Default)]
pub(crate) struct Watched {
    /// The version of the map that their roles follow.
    pub(crate) version: u64,
    /// A random number, which tells this run of the core from earlier ones.
    pub(crate) run: u64,
    pub(crate) partitions: Rc<[Rc<Partition>]>,
}

impl Contacts {
    /// Gives `pool_bytes` each to the pages that are unsent, received and relayed.
    pub(crate) fn new(cluster: u64, pool_bytes: usize) -> Self {
        Self {
            links: Links::new(0, pool_bytes),
            relays: Links::new(cluster, pool_bytes),
            is_supervised: Cell::new(false),
            pages: Pool::new(pool_bytes),
            conflicts: Cell::new(0),
            states: RefCell::default(),
            has_new_roles: Notify::new(),
            watched: RefCell::default(),
            unconfirmed: RefCell::default(),
            has_unconfirmed: Notify::new(),
            peers: RefCell::default(),
        }
    }

    /// Begins to track a region, at one of its addresses. Returns false if it is tracked already.
    pub(crate) fn add(&self, region: RegionId, address: usize, now: Nanos) -> bool {
        let mut peers = self.peers.borrow_mut();
        let is_new = !peers.contains_key(&region);
        peers.entry(region).or_insert(Peer { since: now, address, ..Peer::default() });
        is_new
    }

    pub(crate) fn remove(&self, region: RegionId) {
        self.peers.borrow_mut().remove(&region);
    }

    pub(crate) fn get(&self, region: RegionId) -> Peer {
        self.peers.borrow().get(&region).cloned().unwrap_or_default()
    }

    pub(crate) fn update(&self, region: RegionId, change: impl FnOnce(&mut Peer)) {
        self.peers.borrow_mut().get_mut(&region).map(change);
    }

    /// Notes the response to a heartbeat that was `sent` at this time.
    pub(crate) fn note_response(
        &self,
        region: RegionId,
        (sent, now): (Nanos, Nanos),
        grants: bool,
        suspects: Vec<RegionId>,
    ) {
        self.update(region, |peer| {
            (peer.heard, peer.round_trip, peer.suspects) = (Some(now), Some(now - sent), suspects);
            peer.granted = if grants { Some(sent) } else { peer.granted };
        });
    }

    /// Whether this region may accept writes as a home. Of two regions, neither can replace the other.
    pub(crate) fn has_lease(&self, map: &RegionMap, now: Nanos) -> bool {
        let grants = |peer: &&Peer| peer.granted.is_some_and(|sent| now < sent + LEASE_NS);
        map.regions.len() < 3
            || self.peers.borrow().values().filter(grants).count() + 1 >= map.majority()
    }

    /// The regions that have been silent for longer than their lease.
    pub(crate) fn suspects(&self, now: Nanos) -> Vec<RegionId> {
        let peers = self.peers.borrow();
        peers.iter().filter(|(_, it)| it.silence(now) >= SUSPECT_NS).map(|(id, _)| *id).collect()
    }

    /// Returns the number of regions, this one included, that currently suspect a region.
    pub(crate) fn accusers(&self, region: RegionId, now: Nanos) -> usize {
        let accuses = |it: &&Peer| it.is_reachable(now) && it.suspects.contains(&region);
        let others = self.peers.borrow().values().filter(accuses).count();
        others + usize::from(self.suspects(now).contains(&region))
    }
}
