//! Joining a cluster and registering the node's address.
//!
//! A node without an identity contacts any seed node. The leader of the meta group assigns it an id
//! and a replica of the meta group, which is all it needs to start. After that it registers its
//! address at every start. Clients get a retriable error until it has caught up on metadata.

use super::generations;
use crate::{
    Core, NodeConfig,
    meta::Change,
    node_info::{from_wire, to_wire},
    remote::{handshake, hello, read_frame},
    shared::StartFailed,
};
use bytes::BytesMut;
use millpond_metadata::catalog::{
    ClusterVersion, DISK_GENERATION_INTERVAL, DiskGeneration, META_GROUP, Node, NodeState,
};
use millpond_partition::failure::not_owner;
use millpond_runtime::{
    Conn, ConnWrite as _, CoreId, NodeId, Rt, Runtime, SchedulingClass, SocketRead, SocketWrite,
    rt::timeout,
};
use millpond_wire::{
    frame::{Flags, encode},
    messages::{Code, Failure, Hello, JoinCluster, JoinReply, Kind, NodeInfo, Welcome},
};
use std::{net::SocketAddr, rc::Rc, time::Duration};

/// Timeout of one join request.
const JOIN_TIMEOUT: Duration = Duration::from_secs(25);
/// Delay before retrying after all seed nodes have failed.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Interval between checks that the catalog has this node's release.
const RELEASE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum attempts per seed node.
const ROUNDS: usize = 60;
/// Time after which startup continues even if the node has not caught up on metadata.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Describes this node with the ports it expects to bind. `member` is its core, if it has an id.
fn expected_node_info(config: &NodeConfig, member: Option<&Core>, cores: usize) -> NodeInfo {
    let identity = member.map(|core| core.identity);
    let generation = member.map(|core| core.shared.disk_generation()).unwrap_or_default();
    let base = u32::from(config.listen.port());
    let port = |core: u32| if base == 0 { 0 } else { (base + 1 + core).min(u32::from(u16::MAX)) };
    NodeInfo {
        node_id: identity.map_or(0, |is| is.node_id),
        host: config.advertise.clone(),
        ip: config.ip.to_string(),
        port: base,
        ports: (0..cores as u32).map(port).collect(),
        rack: config.rack.clone(),
        log_dirs: identity.map_or(cores as u32, |is| u32::from(is.log_dirs)),
        state: "in".into(),
        disk_generation: generation.count,
        start: generation.start,
        release: config.release.name.clone(),
        version_min: config.release.oldest.0,
        version_max: config.release.newest.0,
    }
}

/// Sends a join request to the seed nodes until one accepts it.
pub(super) async fn request_join(
    rt: &Runtime,
    config: &NodeConfig,
    member: Option<&Core>,
    cores: usize,
) -> Result<JoinReply, StartFailed> {
    let identity = member.map(|core| core.identity);
    let request = JoinCluster {
        is_forwarded: false,
        node: Some(expected_node_info(config, member, cores)),
        cluster_id: identity.map_or_else(String::new, |identity| identity.cluster()),
        replaces: if identity.is_none() { config.replace.unwrap_or(0) } else { 0 },
    };
    let mut last = "no seed node was contacted".to_owned();
    for _ in 0..ROUNDS {
        for at in &config.join {
            match timeout(rt, JOIN_TIMEOUT, try_join(rt, *at, &request))
                .await
                .unwrap_or_else(|late| Err(JoinError::Retriable(late.to_string())))
            {
                Ok(reply) => return Ok(reply),
                Err(JoinError::Retriable(why)) => {
                    tracing::info!(%at, why, "join request failed, will retry");
                    last = format!("{at}: {why}");
                }
                Err(JoinError::Fatal(failure)) if identity.is_some() => {
                    return Err(StartFailed::new(
                        "cannot rejoin the cluster",
                        failure.message,
                        failure.advice,
                    ));
                }
                Err(JoinError::Fatal(failure)) => {
                    return Err(StartFailed::new(
                        "cannot join the cluster",
                        failure.message,
                        failure.advice,
                    ));
                }
            }
        }
        rt.sleep(RETRY_DELAY).await;
    }
    Err(StartFailed::new(
        "cannot join the cluster",
        last,
        "check the addresses of --join, and that a majority of that cluster runs",
    ))
}

enum JoinError {
    Retriable(String),
    Fatal(Failure),
}

/// Opens a native connection for cluster requests. Returns the handshake response, both halves and
/// any bytes received after the response.
pub(super) async fn open_native(
    rt: &Runtime,
    at: SocketAddr,
) -> Result<(Welcome, SocketRead, SocketWrite, BytesMut), String> {
    let conn = rt.dial(at).await.map_err(|e| e.to_string())?;
    let (mut read, mut write) = conn.split();
    let mut buf = BytesMut::new();
    let hello = Hello { client_id: "millpond-join".into(), ..hello() };
    let welcome = handshake(&mut read, &mut write, &mut buf, &hello).await?;
    Ok((welcome, read, write, buf))
}

