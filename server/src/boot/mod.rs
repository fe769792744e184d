//! Startup and shutdown sequence of a core.
//!
//! ```text
//!   core 0                                              the others
//!   identity: read, or written at the first start
//!                 -- Stage::Recovering(identity) -->    wait for it
//!   open its own log directories                        the same
//!   serve mesh calls                                    the same
//!   __meta -> catalog; install it on every core
//!   create what is missing; load offsets everywhere
//!   bind the port of all cores
//!                 -- its number -->                     bind it too
//!   bind the core's own port                            the same
//!                 <-- all ports -->
//!   serve; register the address;  Stage::Serving        serve
//!   ... Stage::Stopping: drain requests, wait for all cores, close the log directories
//! ```
//!
//! A failing core requests a shutdown and closes its end of the mesh, which unblocks the cores that
//! wait for it.
//!
//! - [`atomic_file`]: atomic replacement of small files
//! - [`identity`]: node identity
//! - [`disk_generation`]: disk generation
//! - [`join`]: joining a cluster
//! - [`rejoin`]: `--join` on a previously used data directory
//! - [`load`]: loading internal topics
//! - [`recover`]: offline recovery after quorum loss
//! - [`report`]: per-core metrics

mod atomic_file;
pub mod bootstrap;
pub mod disk_generation;
pub mod identity;
pub mod join;
pub mod load;
pub mod recover;
mod rejoin;
mod report;

use crate::{
    catalog::{Catalog, CatalogError, DiskGeneration, LogDirId, META_GROUP},
    front::{Frontend, Listeners},
    node::{
        Core, NodeConfig, Shared, Stage,
        mesh::Call,
        shared::{Identity, StartFailed},
    },
};
use millpond_log::{GroupConfig, Log, LogConfig, LogError};
use millpond_runtime::{
    CoreId, Nanos, Rt, SchedulingClass,
    mailbox::{Receiver, Sender},
    rt::timeout,
};
use millpond_wire::messages::{Failure, JoinReply};
use std::{collections::BTreeMap, net::SocketAddr, rc::Rc, sync::Arc, time::Duration};

/// Time allowed for in-flight requests at shutdown.
const DRAIN_WITHIN: Duration = Duration::from_secs(10);

/// Time allowed for persisting consumer group changes at shutdown.
const WRITE_WITHIN: Duration = Duration::from_secs(2);

/// Time allowed for leadership transfers at shutdown.
const LEAVE_WITHIN: Duration = Duration::from_secs(3);

/// Startup arguments of a core.
pub struct Start<R: Rt> {
    /// Node configuration.
    pub config: Arc<NodeConfig>,
    /// State shared by the cores and the control thread.
    pub shared: Arc<Shared>,
    /// Receiver of calls from other cores.
    pub calls: Receiver<Call<R>>,
    /// Senders to every core, indexed by core number.
    pub mesh: Vec<Sender<Call<R>>>,
    /// Time that this core has been busy, in ns.
    pub busy: fn(&R) -> Nanos,
}

/// Runs a core from its start until the node has stopped.
pub async fn run<R: Rt>(rt: R, start: Start<R>) -> Result<(), StartFailed> {
    let shared = Arc::clone(&start.shared);
    let done = lifecycle(rt, start).await;
    if done.is_err() {
        shared.stop();
        shared.core_drained();
    }
    done
}

async fn lifecycle<R: Rt>(rt: R, start: Start<R>) -> Result<(), StartFailed> {
    let Some(Started { core, front, ports, needs_bootstrap_check }) = begin(rt, start).await?
    else {
        return Ok(());
    };
    if needs_bootstrap_check {
        core.check_bootstrap().await?;
    }
    if core.id() == CoreId(0) && register(&core, &ports).await? {
        let identity = core.identity;
        core.shared.advance(Stage::Serving {
            identity,
            port: ports.all,
            ports: Arc::clone(&ports.own),
        });
        core.spawn_generation_updates(ports.all, &ports.own);
    }
    core.shared.reached(|stage| *stage == Stage::Stopping).await;
    // Persist groups before transferring leadership, and again after the last request.
    core.write_groups(WRITE_WITHIN).await;
    core.drain_leaderships(LEAVE_WITHIN).await;
    core.begin_stop();
    if !front.drain(DRAIN_WITHIN).await {
        tracing::warn!(
            core = core.id().0,
            "some requests were still under way after {DRAIN_WITHIN:?} and were cut off"
        );
    }
    core.write_groups(WRITE_WITHIN).await;
    close(&core).await
}

