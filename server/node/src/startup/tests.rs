//! A node of one core in the simulator, for tests of what runs on it.

use super::*;
use crate::{
    Shared,
    core::home::{Home, RegionalAppend},
};
use bytes::Bytes;
use millpond_calls::CallClass;
use millpond_partition::{NodeError, Produced};
use millpond_resources::MemoryPermit;
use millpond_runtime::{LocalBoxFuture, NodeId, Runtime, mailbox::mailbox, sim::Sim};
use millpond_shard::{Error, Request, Response, ShardId};
use millpond_telemetry::metrics::RegionSnapshot;
use std::{net::SocketAddr, path::PathBuf, sync::Arc};

/// The node of a simulation that tests start.
pub(crate) const NODE: NodeId = NodeId(1);

/// Returns a small configuration that starts quickly.
pub(crate) fn config() -> NodeConfig {
    NodeConfig {
        data: PathBuf::from("/data"),
        listen: SocketAddr::from(([127, 0, 0, 1], 7400)),
        advertise: "localhost".into(),
        log: LogConfig {
            journal_file_bytes: 1 << 20,
            journal_files_max: 4,
            commit_bytes_max: 1 << 16,
            disk_reserve_bytes: 0,
            ..LogConfig::default()
        },
        raft: millpond_raft::RaftConfig::default(),
        ip: std::net::IpAddr::from([127, 0, 0, 1]),
        tls: false,
        authenticate: false,
        fake_credentials: millpond_metadata::security::FakeCredentials::new(&[0; 32]),
        rack: String::new(),
        join: Vec::new(),
        replace: None,
        new_cluster: false,
        trust_clock: false,
        memory_bytes: 64 << 20,
        retention: millpond_coordinator::Retention::default(),
        topics: crate::config::TopicDefaults::default(),
        documents: crate::config::DocumentConfig::default(),
        verify_every: None,
        region_delay: std::time::Duration::ZERO,
        region_journal_bytes_max: None,
        release: millpond_metadata::catalog::Release::current(),
        connections_max: 10,
        mongo: Default::default(),
        security: crate::config::Security::default(),
    }
}

/// Starts a core without opening its listeners.
pub(crate) async fn core(rt: Runtime) -> Result<Rc<Core>, StartFailed> {
    core_with(rt, config()).await
}

async fn core_with(rt: Runtime, config: NodeConfig) -> Result<Rc<Core>, StartFailed> {
    let (config, shared) = (Arc::new(config), Arc::new(Shared::new()));
    let (calls, called) = mailbox(crate::mesh::DEPTH);
    let identity = identity::establish(&rt, &config, 1, &mut None).await?;
    let logs = open_log_dirs(&rt, &config, identity, 1).await?;
    let core = create_core(rt, config, shared, identity, logs, vec![calls], Box::new(NoRegions));
    core.serve_calls(called);
    load_catalog(&core, None, false).await?;
    Ok(core)
}

#[test]
fn node_recovers_identity_and_catalog_after_a_power_cut() {
    let sim = Sim::new(1);
    let start = || {
        sim.block_on(NODE, |rt| async move {
            core(rt).await.map(|core| (core.identity, core.catalog.borrow().partitions()))
        })
    };
    let before = start().expect("it runs").expect("a first start");
    sim.crash(NODE);
    sim.restart(NODE);
    assert_eq!(start().expect("it runs").expect("a second start"), before);
}

#[test]
fn node_registers_again_if_its_record_has_lost_the_release() {
    use crate::meta::Change;
    use millpond_metadata::catalog::{ClusterVersion, Node, Release};
    let done = Sim::new(1).block_on(NODE, |rt| async move {
        let release = Release { newest: ClusterVersion::FIRST, ..Release::current() };
        let config = NodeConfig { release: release.clone(), ..config() };
        let core = core_with(rt, config).await.expect("the node starts");
        core.register(7400, &[7401]).await.expect("it registers");
        core.spawn_release_updates(7400, &[7401]);
        let record = || core.catalog.borrow().node(NODE.0).expect("it is registered").clone();
        // The record as a leader of an earlier build writes it.
        let stripped = Node { release: Release::default(), ..record() };
        core.change(Change::Node(Some(NODE.0), stripped)).await.expect("it is written");
        core.rt.sleep(std::time::Duration::from_secs(3)).await;
        assert_eq!(record().release, release);
    });
    done.expect("the test ends");
}

/// The `Home` of a cluster that never becomes a region.
struct NoRegions;

impl Home for NoRegions {
    fn metadata_applied(&self, core: &Rc<Core>) {
        assert!(core.this_region().is_none(), "the tests of this crate have no regions");
    }

    fn has_lease(&self, _: &Core) -> bool {
        true
    }

    fn await_majority(
        &self,
        _: u32,
    ) -> LocalBoxFuture<'static, Result<(), millpond_wire::messages::Failure>> {
        unreachable!("no topic is replicated")
    }

    fn await_published(
        &self,
        _: &Rc<Core>,
        _: millpond_metadata::catalog::Topic,
        _: bool,
    ) -> LocalBoxFuture<'static, Result<(), millpond_wire::messages::Failure>> {
        unreachable!("no topic is replicated")
    }

    fn delete(
        &self,
        _: &Rc<Core>,
        _: u64,
    ) -> LocalBoxFuture<'static, Result<bool, millpond_wire::messages::Failure>> {
        Box::pin(async { Ok(false) })
    }

    fn is_foreign(&self, _: &Core, _: ShardId) -> bool {
        false
    }

    fn write(
        &self,
        _: &Rc<Core>,
        _: ShardId,
        _: Request,
    ) -> LocalBoxFuture<'static, Result<Response, Error>> {
        unreachable!("no shard has a foreign home")
    }

    fn append(
        &self,
        _: &Rc<Core>,
        _: RegionalAppend,
    ) -> LocalBoxFuture<'static, Result<Produced, NodeError>> {
        unreachable!("no topic is replicated")
    }

    fn publish(
        &self,
        _: &Rc<Core>,
        _: ShardId,
        _: Bytes,
    ) -> LocalBoxFuture<'static, Option<Result<(), String>>> {
        Box::pin(async { None })
    }

    fn respond(
        &self,
        _: &Rc<Core>,
        _: CallClass,
        _: Bytes,
    ) -> LocalBoxFuture<'static, (Bytes, Option<MemoryPermit>)> {
        unreachable!("no other region calls")
    }

    fn snapshot(&self, _: &Rc<Core>) -> Option<RegionSnapshot> {
        None
    }
}
