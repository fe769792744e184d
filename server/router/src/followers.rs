//! Chooses the follower for a read that need not go to the leader.

use crate::{address::ReadPreference, router::Router};
use millpond_metadata::catalog::Partition;
use millpond_runtime::{Nanos, NodeId, Rt};

/// How long a node gets no such reads after it has failed to respond to one.
const AVOIDED_NS: Nanos = 10_000_000_000;

impl Router {
    /// Returns the nearest replica that suits a preference: on this node, or else in its rack. Returns
    /// `None` if that is the leader.
    pub(crate) fn follower_of(
        &self,
        shard: &Partition,
        preference: ReadPreference,
    ) -> Option<NodeId> {
        let (catalog, avoided) = (self.catalog.borrow(), self.avoided_until.borrow());
        let leader = self.cluster().leader_or_preferred(shard);
        let rack = |node: NodeId| catalog.node(node.0).map(|it| &it.rack);
        let suits = |node: &NodeId| {
            (preference.accepts_leader || *node != leader)
                && avoided.get(node).is_none_or(|until| *until < self.rt.mono())
        };
        // Equally near replicas share the routers, and each router stays with one.
        let turn = |node: NodeId| {
            (node.0 + self.node.0 + shard.group.0).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        };
        let distance =
            |node: &NodeId| (*node != self.node, rack(*node) != rack(self.node), turn(*node));
        shard
            .nodes()
            .into_iter()
            .map(NodeId)
            .filter(suits)
            .min_by_key(distance)
            .filter(|it| *it != leader)
    }

    pub(crate) fn avoid_follower(&self, node: NodeId) {
        self.avoided_until.borrow_mut().insert(node, self.rt.mono() + AVOIDED_NS);
    }
}
