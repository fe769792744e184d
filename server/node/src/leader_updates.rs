//! Spreads leader changes to the leader caches of all cores and nodes.
//!
//! Replicas see leader changes first. A replica's core notifies the other cores of its node, and
//! the leader's node notifies other nodes. Client
//! metadata requests refresh possibly stale entries from the nodes with replicas
//! ([`Core::refresh_leaders`]).

use crate::core::{
    Core,
    leaders::{LEADER_WAIT_NS, Leader, Refresh},
};
use millpond_metadata::catalog::{Hosting, Partition};
use millpond_runtime::{GroupId, NodeId, Rt, SchedulingClass, Term, rt::timeout};
use millpond_wire::messages::{Done, Kind, Leads};
use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};
use tokio::sync::Notify;

/// Timeout of a leader query to a peer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Poll interval while waiting for unknown leaders.
const LEADER_POLL: Duration = Duration::from_millis(10);

/// A batch of leader changes.
type LeaderUpdates = Vec<(GroupId, Leader)>;

impl Core {
    /// Refreshes possibly stale leaders of `groups` from the nodes with replicas, waiting briefly
    /// for those that are unknown.
    pub async fn refresh_leaders(self: &Rc<Self>, groups: BTreeMap<GroupId, Vec<u64>>) {
        let until = self.rt.mono() + LEADER_WAIT_NS;
        let unknown = self.query_leaders(groups);
        while unknown.iter().any(|group| self.leaders.led_by(*group).is_none())
            && self.rt.mono() < until
        {
            self.rt.sleep(LEADER_POLL).await;
        }
    }

    /// Returns the presumed leader of a partition if that is another node, and starts to check
    /// that. No election is announced to a node that was down meanwhile.
    pub(crate) fn refresh_remote_leader(self: &Rc<Self>, group: GroupId) -> Option<NodeId> {
        let catalog = self.catalog.borrow();
        let (topic, number) = catalog.partition_of(group)?;
        self.query_leaders([(group, topic.partitions.get(number as usize)?.nodes())].into());
        self.remote_leader(group)
    }

    /// Starts to refresh the leaders of those `partitions` that have no replica on this node.
    /// A caller that routes by the cache must call this, or it keeps sending to a failed leader.
    pub fn follow_leaders<'a>(
        self: &Rc<Self>,
        partitions: impl IntoIterator<Item = &'a Partition>,
    ) {
        let is_remote =
            |it: &&Partition| it.hosting_on(self.identity.node_id) == Hosting::Elsewhere;
        let remote = partitions.into_iter().filter(is_remote);
        self.query_leaders(remote.map(|it| (it.group, it.nodes())).collect());
    }

    /// Starts to refresh possibly stale leaders, and returns the groups whose leader is unknown.
    pub fn query_leaders(self: &Rc<Self>, groups: BTreeMap<GroupId, Vec<u64>>) -> Vec<GroupId> {
        let now = self.rt.mono().max(1);
        let Refresh { queries, unknown } = self.leaders.begin_refresh(now, groups);
        for (node, groups) in queries {
            let core = Rc::clone(self);
            self.rt.spawn("query leaders", SchedulingClass::Serve, async move {
                let request = Leads { groups, ..Leads::default() };
                // Failures are ignored: other replicas are queried too, and the query is repeated
                // later.
                if let Ok(Ok(leads)) = timeout(
                    &core.rt,
                    QUERY_TIMEOUT,
                    core.peers.call::<Leads>(node, Kind::WhoLeads, &request),
                )
                .await
                {
                    core.apply_leader_report(node, leads).await;
                }
            });
        }
        unknown
    }

    /// Responds to a leader query from the local cache.
    pub fn cached_leaders(&self, request: Leads) -> Leads {
        let (mut terms, mut nodes) =
            (Vec::with_capacity(request.groups.len()), Vec::with_capacity(request.groups.len()));
        for group in &request.groups {
            let (NodeId(node), Term(term)) =
                self.leaders.led_by(GroupId(*group)).unwrap_or((NodeId(0), Term(0)));
            terms.push(term);
            nodes.push(node);
        }
        Leads { terms, nodes, ..request }
    }

    /// Spawns the task that broadcasts local leader changes until the node stops.
    pub(crate) fn watch_leaders(self: &Rc<Self>) {
        // Changes reported by the drivers and not yet broadcast.
        let updates: Rc<RefCell<BTreeMap<GroupId, Leader>>> = Rc::default();
        let updated = Rc::new(Notify::new());
        for driver in self.log_dirs.drivers() {
            let (updates, updated) = (Rc::clone(&updates), Rc::clone(&updated));
            driver.on_leader(move |group, leader| {
                updates.borrow_mut().insert(group, leader);
                updated.notify_one();
            });
        }
        let core = Rc::clone(self);
        self.rt.spawn("leaders", SchedulingClass::Serve, async move {
            while !core.lifecycle.is_stopping() {
                updated.notified().await;
                let updates: LeaderUpdates = updates.take().into_iter().collect();
                if !updates.is_empty() {
                    core.publish_leaders(updates).await;
                }
            }
        });
    }

    async fn publish_leaders(self: &Rc<Self>, updates: LeaderUpdates) {
        // Wake readers that wait on a partition that may have lost leadership.
        self.partitions.wake(updates.iter().map(|(group, _)| *group));
        updates.iter().for_each(|(group, _)| self.reconcile_queue.push(*group));
        self.announce_leadership(&updates);
        self.broadcast_leaders(updates).await;
    }

    /// Sends leader changes to all cores of this node.
    async fn broadcast_leaders(self: &Rc<Self>, updates: LeaderUpdates) {
        for core in self.core_ids() {
            let updates = updates.clone();
            // Ignore cores that have stopped.
            let _ = self
                .at(core, move |core| async move { core.leaders.update(core.rt.mono(), &updates) })
                .await;
        }
    }

    /// Announces the groups that this node now leads to peers that have no replica of them. In a
    /// large cluster they query on demand instead.
    fn announce_leadership(self: &Rc<Self>, updates: &[(GroupId, Leader)]) {
        let me = NodeId(self.identity.node_id);
        let led = |(group, leader): &(GroupId, Leader)| {
            leader.filter(|(node, _)| *node == me).map(|(_, term)| (*group, term))
        };
        let mine: Vec<(GroupId, Term)> = updates.iter().filter_map(led).collect();
        let is_small = self.log_dirs.is_mesh();
        for node in self.peers.ids().into_iter().filter(|_| is_small) {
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
                    .peers
                    .call::<Done>(node, Kind::Leads, &Leads { groups, terms, nodes: Vec::new() })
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
