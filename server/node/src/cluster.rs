//! Each core's view of its peers and its cache of group leaders.
//!
//! Replicas see leader changes first. A replica's core notifies the other cores of its node, and
//! the leader's node notifies other nodes. The cache may be stale: a non-leader rejects requests
//! with a leader hint. Each entry carries its term and is never replaced by an older one. Client
//! metadata requests refresh possibly stale entries from the nodes with replicas
//! ([`Core::refresh_leaders`]).

use crate::{core::Core, remote::Remote};
use millpond_log::UNREPLICATED_TERM;
use millpond_metadata::catalog::{DiskGeneration, LogDirId, META_GROUP, Node, Partition};
use millpond_raft::{link, wire::Handshake};
use millpond_runtime::{
    CoreId, FxHashMap, GroupId, Nanos, NodeId, Rt, SchedulingClass, Term, rt::timeout,
};
use millpond_wire::messages::{Done, Kind, Leads};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    rc::Rc,
    sync::Arc,
    time::Duration,
};
use tokio::sync::Notify;

/// How long a leader cache entry is considered fresh, in ns.
const LEADER_TTL_NS: Nanos = 1_000_000_000;
/// Timeout of a leader query to a peer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum wait for unknown leaders, in ns, and the poll interval during that wait.
const LEADER_WAIT_NS: Nanos = 300_000_000;
const LEADER_POLL: Duration = Duration::from_millis(10);

/// The last known leader of a group and its term.
type Leader = Option<(NodeId, Term)>;
/// A batch of leader changes.
type LeaderUpdates = Vec<(GroupId, Leader)>;

/// Leader cache entry of one group.
#[derive(Clone, Copy, Debug, Default)]
struct CachedLeader {
    leader: Leader,
    /// Time of the last update or query; 0 for never.
    at: Nanos,
}

/// A core's view of the cluster: peers, connections to them and cached leaders.
#[derive(Default)]
pub struct Cluster {
    leaders: RefCell<FxHashMap<GroupId, CachedLeader>>,
    /// Leader changes reported by local drivers and not yet broadcast.
    updates: Rc<RefCell<BTreeMap<GroupId, Leader>>>,
    updated: Rc<Notify>,
    /// All other nodes.
    others: Rc<RefCell<BTreeMap<u64, Node>>>,
    linked: RefCell<BTreeSet<(LogDirId, u64)>>,
    pub(crate) remotes: RefCell<BTreeMap<NodeId, Vec<Rc<Remote>>>>,
    /// Set on core 0 when a snapshot has replaced the metadata log and the catalog has not been
    /// reloaded yet.
    pub(crate) meta_replaced: Cell<bool>,
    /// Log start offsets of remote replicas of the partitions that this core leads.
    pub(crate) start_offsets: RefCell<super::start_offsets::FollowerStartOffsets>,
    /// Groups queued for reconciliation.
    pub(crate) to_reconcile: RefCell<BTreeSet<GroupId>>,
    /// Catch-up targets that learners must reach to become voters.
    pub(crate) promotion: RefCell<super::promotion::PromotionTracker>,
    /// Set while this node shuts down: it transfers leadership wherever possible.
    pub draining: Cell<bool>,
    /// Set while this node is catching up on metadata: clients get a retriable error. See
    /// [`Core::set_catching_up`].
    pub catching_up: Cell<bool>,
}

impl Cluster {
    /// Whether there are other nodes.
    pub fn has_others(&self) -> bool {
        !self.others.borrow().is_empty()
    }

    /// The other nodes.
    pub fn others(&self) -> Vec<NodeId> {
        self.others.borrow().keys().map(|id| NodeId(*id)).collect()
    }
}

impl<R: Rt> Core<R> {
    /// Returns the address of a peer's log directory.
    pub(crate) fn peer_address(&self, node: NodeId, log_dir: u32) -> Option<SocketAddr> {
        self.shared.addresses.find(
            node.0,
            self.cluster.others.borrow().get(&node.0)?,
            log_dir,
            self.rt.mono(),
        )
    }

