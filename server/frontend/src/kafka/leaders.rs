//! Leader hints for clients that contacted the wrong node (KIP-951).

use super::{
    codes,
    metadata::{broker_id, brokers},
};
use crate::Frontend;
use millpond_kafka::{CurrentLeader, NodeEndpoint};
use millpond_log::epoch_of;
use std::collections::BTreeSet;

/// Collects the leaders hinted at in one response.
pub(super) struct Leaders<'a> {
    frontend: &'a Frontend,
    named: BTreeSet<i32>,
}

impl<'a> Leaders<'a> {
    pub(super) fn new(frontend: &'a Frontend) -> Self {
        Self { frontend, named: BTreeSet::new() }
    }

    /// Returns a partition's leader and epoch if the error calls for a hint and both are known.
    pub(super) fn hint(&mut self, error_code: i16, topic: &str, partition: i32) -> CurrentLeader {
        if !codes::is_stale_leader(error_code) {
            return CurrentLeader::UNKNOWN;
        }
        let catalog = self.frontend.core.catalog.borrow();
        let found =
            usize::try_from(partition).ok().and_then(|n| catalog.topic(topic)?.partitions.get(n));
        match found.map(|partition| self.frontend.core.leaders.leader_and_term(partition)) {
            Some((node, Some(term))) => {
                let now =
                    CurrentLeader { leader_id: broker_id(node.0), leader_epoch: epoch_of(term) };
                self.named.insert(now.leader_id);
                now
            }
            _ => CurrentLeader::UNKNOWN,
        }
    }

    /// Returns the endpoints of the hinted leaders.
    pub(super) fn endpoints(self) -> Vec<NodeEndpoint> {
        if self.named.is_empty() {
            return Vec::new();
        }
        let named = brokers(self.frontend)
            .into_iter()
            .filter(|broker| self.named.contains(&broker.node_id));
        named
            .map(|broker| NodeEndpoint {
                node_id: broker.node_id,
                host: broker.host,
                port: broker.port,
                rack: broker.rack,
            })
            .collect()
    }
}
