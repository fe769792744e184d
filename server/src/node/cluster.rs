//! Each core's view of its peers and its cache of group leaders.
//!
//! Replicas see leader changes first. A replica's core notifies the other cores of its node, and the leader's node notifies other nodes. The cache may be stale: a non-leader rejects requests with a leader hint. Each entry carries its term and is never replaced by an older one. Client metadata requests refresh possibly stale entries from the nodes with replicas ([`Core::refresh_leaders`]).

use super::{core::Core, remote::Remote};
use crate::catalog::{Age, Home, META_GROUP, Node, Partition};
use millpond_log::TERM_ALONE;
use millpond_raft::{link, wire::Greeting};
use millpond_runtime::{CoreId, FxHashMap, GroupId, Nanos, NodeId, Rt, Share, Term, rt::timeout};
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
const HEARD_NS: Nanos = 1_000_000_000;
/// Timeout of a leader query to a peer.
const ASK_MAX: Duration = Duration::from_secs(2);
/// Maximum wait for unknown leaders, in ns, and the poll interval during that wait.
const LEARN_NS: Nanos = 300_000_000;
const LEARN_LOOK: Duration = Duration::from_millis(10);

/// The last known leader of a group and its term.
type Leader = Option<(NodeId, Term)>;
/// A batch of leader changes.
type News = Vec<(GroupId, Leader)>;

/// Leader cache entry of one group.
#[derive(Clone, Copy, Debug, Default)]
struct Heard {
    leader: Leader,
    /// Time of the last update or query; 0 for never.
    at: Nanos,
}