    /// Returns the cached leader of a group.
    #[must_use]
    pub fn leader_of(&self, group: GroupId) -> Option<NodeId> {
        self.led_by(group).map(|(node, _)| node)
    }

    /// Returns the cached leader of a group and its term.
    fn led_by(&self, group: GroupId) -> Leader {
        self.cluster.leaders.borrow().get(&group)?.leader
    }

    /// Returns the remote node to contact for a group: the cached leader, or else the preferred
    /// leader.
    ///
    /// A node that joined later may have missed the announcement; the preferred leader can redirect
    /// it.
    pub(crate) fn remote_leader(&self, group: GroupId) -> Option<NodeId> {
        let should = || {
            let catalog = self.catalog.borrow();
            let (topic, number) = catalog.partition_of(group)?;
            topic.partitions[number as usize]
                .replicas
                .as_ref()?
                .wanted
                .first()
                .map(|first| NodeId(first.node))
        };
        self.leader_of(group).or_else(should).filter(|node| node.0 != self.identity.node_id)
    }

    /// Returns the cached leader of a partition, or else its preferred leader.
    #[must_use]
    pub fn leader_or_preferred(&self, partition: &millpond_metadata::catalog::Partition) -> NodeId {
        self.leader_of(partition.group).unwrap_or_else(|| NodeId(partition.preferred()))
    }

    /// Returns the cached or preferred leader of a partition, and its term if known.
    #[must_use]
    pub fn leader_and_term(&self, partition: &Partition) -> (NodeId, Option<Term>) {
        match self.led_by(partition.group) {
            Some((node, term)) => (node, Some(term)),
            None => (
                NodeId(partition.preferred()),
                partition.replicas.is_none().then_some(UNREPLICATED_TERM),
            ),
        }
    }

    /// Refreshes possibly stale leaders of `groups` from the nodes with replicas, waiting briefly
    /// for those that are unknown.
    pub async fn refresh_leaders(self: &Rc<Self>, groups: BTreeMap<GroupId, Vec<u64>>) {
        let (now, me) = (self.rt.mono().max(1), NodeId(self.identity.node_id));
        let (mut by_node, mut unknown): (BTreeMap<NodeId, Vec<u64>>, _) =
            (BTreeMap::new(), Vec::new());
        {
            let mut leaders = self.cluster.leaders.borrow_mut();
            for (group, nodes) in groups {
                let cached = leaders.entry(group).or_default();
                let is_known = cached.at != 0 && now < cached.at + LEADER_TTL_NS;
                if !is_known && cached.leader.is_none_or(|(node, _)| node != me) {
                    cached.at = now;
                    for node in nodes.into_iter().map(NodeId).filter(|node| *node != me) {
                        by_node.entry(node).or_default().push(group.0);
                    }
                }
                if cached.leader.is_none() && now < cached.at + LEADER_WAIT_NS {
                    unknown.push(group);
                }
            }
        }
        for (node, groups) in by_node {
            let core = Rc::clone(self);
            self.rt.spawn("query leaders", SchedulingClass::Serve, async move {
                let request = Leads { groups, ..Leads::default() };
                // Failures are ignored: other replicas are queried too, and the query is repeated
                // later.
                if let Ok(Ok(leads)) = timeout(
                    &core.rt,
                    QUERY_TIMEOUT,
                    core.call_node::<Leads>(node, Kind::WhoLeads, &request),
                )
                .await
                {
                    core.apply_leader_report(node, leads).await;
                }
            });
        }
        while unknown.iter().any(|group| self.led_by(*group).is_none())
            && self.rt.mono() < now + LEADER_WAIT_NS
        {
            self.rt.sleep(LEADER_POLL).await;
        }
    }

    /// Responds to a leader query from the local cache.
    pub fn cached_leaders(&self, request: Leads) -> Leads {
        let (mut terms, mut nodes) =
            (Vec::with_capacity(request.groups.len()), Vec::with_capacity(request.groups.len()));
        for group in &request.groups {
            let (NodeId(node), Term(term)) =
                self.led_by(GroupId(*group)).unwrap_or((NodeId(0), Term(0)));
            terms.push(term);
            nodes.push(node);
        }
        Leads { terms, nodes, ..request }
    }

