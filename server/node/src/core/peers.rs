//! The other nodes of the cluster: their addresses, Raft links and requests to them.
//!
//! A core opens a few request connections to each peer on demand. Responses arrive in request
//! order, so several connections limit head-of-line blocking. The next request replaces a broken
//! connection.

use crate::{
    core::log_dirs::LogDirs,
    remote::{Remote, unreachable},
    shared::{Identity, Shared},
};
use millpond_metadata::catalog::{
    ClusterVersion, DiskGeneration, LogDirId, Node, NodeState, cluster::META_VOTERS,
};
use millpond_raft::{Driver, link, wire::Handshake};
use millpond_runtime::{CoreId, NodeId, Rt, Runtime};
use millpond_wire::{
    frame::Frame,
    messages::{Code, Failure, Kind},
};
use prost::Message;
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    rc::Rc,
    sync::Arc,
};

/// Connections of a core to one node.
const CONNECTIONS: usize = 4;

/// A core's peers and its connections to them.
pub struct Peers {
    rt: Runtime,
    identity: Identity,
    shared: Arc<Shared>,
    /// All other nodes. Raft links look up their address here before each dial.
    nodes: Rc<RefCell<BTreeMap<u64, Node>>>,
    /// Running Raft links, by local log directory and peer.
    linked: RefCell<BTreeSet<(LogDirId, u64)>>,
    remotes: RefCell<BTreeMap<NodeId, Vec<Rc<Remote>>>>,
}

impl Peers {
    pub(super) fn new(rt: Runtime, identity: Identity, shared: Arc<Shared>) -> Self {
        Self {
            rt,
            identity,
            shared,
            nodes: Rc::default(),
            linked: RefCell::default(),
            remotes: RefCell::default(),
        }
    }

    /// Whether this is the only node.
    pub fn is_empty(&self) -> bool {
        self.nodes.borrow().is_empty()
    }

    /// The other nodes.
    pub fn ids(&self) -> Vec<NodeId> {
        self.nodes.borrow().keys().map(|id| NodeId(*id)).collect()
    }

    /// The other nodes that are meant to vote on the catalog: at least one, unless this is the only
    /// node.
    pub(crate) fn voters(&self) -> Vec<NodeId> {
        let mut all = Vec::from_iter(
            self.nodes.borrow().iter().map(|(id, it)| (it.state == NodeState::Leaving, *id)),
        );
        let me = (false, self.identity.node_id);
        all.push(me);
        all.sort_unstable();
        all.into_iter().take(META_VOTERS).filter(|it| *it != me).map(|it| NodeId(it.1)).collect()
    }

    /// Sets the cluster's nodes and opens Raft links to new peers.
    pub(crate) fn set(&self, nodes: Vec<(u64, Node)>, log_dirs: &LogDirs) {
        *self.nodes.borrow_mut() =
            nodes.into_iter().filter(|(id, _)| *id != self.identity.node_id).collect();
        if self.rt.core() == CoreId(0) {
            self.shared.addresses.set_names(self.nodes.borrow().values().map(|n| n.host.clone()));
        }
        self.linked.borrow_mut().retain(|(_, node)| self.nodes.borrow().contains_key(node));
        let is_old = |node: &Node| node.release.newest < ClusterVersion::PARTNERS;
        let needs_mesh = self.nodes.borrow().values().any(is_old);
        for (log_dir, _, driver) in log_dirs.iter() {
            driver.set_cluster_size(if needs_mesh { 0 } else { self.nodes.borrow().len() + 1 });
            for to in self.ids() {
                if self.linked.borrow_mut().insert((log_dir, to.0)) {
                    self.open_link(driver, u32::from(log_dir.0), to);
                }
            }
        }
    }

    fn open_link(&self, driver: &Driver, log_dir: u32, to: NodeId) {
        let (nodes, shared, rt) =
            (Rc::clone(&self.nodes), Arc::clone(&self.shared), self.rt.clone());
        let (cluster, from) = (self.identity.cluster_id, NodeId(self.identity.node_id));
        link(driver, to, move || {
            let DiskGeneration { count: disk_generation, start } = shared.disk_generation();
            let at = shared.addresses.find(to.0, nodes.borrow().get(&to.0)?, log_dir, rt.mono())?;
            Some((at, Handshake { cluster, from, to, log_dir, disk_generation, start }))
        });
    }

    /// Sends a request to a peer, which does not forward it. A request that gets no response may
    /// still have taken effect.
    pub async fn call<M: Message + Default>(
        &self,
        node: NodeId,
        kind: Kind,
        request: &impl Message,
    ) -> Result<M, Failure> {
        let frame = self.forward(node, kind, &request.encode_to_vec()).await?;
        let malformed = |e: millpond_wire::frame::FrameError| {
            Failure::new(Code::Internal, e.to_string(), "report this as a bug")
        };
        if frame.flags.is_failure() {
            return Err(frame.message::<Failure>().map_err(malformed)?);
        }
        frame.message().map_err(malformed)
    }

    /// Returns the local result or, if that is a redirect, retries on the named leader. For callers
    /// that cannot follow redirects themselves.
    pub async fn or_forward<M: Message + Default>(
        &self,
        kind: Kind,
        request: &impl Message,
        local: Result<M, Failure>,
    ) -> Result<M, Failure> {
        match local {
            Err(refused)
                if refused.code() == Code::NotOwner
                    && ![0, self.identity.node_id].contains(&refused.node_id) =>
            {
                self.call(NodeId(refused.node_id), kind, request).await
            }
            local => local,
        }
    }

    /// Forwards an encoded request to a peer and returns its response frame, which may hold a
    /// failure.
    pub async fn forward(&self, node: NodeId, kind: Kind, meta: &[u8]) -> Result<Frame, Failure> {
        self.remote_to(node)?.request(&self.rt, node, kind, meta).await
    }

    /// Number of open or opening request connections to a peer.
    pub(crate) fn connections_to(&self, node: NodeId) -> usize {
        self.remotes
            .borrow()
            .get(&node)
            .map_or(0, |all| all.iter().filter(|remote| !remote.is_closed()).count())
    }

    /// Returns the least busy connection to a peer, opening another if all are busy.
    fn remote_to(&self, node: NodeId) -> Result<Rc<Remote>, Failure> {
        let at =
            self.address_of(node, 0).ok_or_else(|| unreachable(node, "its address is unknown"))?;
        let mut remotes = self.remotes.borrow_mut();
        let all = remotes.entry(node).or_default();
        all.retain(|remote| !remote.is_closed());
        if all.len() < CONNECTIONS && all.iter().all(|remote| remote.pending() > 0) {
            let remote = Rc::new(Remote::default());
            all.push(Rc::clone(&remote));
            remote.connect(&self.rt, self.identity, node, at);
            return Ok(remote);
        }
        let best = all.iter().min_by_key(|remote| remote.pending());
        best.cloned().ok_or_else(|| unreachable(node, "there is no connection"))
    }

    /// The address of the core of a peer that owns a log directory.
    pub fn address_of(&self, node: NodeId, log_dir: u16) -> Option<SocketAddr> {
        self.shared.addresses.find(
            node.0,
            self.nodes.borrow().get(&node.0)?,
            log_dir.into(),
            self.rt.mono(),
        )
    }
}
