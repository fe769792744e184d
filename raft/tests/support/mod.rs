//! Shared fixture: three simulated nodes running production code, with replicas of the same groups.
//! Tests under all faults are in `cluster`.

use bytes::BytesMut;
use millpond_batch::{Builder, Compression};
use millpond_log::{GroupConfig, Log, LogConfig};
use millpond_raft::{Driver, Membership, RaftConfig, RaftId, accept, link, wire::Handshake};
use millpond_runtime::{
    Conn, ConnWrite, CoreId, GroupId, Listener, NodeId, Rt, Runtime, SchedulingClass, sim::Sim,
};
use std::{net::SocketAddr, path::PathBuf};

pub(crate) const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const PORT: u16 = 9000;

pub(crate) fn id(group: GroupId, node: NodeId) -> RaftId {
    group.0 * 10 + node.0
}

/// A batch of one record.
pub(crate) fn batch(value: &[u8]) -> BytesMut {
    let mut builder = Builder::new(Compression::None, 256);
    let headers: [(&[u8], Option<&[u8]>); 0] = [];
    builder.append(1_700_000_000_000, None, Some(value), &headers);
    builder.build(None).unwrap()
}

/// How a node is set up.
#[derive(Clone)]
pub(crate) struct Setup {
    /// Number of groups, with ids from 1.
    pub(crate) groups: u64,
    pub(crate) log: LogConfig,
    pub(crate) raft: RaftConfig,
    pub(crate) group: GroupConfig,
}

impl Default for Setup {
    fn default() -> Self {
        let log = LogConfig { disk_reserve_bytes: 0, ..LogConfig::default() };
        Self { groups: 1, log, raft: RaftConfig::default(), group: GroupConfig::default() }
    }
}

impl Setup {
    /// Starts a node. `ready` receives its log and driver once it is reachable.
    pub(crate) fn boot(&self, sim: &Sim, me: NodeId, ready: impl FnOnce(Log, Driver) + 'static) {
        let at = |node: NodeId| sim.node(node).addr(PORT);
        let peers =
            NODES.into_iter().filter(|node| *node != me).map(|node| (node, at(node))).collect();
        let (at, setup) = (at(me), self.clone());
        sim.node(me).start(CoreId(0), |rt| setup.run(rt, me, peers, at, ready));
    }

    async fn run(
        self,
        rt: Runtime,
        me: NodeId,
        peers: Vec<(NodeId, SocketAddr)>,
        at: SocketAddr,
        ready: impl FnOnce(Log, Driver),
    ) {
        let (log, _) =
            Log::open(rt.clone(), PathBuf::from("/data/core-00"), self.log).await.unwrap();
        let driver = Driver::start(rt.clone(), log.clone(), self.raft);
        for group in (1..=self.groups).map(GroupId) {
            if log.replica(group).is_some() {
                driver.open(group).unwrap();
            } else {
                let all = NODES.iter().map(|node| (id(group, *node), *node)).collect();
                driver
                    .create(group, self.group.clone(), &Membership::first(id(group, me), all))
                    .unwrap();
            }
        }
        for (to, at) in peers {
            link(&driver, to, move || {
                Some((
                    at,
                    Handshake {
                        cluster: 7,
                        from: me,
                        to,
                        log_dir: 0,
                        disk_generation: 0,
                        start: 0,
                    },
                ))
            });
        }
        let listener = rt.listen(at).await.unwrap();
        ready(log, driver.clone());
        loop {
            let Ok(conn) = listener.accept().await else { continue };
            let driver = driver.clone();
            rt.spawn("peer", SchedulingClass::Serve, async move {
                // Broken connections are expected.
                let (mut read, mut write) = conn.split();
                let _ = accept(
                    &mut read,
                    async |reply| write.send(&[reply]).await,
                    BytesMut::new(),
                    (7, me),
                    |_| Some(driver.clone()),
                )
                .await;
            });
        }
    }
}
