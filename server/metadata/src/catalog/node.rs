//! A node as the catalog stores it.

use super::{DiskGeneration, Release};
use serde::{Deserialize, Serialize};

/// Administrative state of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// In service: the node hosts replicas and can lead partitions.
    #[default]
    In,
    /// The node leads no partitions because it is about to be stopped. A restart returns it to
    /// service.
    Drained,
    /// The node is being decommissioned: its replicas move to other nodes.
    Leaving,
}

/// One node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Host name advertised to clients.
    pub host: String,
    /// Address that other nodes connect to.
    pub ip: std::net::IpAddr,
    /// The port shared by all cores.
    pub port: u16,
    /// Each core's own port.
    pub ports: Vec<u16>,
    /// Number of log directories.
    pub homes: u16,
    /// Replicas of a partition are spread over racks; empty for none.
    pub rack: String,
    /// Id of the node's replica in the catalog's Raft group.
    pub meta: u64,
    /// Administrative state.
    pub state: NodeState,
    /// The latest disk generation that the node reported.
    #[serde(default)]
    pub age: DiskGeneration,
    /// The node that replaces this one. A replaced node is removed automatically once it has no
    /// replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_by: Option<u64>,
    /// The release with which the node has last registered.
    #[serde(default)]
    pub release: Release,
}

impl Node {
    /// Returns the address of the core that serves a log directory.
    #[must_use]
    pub fn address_of(&self, log_dir: u32) -> Option<std::net::SocketAddr> {
        let port = self.ports.get(log_dir as usize % self.ports.len().max(1))?;
        Some(std::net::SocketAddr::new(self.ip, *port))
    }
}