async fn try_join(
    rt: &Runtime,
    at: SocketAddr,
    request: &JoinCluster,
) -> Result<JoinReply, JoinError> {
    let (_, mut read, mut write, mut buf) =
        open_native(rt, at).await.map_err(JoinError::Retriable)?;
    let again = |e: millpond_runtime::IoError| JoinError::Retriable(e.to_string());
    write.send(&[encode(Kind::Join, Flags::REQUEST, 1, request, 0)]).await.map_err(again)?;
    let frame = read_frame(&mut read, &mut buf).await.map_err(JoinError::Retriable)?;
    let malformed = |e: millpond_wire::frame::FrameError| JoinError::Retriable(e.to_string());
    if frame.flags.is_failure() {
        let failure: Failure = frame.message().map_err(malformed)?;
        let is_retriable = matches!(
            failure.code(),
            Code::NotOwner
                | Code::Unavailable
                | Code::MaybeDone
                | Code::Overloaded
                | Code::DiskFull
        );
        return Err(if is_retriable {
            JoinError::Retriable(failure.message)
        } else {
            JoinError::Fatal(failure)
        });
    }
    frame.message().map_err(malformed)
}

/// Tells all cores the addresses in a join response, or in a new one if there is none.
pub(super) async fn meet_peers(
    core: &Rc<Core>,
    joined: Option<JoinReply>,
) -> Result<JoinReply, StartFailed> {
    let reply = match joined {
        Some(reply) => reply,
        None => request_join(&core.rt, &core.config, Some(core), core.cores()).await?,
    };
    for id in core.core_ids() {
        let nodes = reply.nodes.iter().filter_map(|it| Some((it.node_id, from_wire(it).ok()?)));
        let nodes = Vec::from_iter(nodes);
        // A core that has stopped fails the next step of the startup.
        let _ = core.at(id, move |core| async move { core.peers.set(nodes, &core.log_dirs) }).await;
    }
    Ok(reply)
}

impl Core {
    /// Handles a node's request to join or to register its address. Only the leader of the meta
    /// group can apply it.
    pub async fn join(self: &Rc<Self>, request: JoinCluster) -> Result<JoinReply, Failure> {
        let cluster = self.identity.cluster();
        if !request.cluster_id.is_empty() && request.cluster_id != cluster {
            let message = format!(
                "the node is a part of cluster {}, this is cluster {cluster}",
                request.cluster_id
            );
            let advice =
                "start it with the addresses of its own cluster, or with an empty data directory";
            return Err(Failure::new(Code::InvalidArgument, message, advice));
        }
        if self.catalog.borrow().nodes().next().is_none() {
            let message = "the first node of this cluster has not started yet";
            return Err(Failure::new(Code::Unavailable, message, "retry").retry_after(200));
        }
        let info = request.node.clone().unwrap_or_default();
        let me = Some(info.node_id).filter(|id| *id != 0);
        let node = from_wire(&info)?;
        if let Some(id) = me
            && self.catalog.borrow().node(id).is_some_and(|known| node.age.is_at_least(known.age))
        {
            // The catalog cannot record the address without a quorum; connecting to this peer may
            // form one.
            self.shared.addresses.record_announced(id, node.clone());
        }
        if let Some(id) = me.filter(|id| self.catalog.borrow().is_next_generation(*id, &node))
            && generations::collect(self, id, node.age).await?
        {
            let cluster_id = self.identity.cluster_id;
            return Ok(JoinReply { cluster_id, node_id: id, ..JoinReply::default() });
        }
        let change = match request.replaces {
            0 => Change::Node(me, node),
            lost => {
                self.at(CoreId(0), move |core| async move { core.check_lost(lost) }).await??;
                Change::Replace(lost, node)
            }
        };
        let done = match self.change(change).await {
            // After an address change, the member and the leader may not know each other's address,
            // so forward the request.
            Err(failure)
                if failure.code() == Code::NotOwner
                    && failure.node_id != 0
                    && me.is_some()
                    && !request.is_forwarded =>
            {
                let forwarded = JoinCluster { is_forwarded: true, ..request };
                return self.peers.call(NodeId(failure.node_id), Kind::Join, &forwarded).await;
            }
            done => done?,
        };
        let (meta_replica, meta_first, nodes) = {
            let catalog = self.catalog.borrow();
            let first = catalog
                .meta_first()
                .iter()
                .map(|r| millpond_wire::messages::ReplicaInfo { id: r.id, node_id: r.node });
            let nodes = catalog.nodes().map(|(id, node)| to_wire(id, node)).collect();
            (catalog.node(done.node).map_or(0, |node| node.meta), first.collect(), nodes)
        };
        tracing::info!(
            node = done.node,
            host = info.host,
            port = info.port,
            changed = done.changed,
            "registered node"
        );
        let log_dirs = u32::from(self.catalog.borrow().log_dirs(self.identity.log_dirs));
        Ok(JoinReply {
            cluster_id: self.identity.cluster_id,
            node_id: done.node,
            meta_replica,
            meta_first,
            nodes,
            log_dirs,
        })
    }