/// A started core whose listeners are open.
pub struct Started<R: Rt> {
    /// The core.
    pub core: Rc<Core<R>>,
    /// The core's frontend.
    pub front: Rc<Frontend<R>>,
    ports: Ports,
    /// Whether the node bootstraps a cluster and must first check for an existing one.
    needs_bootstrap_check: bool,
}

/// Starts a core and opens its listeners: the first part of [`run`], and all that fuzzing the
/// frontend needs. Returns `None` if shutdown starts first.
pub async fn begin<R: Rt>(rt: R, start: Start<R>) -> Result<Option<Started<R>>, StartFailed> {
    let Start { config, shared, calls, mesh, busy } = start;
    let me = rt.core();
    let (mut joined, mut initialized, mut needs_bootstrap_check) = (None, false, false);
    if me == CoreId(0) {
        // Joining a cluster can take a long time.
        let Some(identity) = shared
            .unless_stopping(identity::establish(&rt, &config, mesh.len(), &mut joined))
            .await
            .transpose()?
        else {
            shared.core_drained();
            return Ok(None);
        };
        let counted = disk_generation::increment(&rt, &config.data).await?;
        shared.set_disk_generation(DiskGeneration { count: counted.count, start: rt.rand() });
        initialized = counted.initialized;
        shared.advance(Stage::Recovering(identity));
    }
    let Some(identity) = recovering(&shared).await else {
        shared.core_drained();
        return Ok(None);
    };
    let logs = open_log_dirs(&rt, &config, identity, mesh.len()).await?;
    let core = Core::new(rt, config, Arc::clone(&shared), identity, logs, mesh);
    core.serve_calls(calls);
    if me == CoreId(0) {
        let was_used = joined.is_none();
        let ready = async {
            load_catalog(&core, joined, initialized).await?;
            if was_used { rejoin::check(&core).await } else { Ok(()) }
        };
        let Some(()) = shared.unless_stopping(ready).await.transpose()? else {
            return close(&core).await.map(|()| None);
        };
        needs_bootstrap_check = core.needs_bootstrap_check(initialized);
        if needs_bootstrap_check {
            core.pause_clients(true).await;
        } else if !initialized {
            disk_generation::mark_initialized(&core.rt, &core.config.data).await?;
        }
    }
    let Some((front, ports)) = open_listeners(&core).await? else {
        return close(&core).await.map(|()| None);
    };
    core.spawn_reconciler();
    if core.id() == CoreId(0) {
        core.compare_clocks();
    }
    report::start(&core, busy);
    Ok(Some(Started { core, front, ports, needs_bootstrap_check }))
}

/// Waits for the node's identity. Returns `None` if shutdown starts first.
async fn recovering(shared: &Shared) -> Option<Identity> {
    match shared.reached(|stage| *stage != Stage::Starting).await {
        Stage::Recovering(identity) | Stage::Serving { identity, .. } => Some(identity),
        Stage::Starting | Stage::Stopping => None,
    }
}

/// Opens this core's log directories sequentially.
async fn open_log_dirs<R: Rt>(
    rt: &R,
    config: &NodeConfig,
    identity: Identity,
    cores: usize,
) -> Result<BTreeMap<LogDirId, Log<R>>, StartFailed> {
    let mut logs = BTreeMap::new();
    let here = (0..identity.log_dirs)
        .filter(|log_dir| usize::from(*log_dir) % cores == usize::from(rt.core().0));
    for log_dir in here {
        let dir = config.data.join(identity::log_dir_name(log_dir));
        let settings = LogConfig {
            cluster_id: identity.cluster_id,
            node_id: identity.node_id,
            ..config.log_config(log_dir, cores, usize::from(identity.log_dirs))
        };
        let opened = Log::open(rt.clone(), dir.clone(), settings).await;
        let (log, recovered) = opened.map_err(|e| {
            StartFailed::new(format!("cannot open {}", dir.display()), &e, e.advice())
        })?;
        if let Some(torn) = &recovered.torn {
            tracing::info!(file = %torn.file.display(), position = torn.position, bytes = torn.len, "truncated a torn write from the previous run; it was never acknowledged");
        }
        let ms = recovered.took_us / 1_000;
        tracing::info!(
            log_dir,
            groups = recovered.groups,
            files = recovered.files,
            bytes = recovered.bytes,
            entries = recovered.entries,
            ms,
            "journal recovered"
        );
        logs.insert(LogDirId(log_dir), log);
    }
    Ok(logs)
}