    /// Updates the set of peers and their addresses from the catalog.
    pub(crate) fn refresh_peers(&self) {
        let nodes: Vec<(u64, Node)> =
            self.catalog.borrow().nodes().map(|(id, node)| (id, node.clone())).collect();
        if nodes.is_empty() {
            return;
        }
        let knows = !self.cluster.catching_up.get();
        if knows && self.is_member() && nodes.iter().all(|(id, _)| *id != self.identity.node_id) {
            // The local metadata will be stale from now on.
            tracing::warn!(node = self.identity.node_id, "this node was removed from its cluster");
            self.set_catching_up(true);
        }
        self.set_peers(nodes);
    }

    /// Checks a peer's disk generation against the catalog. Logs a warning and returns false if its
    /// disk was rolled back.
    pub fn check_disk_generation(&self, node: NodeId, age: DiskGeneration) -> bool {
        let known =
            self.catalog.borrow().node(node.0).map_or(DiskGeneration::default(), |node| node.age);
        let fine = age.is_at_least(known);
        if !fine {
            let message = "rejecting a node with a stale disk generation: its disk was rolled back";
            tracing::warn!(node = node.0, age = age.count, known = known.count, message);
        }
        fine
    }

    /// Sets whether this core rejects clients with a retriable error because it is catching up on
    /// metadata.
    pub fn set_catching_up(&self, catching_up: bool) {
        self.cluster.catching_up.set(catching_up);
        if self.id() == CoreId(0) {
            // Cores are updated one after another; core 0 sets the node-wide flag.
            self.shared.set_catching_up(catching_up);
        }
    }

    /// Sets the cluster's nodes and opens Raft links to new peers.
    pub fn set_peers(&self, nodes: Vec<(u64, Node)>) {
        let me = NodeId(self.identity.node_id);
        *self.cluster.others.borrow_mut() =
            nodes.into_iter().filter(|(id, _)| *id != me.0).collect();
        if self.id() == CoreId(0) {
            self.shared
                .addresses
                .set_names(self.cluster.others.borrow().values().map(|node| node.host.clone()));
        }
        let others = Rc::clone(&self.cluster.others);
        self.cluster.linked.borrow_mut().retain(|(_, node)| others.borrow().contains_key(node));
        for (log_dir, driver) in &self.drivers {
            for to in self.cluster.others() {
                if self.cluster.linked.borrow_mut().insert((*log_dir, to.0)) {
                    let (others, log_dir, shared, rt) = (
                        Rc::clone(&others),
                        u32::from(log_dir.0),
                        Arc::clone(&self.shared),
                        self.rt.clone(),
                    );
                    let cluster = self.identity.cluster_id;
                    link(driver, to, move || {
                        let DiskGeneration { count: age, start } = shared.disk_generation();
                        let at = shared.addresses.find(
                            to.0,
                            others.borrow().get(&to.0)?,
                            log_dir,
                            rt.mono(),
                        )?;
                        Some((
                            at,
                            Handshake {
                                cluster,
                                from: me,
                                to,
                                log_dir,
                                disk_generation: age,
                                start,
                            },
                        ))
                    });
                }
            }
        }
    }

    /// Spawns the task that broadcasts local leader changes until the node stops.
    pub(crate) fn watch_leaders(self: &Rc<Self>) {
        for driver in self.drivers.values() {
            let (updates, updated) =
                (Rc::clone(&self.cluster.updates), Rc::clone(&self.cluster.updated));
            driver.on_leader(move |group, leader| {
                updates.borrow_mut().insert(group, leader);
                updated.notify_one();
            });
            let core = Rc::downgrade(self);
            driver.on_installed(move |group, _| {
                if let Some(core) = core.upgrade().filter(|_| group == META_GROUP) {
                    core.cluster.meta_replaced.set(true);
                    core.partition(group).iter().for_each(|meta| meta.wake());
                }
            });
        }
        let core = Rc::clone(self);
        self.rt.spawn("leaders", SchedulingClass::Serve, async move {
            while !core.stopping.get() {
                core.cluster.updated.notified().await;
                let updates: LeaderUpdates =
                    std::mem::take(&mut *core.cluster.updates.borrow_mut()).into_iter().collect();
                if !updates.is_empty() {
                    core.publish_leaders(updates).await;
                }
            }
        });
    }