    /// Builds this node's catalog entry.
    #[must_use]
    fn own_node(&self, port: u16, ports: &[u16]) -> Node {
        Node {
            host: self.config.advertise.clone(),
            ip: self.config.ip,
            port,
            ports: ports.to_vec(),
            homes: self.identity.log_dirs,
            rack: self.config.rack.clone(),
            meta: 0,
            state: NodeState::In,
            age: self.shared.disk_generation(),
            replaced_by: None,
            release: self.config.release.clone(),
        }
    }

    /// Rejects the replacement of a node that is still reachable. Core 0 of the catalog's leader
    /// has the heartbeats of all nodes.
    fn check_lost(&self, node: u64) -> Result<(), Failure> {
        if node != self.identity.node_id && !self.log_dirs.is_peer_alive(NodeId(node)) {
            return Ok(());
        }
        let advice = format!(
            "stop it first; to remove it and move its data, join without --replace and run \
             `millpond node decommission {node}`"
        );
        Err(Failure::new(
            Code::InvalidArgument,
            format!("node {node} is up, and only a lost one is replaced"),
            advice,
        ))
    }

    /// Registers this node's address and catches up on metadata, retrying until that succeeds, is
    /// rejected or the node stops.
    pub async fn register(self: &Rc<Self>, port: u16, ports: &[u16]) -> Result<(), StartFailed> {
        if !self.is_member() {
            let node = self.own_node(port, ports);
            let registered = self.change(Change::Node(Some(self.identity.node_id), node)).await;
            if registered.as_ref().is_err_and(|failure| failure.code() == Code::DiskFull) {
                // Reads still work, and `spawn_generation_updates` retries the registration
                // periodically.
                tracing::warn!(
                    "the catalog does not have this node's current address yet: the disk is full"
                );
                return Ok(());
            }
            let failed = |failure: Failure| {
                StartFailed::new("cannot register this node", failure.message, failure.advice)
            };
            return registered.map(drop).map_err(failed);
        }
        loop {
            // The disk generation may have advanced, and been registered, since the last attempt.
            match self.try_register(&self.own_node(port, ports)).await {
                Ok(()) => {
                    self.warn_of_ignored_replace();
                    return Ok(());
                }
                Err(failure) if failure.code() == Code::InvalidArgument => {
                    return Err(StartFailed::new(
                        "cannot rejoin the cluster",
                        failure.message,
                        failure.advice,
                    ));
                }
                Err(failure) => {
                    tracing::debug!(why = failure.message, "still catching up on cluster metadata");
                    self.rt
                        .sleep(Duration::from_millis(u64::from(
                            failure.retry_after_ms.clamp(20, 200),
                        )))
                        .await;
                }
            }
            if self.lifecycle.is_stopping() {
                return Ok(());
            }
        }
    }

    /// Logs that `--replace` has no effect, where the named node is still a member and this one did
    /// not take its place: only a node without data can.
    fn warn_of_ignored_replace(&self) {
        let Some(lost) = self.config.replace else { return };
        let me = self.identity.node_id;
        if self.catalog.borrow().node(lost).is_some_and(|node| node.replaced_by != Some(me)) {
            tracing::warn!(
                "--replace {lost} is ignored: this data directory belongs to node {me} already; \
                 start with an empty one to replace node {lost}"
            );
        }
    }

    async fn try_register(self: &Rc<Self>, node: &Node) -> Result<(), Failure> {
        self.send_registration(node).await?;
        self.catch_up().await?;
        for core in self.core_ids() {
            let updated = self.at(core, |core| async move {
                core.set_catching_up(false);
                core.drop_orphans().await.map_err(|e| e.to_string())
            });
            if let Err(why) = updated.await? {
                return Err(Failure::new(Code::Unavailable, why, "free disk space"));
            }
        }
        tracing::info!(node = self.identity.node_id, "caught up on cluster metadata");
        Ok(())
    }