/// Registers the node and waits a bounded time for it to catch up on metadata. Returns false if
/// shutdown has started. Core 0 only.
async fn register<R: Rt>(core: &Rc<Core<R>>, ports: &Ports) -> Result<bool, StartFailed> {
    let (result_tx, result_rx) = tokio::sync::oneshot::channel();
    let (here, at) = (Rc::clone(core), ports.clone());
    core.rt.spawn("register", SchedulingClass::Serve, async move {
        let outcome = here.register(at.all, &at.own).await;
        if let Err(Err(failed)) = result_tx.send(outcome) {
            // Startup is no longer waiting for the result.
            here.rt.halt(&failed.to_string());
        }
    });
    match core.shared.unless_stopping(timeout(&core.rt, join::CATCH_UP_TIMEOUT, result_rx)).await {
        None => Ok(false),
        Some(Ok(Ok(outcome))) => outcome.map(|()| true),
        Some(_) => {
            tracing::warn!(
                "this node has not caught up on cluster metadata: is a majority of the nodes \
                 running? Clients get retriable errors"
            );
            Ok(true)
        }
    }
}

/// Loads the catalog and installs it on all cores. Core 0 only.
///
/// `joined` is the join response, if any. If `initialized` is set, the catalog must already exist.
async fn load_catalog<R: Rt>(
    core: &Rc<Core<R>>,
    joined: Option<JoinReply>,
    initialized: bool,
) -> Result<(), StartFailed> {
    let began = core.rt.mono();
    let log = core.logs.get(&LogDirId(0)).ok_or_else(|| {
        StartFailed::new(
            "cannot find the catalog",
            "log directory 0 is not on this core",
            "report this as a bug",
        )
    })?;
    if log.state(META_GROUP).is_none() && initialized {
        // Recreating it would yield a replica that has lost its votes and acknowledged entries, or
        // a second cluster with the same id.
        let advice = "put the journals back, or start with an empty data directory and take this \
                 node out of its cluster (millpond node decommission)";
        return Err(StartFailed::new(
            "cannot find the catalog",
            "this node had it, and its journals are gone",
            advice,
        ));
    }
    if log.state(META_GROUP).is_none() && core.is_founder() {
        let make = async {
            log.synced(log.create_group(META_GROUP, GroupConfig::from(&Catalog::meta_settings()))?)
                .await
        };
        make.await
            .map_err(|e: LogError| StartFailed::new("cannot create the catalog", &e, e.advice()))?;
    } else if log.state(META_GROUP).is_none() {
        // First start, or the previous one ended before the replica was created.
        let reply = match joined {
            Some(reply) => reply,
            None => {
                join::request_join(&core.rt, &core.config, Some(core.identity), core.cores())
                    .await?
            }
        };
        core.create_meta_replica(&reply)?;
        for id in core.core_ids() {
            let nodes = join::nodes_of(&reply);
            // A stopped core is detected below.
            let _ = core.at(id, move |core| async move { core.set_peers(nodes) }).await;
        }
    } else if log.is_replica(META_GROUP)
        && let Some(driver) = core.drivers.get(&LogDirId(0))
    {
        driver
            .open(META_GROUP)
            .map_err(|e| StartFailed::new("cannot open the catalog", e, "report this as a bug"))?;
    }
    let mut catalog = Catalog::new();
    let end =
        load::keyed(&core.rt, log, META_GROUP, |key, value| catalog.apply(key, value).map(drop))
            .await?;
    check_disk_generation(core, &catalog)?;
    let lost = |_| {
        StartFailed::new(
            "cannot continue startup",
            "another core did not start",
            "see that core's error",
        )
    };
    for id in core.core_ids() {
        let catalog = catalog.clone();
        let installed = core.at(id, move |core| async move {
            core.install(catalog).await.map_err(|e| e.to_string())
        });
        let failed = |e| {
            StartFailed::new(
                format!("core {} failed to apply metadata", id.0),
                e,
                "free disk space, or report this as a bug",
            )
        };
        installed.await.map_err(lost)?.map_err(failed)?;
    }
    // The metadata applied from here on may still be stale.
    core.begin_catch_up().await;
    core.start_meta_apply(end);
    if !core.is_member() {
        let failed = |failure: Failure| {
            StartFailed::new("cannot create the internal topics", failure.message, failure.advice)
        };
        let term = core.ensure_meta_leader().await.map_err(failed)?;
        let plan = core.catalog.borrow().plan_bootstrap(core.log_dirs());
        core.commit_plan(plan, term).await.map_err(failed)?;
    }
    for id in core.core_ids() {
        core.at(id, |core| async move { load::committed_offsets(&core).await })
            .await
            .map_err(lost)??;
    }
    let topics = core.catalog.borrow().topics().count();
    let partitions = core.catalog.borrow().partitions();
    let epoch = core.catalog.borrow().epoch();
    tracing::info!(
        epoch,
        topics,
        partitions,
        ms = (core.rt.mono() - began) / 1_000_000,
        "catalog loaded"
    );
    Ok(())
}