    async fn publish_leaders(self: &Rc<Self>, updates: LeaderUpdates) {
        // Wake readers that wait on a partition that may have lost leadership.
        updates
            .iter()
            .filter_map(|(group, _)| self.partition(*group))
            .for_each(|partition| partition.wake());
        self.cluster.to_reconcile.borrow_mut().extend(updates.iter().map(|(group, _)| *group));
        self.announce_leadership(&updates);
        self.broadcast_leaders(updates).await;
    }

    /// Sends leader changes to all cores of this node.
    async fn broadcast_leaders(self: &Rc<Self>, updates: LeaderUpdates) {
        for core in self.core_ids() {
            let updates = updates.clone();
            // Ignore cores that have stopped.
            let _ =
                self.at(core, move |core| async move { core.update_leader_cache(&updates) }).await;
        }
    }

    fn update_leader_cache(&self, updates: &[(GroupId, Leader)]) {
        let (now, me) = (self.rt.mono().max(1), NodeId(self.identity.node_id));
        let mut leaders = self.cluster.leaders.borrow_mut();
        for (group, leader) in updates {
            let cached = leaders.entry(*group).or_default();
            let Some((_, term)) = leader else {
                // Keep the last known leader as a hint, unless it was this node, which knows that
                // it no longer leads.
                if cached.leader.is_some_and(|(node, _)| node == me) {
                    *cached = CachedLeader::default();
                }
                continue;
            };
            if cached.leader.is_none_or(|(_, known)| known <= *term) {
                *cached = CachedLeader { leader: *leader, at: now };
            }
        }
    }

    /// Announces the groups that this node now leads to peers that have no replica of them.
    fn announce_leadership(self: &Rc<Self>, updates: &[(GroupId, Leader)]) {
        let me = NodeId(self.identity.node_id);
        let led = |(group, leader): &(GroupId, Leader)| {
            leader.filter(|(node, _)| *node == me).map(|(_, term)| (*group, term))
        };
        let mine: Vec<(GroupId, Term)> = updates.iter().filter_map(led).collect();
        for node in self.cluster.others() {
            let unknown = |group: GroupId| {
                let catalog = self.catalog.borrow();
                let at = catalog
                    .partition_of(group)
                    .map(|(topic, n)| topic.partitions[n as usize].nodes());
                at.is_some_and(|nodes| !nodes.contains(&node.0))
            };
            let (groups, terms): (Vec<u64>, Vec<u64>) = mine
                .iter()
                .filter(|(group, _)| unknown(*group))
                .map(|(group, term)| (group.0, term.0))
                .unzip();
            if groups.is_empty() {
                continue;
            }
            let core = Rc::clone(self);
            self.rt.spawn("announce leaders", SchedulingClass::Serve, async move {
                // A peer that misses the announcement queries on demand.
                let _ = core
                    .call_node::<Done>(
                        node,
                        Kind::Leads,
                        &Leads { groups, terms, nodes: Vec::new() },
                    )
                    .await;
            });
        }
    }

    /// Applies a peer's leader report. If the report lists no nodes, the peer itself is the leader.
    pub async fn apply_leader_report(self: &Rc<Self>, node: NodeId, leads: Leads) {
        tracing::debug!(node = node.0, groups = leads.groups.len(), "received a leader report");
        let mut nodes = leads.nodes.iter().copied();
        let one = |(group, term): (&u64, &u64)| {
            let leader = if leads.nodes.is_empty() {
                node
            } else {
                NodeId(nodes.next().unwrap_or_default())
            };
            (GroupId(*group), Some((leader, Term(*term))).filter(|_| *term > 0 && leader.0 > 0))
        };
        let updates: LeaderUpdates = leads.groups.iter().zip(&leads.terms).map(one).collect();
        self.broadcast_leaders(updates).await;
    }
}