    /// Spawns the task that periodically increments the disk generation and registers it with the
    /// cluster. Core 0 only.
    pub fn spawn_generation_updates(self: &Rc<Self>, port: u16, ports: &[u16]) {
        let (core, ports) = (Rc::clone(self), ports.to_vec());
        self.rt.spawn("disk generation", SchedulingClass::Background, async move {
            while !core.lifecycle.is_stopping() {
                core.rt.sleep(DISK_GENERATION_INTERVAL).await;
                let time_ms = |saved_ms| core.clock.expiry_ms().or(saved_ms);
                match super::disk_generation::increment(&core.rt, &core.config.data, time_ms).await
                {
                    Ok(counted) => core.shared.set_disk_generation(DiskGeneration {
                        count: counted.count,
                        ..core.shared.disk_generation()
                    }),
                    Err(failed) => {
                        tracing::warn!(%failed, "failed to increment the disk generation");
                        continue;
                    }
                }
                // After a failure, the next generation is registered instead.
                if let Err(failure) = core.send_registration(&core.own_node(port, &ports)).await {
                    tracing::debug!(
                        failure = failure.message,
                        "failed to register the disk generation"
                    );
                }
            }
        });
    }

    /// Spawns the task that registers this node again while its record lacks its release. Core 0
    /// only.
    ///
    /// A build from before cluster versions omits the release from each record that it writes as
    /// the leader of the catalog. It can run only in a cluster of the first version.
    pub fn spawn_release_updates(self: &Rc<Self>, port: u16, ports: &[u16]) {
        let (core, ports) = (Rc::clone(self), ports.to_vec());
        self.rt.spawn("register release", SchedulingClass::Background, async move {
            let is_first_version = || core.catalog.borrow().version() == ClusterVersion::FIRST;
            while is_first_version() && !core.lifecycle.is_stopping() {
                let differs = |node: &Node| node.release != core.config.release;
                let is_due = core.catalog.borrow().node(core.identity.node_id).is_some_and(differs);
                if is_due
                    && let Err(failure) = core.send_registration(&core.own_node(port, &ports)).await
                {
                    tracing::debug!(failure = failure.message, "failed to register the release");
                }
                core.rt.sleep(RELEASE_CHECK_INTERVAL).await;
            }
        });
    }

    /// Sends this node's address and disk generation to the leader of the meta group.
    async fn send_registration(self: &Rc<Self>, node: &Node) -> Result<(), Failure> {
        let me = self.identity.node_id;
        match self.change(Change::Node(Some(me), node.clone())).await {
            Err(failure) if failure.code() == Code::NotOwner => {
                let request = JoinCluster {
                    node: Some(to_wire(me, node)),
                    cluster_id: self.identity.cluster(),
                    replaces: 0,
                    is_forwarded: false,
                };
                self.register_with(failure.node_id, &request).await
            }
            done => done.map(drop),
        }
    }

    /// Registers with `leader` or, if it is unknown (0), through any peer: a removed node is no
    /// longer contacted by a leader.
    async fn register_with(
        self: &Rc<Self>,
        leader: u64,
        request: &JoinCluster,
    ) -> Result<(), Failure> {
        let mut candidates: Vec<NodeId> =
            if leader == 0 { self.peers.ids() } else { vec![NodeId(leader)] };
        let mut last = not_owner(None);
        while let Some(node) = candidates.pop() {
            match timeout(
                &self.rt,
                JOIN_TIMEOUT,
                self.peers.call::<JoinReply>(node, Kind::Join, request),
            )
            .await
            {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(failure))
                    if failure.code() == Code::NotOwner && failure.node_id != 0 && leader == 0 =>
                {
                    let there = NodeId(failure.node_id);
                    return self
                        .peers
                        .call::<JoinReply>(there, Kind::Join, request)
                        .await
                        .map(drop);
                }
                Ok(Err(failure)) if failure.code() == Code::InvalidArgument => return Err(failure),
                Ok(Err(failure)) => last = failure,
                Err(_) => {}
            }
        }
        Err(last)
    }

    /// Makes all cores return retriable errors to clients until this node has caught up on
    /// metadata.
    pub(super) async fn begin_catch_up(self: &Rc<Self>) {
        self.pause_clients(self.is_member()).await;
    }

    /// Creates the local replica of the meta group from a join response.
    pub(super) fn create_meta_replica(&self, reply: &JoinReply) -> Result<(), StartFailed> {
        let failed = |why: String| {
            StartFailed::new(
                "cannot create the replica of the catalog",
                why,
                "report this as a bug",
            )
        };
        let driver = self
            .log_dirs
            .driver(millpond_metadata::catalog::LogDirId(0))
            .ok_or_else(|| failed("log directory 0 is not on this core".into()))?;
        let first = reply.meta_first.iter().map(|r| (r.id, NodeId(r.node_id))).collect();
        let members = millpond_raft::Membership::first(reply.meta_replica, first);
        let config =
            crate::config::group_config(&millpond_metadata::catalog::Catalog::meta_settings());
        driver.create(META_GROUP, config, &members).map_err(|e| failed(e.to_string()))
    }
}
