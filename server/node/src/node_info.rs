//! Converts node descriptions between the catalog and the native protocol.

use millpond_metadata::catalog::{ClusterVersion, DiskGeneration, Node, NodeState, Release};
use millpond_wire::messages::{Code, Failure, NodeInfo};

/// Converts a node to its wire format.
#[must_use]
pub(crate) fn to_wire(id: u64, node: &Node) -> NodeInfo {
    NodeInfo {
        node_id: id,
        host: node.host.clone(),
        ip: node.ip.to_string(),
        port: u32::from(node.port),
        ports: node.ports.iter().map(|port| u32::from(*port)).collect(),
        rack: node.rack.clone(),
        log_dirs: u32::from(node.homes),
        state: match node.state {
            NodeState::In => "in",
            NodeState::Drained => "drained",
            NodeState::Leaving => "leaving",
        }
        .into(),
        disk_generation: node.age.count,
        start: node.age.start,
        release: node.release.name.clone(),
        version_min: node.release.oldest.0,
        version_max: node.release.newest.0,
    }
}

/// Parses a node from its wire format. The sender cannot set its meta replica or state.
pub(crate) fn from_wire(node: &NodeInfo) -> Result<Node, Failure> {
    let bad = |what: &str| {
        Failure::new(Code::BadRequest, format!("a node with {what}"), "report this as a bug")
    };
    let port = |port: &u32| u16::try_from(*port).map_err(|_| bad("an invalid port"));
    let ports = node.ports.iter().map(port).collect::<Result<Vec<u16>, _>>()?;
    let is_too_long = [&node.host, &node.rack, &node.release].iter().any(|name| name.len() > 255);
    if ports.is_empty() || ports.len() > 4_096 || is_too_long {
        return Err(bad("no ports, or a name that is too long"));
    }
    let [oldest, newest] = [node.version_min, node.version_max]
        .map(|version| ClusterVersion(version).max(ClusterVersion::FIRST));
    Ok(Node {
        host: node.host.clone(),
        ip: node.ip.parse().map_err(|_| bad("no address"))?,
        port: port(&node.port)?,
        ports,
        homes: u16::try_from(node.log_dirs)
            .map_err(|_| bad("an invalid number of log directories"))?,
        rack: node.rack.clone(),
        meta: 0,
        state: NodeState::In,
        age: DiskGeneration { count: node.disk_generation, start: node.start },
        replaced_by: None,
        release: Release { name: node.release.clone(), oldest, newest },
    })
}
