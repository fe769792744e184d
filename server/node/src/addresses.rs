//! Fallback addresses of peers, for clusters whose nodes change address on restart, as containers
//! do.
//!
//! A node registers its address at startup, which needs a quorum. If all addresses have changed
//! there is no quorum, because each node knows only the old ones. So until a node has caught up on
//! metadata, the control thread resolves the peers' advertised host names, and peers are dialled at
//! both addresses.
//!
//! The address of a peer whose registration failed for lack of a quorum is also kept here: that
//! peer and this node may form a quorum.

use millpond_metadata::catalog::Node;
use millpond_runtime::Nanos;
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::{Mutex, MutexGuard, PoisonError},
};

/// Interval at which dialling alternates between a node's two addresses, in ns. Longer than the
/// dial timeout, so that neither is always skipped.
const TURN_NS: Nanos = 3_000_000_000;

/// Names of the other nodes, and what they resolve to.
#[derive(Debug, Default)]
pub struct Addresses {
    names: Mutex<BTreeMap<String, Option<IpAddr>>>,
    /// Node descriptions that peers have announced since this node started, by node id.
    announced: Mutex<BTreeMap<u64, Node>>,
}

impl Addresses {
    fn names(&self) -> MutexGuard<'_, BTreeMap<String, Option<IpAddr>>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the description that a peer has announced.
    pub fn record_announced(&self, id: u64, node: Node) {
        self.announced.lock().unwrap_or_else(PoisonError::into_inner).insert(id, node);
    }

    /// Sets the names of the other nodes.
    pub fn set_names(&self, names: impl Iterator<Item = String>) {
        let mut known = self.names();
        *known = names.map(|name| (name.clone(), known.get(&name).copied().flatten())).collect();
    }

    /// The names to look up.
    #[must_use]
    pub fn to_resolve(&self) -> Vec<String> {
        self.names().keys().cloned().collect()
    }

    /// Notes what a name resolves to.
    pub fn resolved(&self, name: &str, ip: IpAddr) {
        if let Some(known) = self.names().get_mut(name) {
            *known = Some(ip);
        }
    }

    /// Returns the address of a peer's log directory, alternating between the last known address
    /// and the announced or resolved one.
    #[must_use]
    pub fn find(&self, id: u64, node: &Node, log_dir: u32, now: Nanos) -> Option<SocketAddr> {
        let known = node.address_of(log_dir)?;
        let is_second = now / TURN_NS % 2 == 1;
        let announced = self
            .announced
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&id)
            .and_then(|announced| announced.address_of(log_dir));
        if let Some(announced) = announced.filter(|announced| is_second && *announced != known) {
            return Some(announced);
        }
        let ip = self.names().get(&node.host).copied().flatten().filter(|_| is_second);
        Some(SocketAddr::new(ip.unwrap_or(known.ip()), known.port()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node_info::from_wire;
    use millpond_metadata::catalog::NodeState;
    use millpond_wire::messages::NodeInfo;

    #[test]
    fn find_alternates_between_known_and_resolved_address() {
        let info = NodeInfo {
            host: "b".into(),
            ip: "10.0.0.2".into(),
            port: 7400,
            ports: vec![7401],
            log_dirs: 1,
            ..NodeInfo::default()
        };
        let node = from_wire(&info).expect("a node");
        assert_eq!(node.state, NodeState::In);
        let addresses = Addresses::default();
        let turns = |addresses: &Addresses| {
            [0, 1].map(|turn| {
                addresses.find(2, &node, 0, turn * TURN_NS).expect("it has ports").to_string()
            })
        };
        assert_eq!(turns(&addresses), ["10.0.0.2:7401", "10.0.0.2:7401"]);
        addresses.resolved("b", IpAddr::from([10, 0, 0, 9]));
        assert_eq!(
            turns(&addresses),
            ["10.0.0.2:7401", "10.0.0.2:7401"],
            "an unknown host name is ignored"
        );
        addresses.set_names(["b".to_owned()].into_iter());
        addresses.resolved("b", IpAddr::from([10, 0, 0, 9]));
        addresses.set_names(["a".to_owned(), "b".to_owned()].into_iter());
        assert_eq!(turns(&addresses), ["10.0.0.2:7401", "10.0.0.9:7401"]);
        let moved = NodeInfo { ip: "10.0.0.5".into(), ports: vec![7501], ..info.clone() };
        addresses.record_announced(2, from_wire(&moved).expect("a node"));
        assert_eq!(turns(&addresses), ["10.0.0.2:7401", "10.0.0.5:7501"]);
    }
}
