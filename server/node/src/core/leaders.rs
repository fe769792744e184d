//! A core's cache of group leaders.
//!
//! The cache may be stale: a non-leader rejects requests with a leader hint. Each entry carries its
//! term and is never replaced by an older one. [`crate::leader_updates`] keeps it current.

use millpond_log::UNREPLICATED_TERM;
use millpond_metadata::catalog::Partition;
use millpond_runtime::{FxHashMap, GroupId, Nanos, NodeId, Term};
use std::{cell::RefCell, collections::BTreeMap};

/// How long a leader cache entry is considered fresh, in ns.
const LEADER_TTL_NS: Nanos = 1_000_000_000;
/// Maximum wait for unknown leaders, in ns.
pub(crate) const LEADER_WAIT_NS: Nanos = 300_000_000;

/// The last known leader of a group and its term.
pub(crate) type Leader = Option<(NodeId, Term)>;

/// Leader cache entry of one group.
#[derive(Clone, Copy, Debug, Default)]
struct CachedLeader {
    leader: Leader,
    /// Time of the last update or query; 0 for never.
    at: Nanos,
}

/// The work needed to refresh some cache entries.
#[derive(Default)]
pub(crate) struct Refresh {
    /// The groups to query on each peer.
    pub(crate) queries: BTreeMap<NodeId, Vec<u64>>,
    /// Groups without a known leader for which a response may still arrive.
    pub(crate) unknown: Vec<GroupId>,
}

/// The last known leader of each group.
pub struct LeaderCache {
    this_node: NodeId,
    leaders: RefCell<FxHashMap<GroupId, CachedLeader>>,
}

impl LeaderCache {
    pub(super) fn new(this_node: NodeId) -> Self {
        Self { this_node, leaders: RefCell::default() }
    }

    /// Returns the cached leader of a group.
    #[must_use]
    pub fn leader_of(&self, group: GroupId) -> Option<NodeId> {
        self.led_by(group).map(|(node, _)| node)
    }

    /// Returns the cached leader of a group and its term.
    #[must_use]
    pub fn led_by(&self, group: GroupId) -> Option<(NodeId, Term)> {
        self.leaders.borrow().get(&group)?.leader
    }

    /// Returns the cached leader of a partition, or else its preferred leader.
    #[must_use]
    pub fn leader_or_preferred(&self, partition: &Partition) -> NodeId {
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

    /// Records leader changes, ignoring those of an older term.
    pub(crate) fn update(&self, now: Nanos, updates: &[(GroupId, Leader)]) {
        let now = now.max(1);
        let mut leaders = self.leaders.borrow_mut();
        for (group, leader) in updates {
            let cached = leaders.entry(*group).or_default();
            let Some((_, term)) = leader else {
                // Keep the last known leader as a hint, unless it was this node, which knows that
                // it no longer leads.
                if cached.leader.is_some_and(|(node, _)| node == self.this_node) {
                    *cached = CachedLeader::default();
                }
                continue;
            };
            if cached.leader.is_none_or(|(_, known)| known <= *term) {
                *cached = CachedLeader { leader: *leader, at: now };
            }
        }
    }

    /// Selects the stale entries among `groups`, each given with the nodes of its replicas, and
    /// marks them as queried at `now`, which must not be 0.
    pub(crate) fn begin_refresh(&self, now: Nanos, groups: BTreeMap<GroupId, Vec<u64>>) -> Refresh {
        let mut refresh = Refresh::default();
        let mut leaders = self.leaders.borrow_mut();
        for (group, nodes) in groups {
            let cached = leaders.entry(group).or_default();
            let is_fresh = cached.at != 0 && now < cached.at + LEADER_TTL_NS;
            if !is_fresh && cached.leader.is_none_or(|(node, _)| node != self.this_node) {
                cached.at = now;
                for node in nodes.into_iter().map(NodeId).filter(|node| *node != self.this_node) {
                    refresh.queries.entry(node).or_default().push(group.0);
                }
            }
            if cached.leader.is_none() && now < cached.at + LEADER_WAIT_NS {
                refresh.unknown.push(group);
            }
        }
        refresh
    }
}