/// Rejects a disk generation older than the local catalog's: the generation file was rolled back
/// without the journals.
fn check_disk_generation<R: Rt>(core: &Core<R>, catalog: &Catalog) -> Result<(), StartFailed> {
    let (node, generation) = (core.identity.node_id, core.shared.disk_generation());
    match catalog.node(node).map(|node| node.age).filter(|known| !generation.is_at_least(*known)) {
        None => Ok(()),
        Some(known) => {
            let error =
                CatalogError::StaleDisk { node, generation: generation.count, known: known.count };
            Err(StartFailed::new("cannot rejoin the cluster", &error, error.advice()))
        }
    }
}

/// A node's listener ports: the shared one and each core's dedicated one.
#[derive(Clone, Debug)]
pub(crate) struct Ports {
    all: u16,
    own: Arc<[u16]>,
}

/// Binds this core's sockets, waits for all cores to bind, and starts serving. Returns `None` if
/// shutdown starts first.
async fn open_listeners<R: Rt>(
    core: &Rc<Core<R>>,
) -> Result<Option<(Rc<Frontend<R>>, Ports)>, StartFailed> {
    let (me, listen) = (core.id().0, core.config.listen);
    let shared = &core.shared;
    let all = if me == 0 {
        Some(listen.port())
    } else {
        shared.wait_for_ports(|listeners| listeners.first().copied().flatten().map(|d| d.all)).await
    };
    let Some(all) = all else { return Ok(None) };
    let own =
        if listen.port() == 0 { 0 } else { listen.port().saturating_add(1).saturating_add(me) };
    let at = |port| SocketAddr::new(listen.ip(), port);
    let bound = Listeners::bind(&core.rt, at(all), at(own)).await.map_err(|e| {
        StartFailed::new(
            "cannot listen",
            &e,
            "stop what listens there (another server?), or choose another address with --listen \
             ADDR:PORT; core N listens on PORT + 1 + N as well",
        )
    })?;
    let (all, own) = bound.ports();
    shared.publish_ports(core.cores(), me, all, own);
    let ports = shared
        .wait_for_ports(|listeners| {
            listeners.iter().map(|listener| listener.map(|d| d.own)).collect::<Option<Arc<[u16]>>>()
        })
        .await;
    let Some(own) = ports else { return Ok(None) };
    Ok(Some((Frontend::serve(core, bound, Arc::clone(&own)), Ports { all, own })))
}

/// Waits until all cores have drained, then closes this core's log directories.
async fn close<R: Rt>(core: &Rc<Core<R>>) -> Result<(), StartFailed> {
    core.begin_stop();
    core.shared.core_drained();
    core.shared.all_drained(core.cores()).await;
    core.drivers.values().for_each(millpond_raft::Driver::stop);
    for log in core.logs.values() {
        log.close().await;
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests;