/// A core's view of the cluster: peers, connections to them and cached leaders.
#[derive(Default)]
pub struct Cluster {
    leaders: RefCell<FxHashMap<GroupId, Heard>>,
    /// Leader changes reported by local drivers and not yet broadcast.
    news: Rc<RefCell<BTreeMap<GroupId, Leader>>>,
    told: Rc<Notify>,
    /// All other nodes.
    others: Rc<RefCell<BTreeMap<u64, Node>>>,
    linked: RefCell<BTreeSet<(Home, u64)>>,
    pub(super) remotes: RefCell<BTreeMap<NodeId, Vec<Rc<Remote>>>>,
    /// Set on core 0 when a snapshot has replaced the metadata log and the catalog has not been reloaded yet.
    pub(super) meta_replaced: Cell<bool>,
    /// Log start offsets of remote replicas of the partitions that this core leads.
    pub(super) starts: RefCell<super::starts::Known>,
    /// Groups queued for reconciliation.
    pub(super) unsettled: RefCell<BTreeSet<GroupId>>,
    /// Catch-up targets that learners must reach to become voters.
    pub(super) near: RefCell<super::near::Near>,
    /// Set while this node shuts down: it transfers leadership wherever possible.
    pub ending: Cell<bool>,
    /// Set while this node is catching up on metadata: clients get a retriable error. See [`Core::set_catching_up`].
    pub learning: Cell<bool>,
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
    pub(super) fn find(&self, node: NodeId, home: u32) -> Option<SocketAddr> {
        self.shared.addresses.find(node.0, self.cluster.others.borrow().get(&node.0)?, home, self.rt.mono())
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

    /// Returns the remote node to contact for a group: the cached leader, or else the preferred leader.
    ///
    /// A node that joined later may have missed the announcement; the preferred leader can redirect it.
    pub(super) fn leads_elsewhere(&self, group: GroupId) -> Option<NodeId> {
        let should = || {
            let catalog = self.catalog.borrow();
            let (topic, number) = catalog.partition_of(group)?;
            topic.partitions[number as usize].replicas.as_ref()?.wanted.first().map(|first| NodeId(first.node))
        };
        self.leader_of(group).or_else(should).filter(|node| node.0 != self.identity.node_id)
    }

    /// Returns the cached leader of a partition, or else its preferred leader.
    #[must_use]
    pub fn answers_for(&self, partition: &crate::catalog::Partition) -> NodeId {
        self.leader_of(partition.group).unwrap_or_else(|| NodeId(partition.preferred()))
    }

    /// Returns the cached or preferred leader of a partition, and its term if known.
    #[must_use]
    pub fn answers_in_term(&self, partition: &Partition) -> (NodeId, Option<Term>) {
        match self.led_by(partition.group) {
            Some((node, term)) => (node, Some(term)),
            None => (NodeId(partition.preferred()), partition.replicas.is_none().then_some(TERM_ALONE)),
        }
    }

    /// Refreshes possibly stale leaders of `groups` from the nodes with replicas, waiting briefly for those that are unknown.
    pub async fn learn_leaders(self: &Rc<Self>, groups: BTreeMap<GroupId, Vec<u64>>) {
        let (now, me) = (self.rt.mono().max(1), NodeId(self.identity.node_id));
        let (mut by_node, mut strange): (BTreeMap<NodeId, Vec<u64>>, _) = (BTreeMap::new(), Vec::new());
        {
            let mut leaders = self.cluster.leaders.borrow_mut();
            for (group, nodes) in groups {
                let heard = leaders.entry(group).or_default();
                let is_known = heard.at != 0 && now < heard.at + HEARD_NS;
                if !is_known && heard.leader.is_none_or(|(node, _)| node != me) {
                    heard.at = now;
                    for node in nodes.into_iter().map(NodeId).filter(|node| *node != me) {
                        by_node.entry(node).or_default().push(group.0);
                    }
                }
                if heard.leader.is_none() && now < heard.at + LEARN_NS {
                    strange.push(group);
                }
            }
        }
        for (node, groups) in by_node {
            let core = Rc::clone(self);
            self.rt.spawn("query leaders", Share::Serve, async move {
                let asked = Leads { groups, ..Leads::default() };
                // Failures are ignored: other replicas are queried too, and the query is repeated later.
                if let Ok(Ok(leads)) = timeout(&core.rt, ASK_MAX, core.ask_node::<Leads>(node, Kind::WhoLeads, &asked)).await {
                    core.hear_node(node, leads).await;
                }
            });
        }
        while strange.iter().any(|group| self.led_by(*group).is_none()) && self.rt.mono() < now + LEARN_NS {
            self.rt.sleep(LEARN_LOOK).await;
        }
    }

    /// Responds to a leader query from the local cache.
    pub fn who_leads(&self, asked: Leads) -> Leads {
        let (mut terms, mut nodes) = (Vec::with_capacity(asked.groups.len()), Vec::with_capacity(asked.groups.len()));
        for group in &asked.groups {
            let (NodeId(node), Term(term)) = self.led_by(GroupId(*group)).unwrap_or((NodeId(0), Term(0)));
            terms.push(term);
            nodes.push(node);
        }
        Leads { terms, nodes, ..asked }
    }

    /// Updates the set of peers and their addresses from the catalog.
    pub(super) fn find_nodes(&self) {
        let nodes: Vec<(u64, Node)> = self.catalog.borrow().nodes().map(|(id, node)| (id, node.clone())).collect();
        if nodes.is_empty() {
            return;
        }
        let knows = !self.cluster.learning.get();
        if knows && self.is_member() && nodes.iter().all(|(id, _)| *id != self.identity.node_id) {
            // The local metadata will be stale from now on.
            tracing::warn!(node = self.identity.node_id, "this node was removed from its cluster");
            self.set_learning(true);
        }
        self.meet(nodes);
    }

    /// Checks a peer's disk generation against the catalog. Logs a warning and returns false if its disk was rolled back.
    pub fn is_of_age(&self, node: NodeId, age: Age) -> bool {
        let known = self.catalog.borrow().node(node.0).map_or(Age::default(), |node| node.age);
        let fine = age.may_be(known);
        if !fine {
            let message = "rejecting a node with a stale disk generation: its disk was rolled back";
            tracing::warn!(node = node.0, age = age.count, known = known.count, message);
        }
        fine
    }

    /// Sets whether this core rejects clients with a retriable error because it is catching up on metadata.
    pub fn set_learning(&self, learning: bool) {
        self.cluster.learning.set(learning);
        if self.id() == CoreId(0) {
            // Cores are updated one after another; core 0 sets the node-wide flag.
            self.shared.set_learning(learning);
        }
    }

    /// Sets the cluster's nodes and opens Raft links to new peers.
    pub fn meet(&self, nodes: Vec<(u64, Node)>) {
        let me = NodeId(self.identity.node_id);
        *self.cluster.others.borrow_mut() = nodes.into_iter().filter(|(id, _)| *id != me.0).collect();
        if self.id() == CoreId(0) {
            self.shared.addresses.set_names(self.cluster.others.borrow().values().map(|node| node.host.clone()));
        }
        let others = Rc::clone(&self.cluster.others);
        self.cluster.linked.borrow_mut().retain(|(_, node)| others.borrow().contains_key(node));
        for (home, driver) in &self.drivers {
            for to in self.cluster.others() {
                if self.cluster.linked.borrow_mut().insert((*home, to.0)) {
                    let (others, home, shared, rt) = (Rc::clone(&others), u32::from(home.0), Arc::clone(&self.shared), self.rt.clone());
                    let cluster = self.identity.cluster_id;
                    link(driver, to, move || {
                        let Age { count: age, start } = shared.age();
                        let at = shared.addresses.find(to.0, others.borrow().get(&to.0)?, home, rt.mono())?;
                        Some((at, Greeting { cluster, from: me, to, home, age, start }))
                    });
                }
            }
        }
    }

    /// Spawns the task that broadcasts local leader changes until the node stops.
    pub(super) fn watch_leaders(self: &Rc<Self>) {
        for driver in self.drivers.values() {
            let (news, updated) = (Rc::clone(&self.cluster.news), Rc::clone(&self.cluster.told));
            driver.on_leader(move |group, leader| {
                news.borrow_mut().insert(group, leader);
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
        self.rt.spawn("leaders", Share::Serve, async move {
            while !core.stopping.get() {
                core.cluster.told.notified().await;
                let news: News = std::mem::take(&mut *core.cluster.news.borrow_mut()).into_iter().collect();
                if !news.is_empty() {
                    core.tell_leaders(news).await;
                }
            }
        });
    }

    async fn tell_leaders(self: &Rc<Self>, news: News) {
        // Wake readers that wait on a partition that may have lost leadership.
        news.iter().filter_map(|(group, _)| self.partition(*group)).for_each(|partition| partition.wake());
        self.cluster.unsettled.borrow_mut().extend(news.iter().map(|(group, _)| *group));
        self.tell_nodes(&news);
        self.spread(news).await;
    }

    /// Sends leader changes to all cores of this node.
    async fn spread(self: &Rc<Self>, news: News) {
        for core in self.core_ids() {
            let news = news.clone();
            // Ignore cores that have stopped.
            let _ = self.at(core, move |core| async move { core.hear_leaders(&news) }).await;
        }
    }

    fn hear_leaders(&self, news: &[(GroupId, Leader)]) {
        let (now, me) = (self.rt.mono().max(1), NodeId(self.identity.node_id));
        let mut leaders = self.cluster.leaders.borrow_mut();
        for (group, leader) in news {
            let heard = leaders.entry(*group).or_default();
            let Some((_, term)) = leader else {
                // Keep the last known leader as a hint, unless it was this node, which knows that it no longer leads.
                if heard.leader.is_some_and(|(node, _)| node == me) {
                    *heard = Heard::default();
                }
                continue;
            };
            if heard.leader.is_none_or(|(_, known)| known <= *term) {
                *heard = Heard { leader: *leader, at: now };
            }
        }
    }

    /// Announces the groups that this node now leads to peers that have no replica of them.
    fn tell_nodes(self: &Rc<Self>, news: &[(GroupId, Leader)]) {
        let me = NodeId(self.identity.node_id);
        let led = |(group, leader): &(GroupId, Leader)| leader.filter(|(node, _)| *node == me).map(|(_, term)| (*group, term));
        let mine: Vec<(GroupId, Term)> = news.iter().filter_map(led).collect();
        for node in self.cluster.others() {
            let strange = |group: GroupId| {
                let catalog = self.catalog.borrow();
                let at = catalog.partition_of(group).map(|(topic, n)| topic.partitions[n as usize].nodes());
                at.is_some_and(|nodes| !nodes.contains(&node.0))
            };
            let (groups, terms): (Vec<u64>, Vec<u64>) =
                mine.iter().filter(|(group, _)| strange(*group)).map(|(group, term)| (group.0, term.0)).unzip();
            if groups.is_empty() {
                continue;
            }
            let core = Rc::clone(self);
            self.rt.spawn("announce leaders", Share::Serve, async move {
                // A peer that misses the announcement queries on demand.
                let _ = core.ask_node::<Done>(node, Kind::Leads, &Leads { groups, terms, nodes: Vec::new() }).await;
            });
        }
    }

    /// Applies a peer's leader report. If the report lists no nodes, the peer itself is the leader.
    pub async fn hear_node(self: &Rc<Self>, node: NodeId, leads: Leads) {
        tracing::debug!(node = node.0, groups = leads.groups.len(), "received a leader report");
        let mut nodes = leads.nodes.iter().copied();
        let one = |(group, term): (&u64, &u64)| {
            let leader = if leads.nodes.is_empty() { node } else { NodeId(nodes.next().unwrap_or_default()) };
            (GroupId(*group), Some((leader, Term(*term))).filter(|_| *term > 0 && leader.0 > 0))
        };
        let news: News = leads.groups.iter().zip(&leads.terms).map(one).collect();
        self.spread(news).await;
    }
}
