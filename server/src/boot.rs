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
//! wait for it. The steps themselves are in [`millpond_node::startup`].

use millpond_backup::Opener;
use millpond_frontend::{Frontend, Listeners};
use millpond_metadata::catalog::DiskGeneration;
use millpond_node::{
    Core, NodeConfig, Shared, Stage, clock_sync,
    mesh::Call,
    reconcile,
    shared::{Identity, StartFailed},
    startup::{disk_generation, identity, join, load_catalog, open_log_dirs, rejoin, report},
};
use millpond_runtime::{
    CoreId, Nanos, Rt, Runtime, SchedulingClass,
    mailbox::{Receiver, Sender},
    rt::timeout,
};
use std::{net::SocketAddr, rc::Rc, sync::Arc, time::Duration};

/// Time allowed for in-flight requests at shutdown.
const DRAIN_WITHIN: Duration = Duration::from_secs(10);

/// Time allowed for persisting consumer group changes at shutdown.
const WRITE_WITHIN: Duration = Duration::from_secs(2);

/// Time allowed for leadership transfers at shutdown.
const LEAVE_WITHIN: Duration = Duration::from_secs(3);

/// Startup arguments of a core.
pub struct Start {
    /// Node configuration.
    pub config: Arc<NodeConfig>,
    /// State shared by the cores and the control thread.
    pub shared: Arc<Shared>,
    /// Receiver of calls from other cores.
    pub calls: Receiver<Call>,
    /// Senders to every core, indexed by core number.
    pub mesh: Vec<Sender<Call>>,
    /// Time that this core has been busy, in ns.
    pub busy: fn(&Runtime) -> Nanos,
    /// Opens the storage of a backup.
    pub objects: Opener,
}

/// Runs a core from its start until the node has stopped.
pub async fn run(rt: Runtime, start: Start) -> Result<(), StartFailed> {
    let shared = Arc::clone(&start.shared);
    let done = lifecycle(rt, start).await;
    if done.is_err() {
        shared.stop();
        shared.core_drained();
    }
    done
}

async fn lifecycle(rt: Runtime, start: Start) -> Result<(), StartFailed> {
    match begin(rt, start).await? {
        Some(started) => serve(&started).await,
        None => Ok(()),
    }
}

/// Runs a started core until the node has stopped: the second part of [`run`].
pub async fn serve(started: &Started) -> Result<(), StartFailed> {
    let Started { core, frontend, ports, needs_bootstrap_check } = started;
    if *needs_bootstrap_check {
        core.check_bootstrap().await?;
    }
    if core.id() == CoreId(0) && register(core, ports).await? {
        let identity = core.identity;
        core.shared.advance(Stage::Serving {
            identity,
            port: ports.all,
            ports: Arc::clone(&ports.own),
        });
        core.spawn_generation_updates(ports.all, &ports.own);
        core.spawn_release_updates(ports.all, &ports.own);
        core.shared.unless_stopping(core.watch_for_previous_cluster()).await.transpose()?;
    }
    core.shared.reached(|stage| *stage == Stage::Stopping).await;
    // Persist groups before transferring leadership, and again after the last request.
    core.write_groups(WRITE_WITHIN).await;
    reconcile::drain_leaderships(core, LEAVE_WITHIN).await;
    core.begin_stop();
    if !frontend.drain(DRAIN_WITHIN).await {
        tracing::warn!(
            core = core.id().0,
            "some requests were still under way after {DRAIN_WITHIN:?} and were cut off"
        );
    }
    core.write_groups(WRITE_WITHIN).await;
    close(core).await
}

/// A started core whose listeners are open.
pub struct Started {
    /// The core.
    pub core: Rc<Core>,
    /// The core's frontend.
    pub frontend: Rc<Frontend>,
    ports: Ports,
    /// Whether the node bootstraps a cluster and must first check for an existing one.
    needs_bootstrap_check: bool,
}

/// Starts a core and opens its listeners: the first part of [`run`], and all that fuzzing the
/// frontend needs. Returns `None` if shutdown starts first.
pub async fn begin(rt: Runtime, start: Start) -> Result<Option<Started>, StartFailed> {
    let Start { config, shared, calls, mesh, busy, objects } = start;
    let me = rt.core();
    let (mut joined, mut initialized, mut needs_bootstrap_check) = (None, false, false);
    let mut trusted_ms = rt.wall_ms();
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
        let time_ms = |saved_ms: Option<i64>| {
            let saved_ms = saved_ms.filter(|_| !config.trust_clock);
            Some(clock_sync::trusted_at_start(saved_ms, rt.wall_ms()))
        };
        let counted = disk_generation::increment(&rt, &config.data, time_ms).await?;
        trusted_ms = counted.time_ms.unwrap_or(trusted_ms);
        shared.set_disk_generation(DiskGeneration { count: counted.count, start: rt.rand() });
        initialized = counted.initialized;
        shared.advance(Stage::Recovering(identity));
    }
    let Some(identity) = recovering(&shared).await else {
        shared.core_drained();
        return Ok(None);
    };
    let logs = open_log_dirs(&rt, &config, identity, mesh.len()).await?;
    let home = millpond_regions::create_home(&config, identity, mesh.len());
    let core = millpond_node::startup::create_core(
        rt,
        config,
        Arc::clone(&shared),
        identity,
        logs,
        mesh,
        home,
    );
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
    let Some((frontend, ports)) = open_listeners(&core).await? else {
        return close(&core).await.map(|()| None);
    };
    reconcile::start(&core);
    if core.id() == CoreId(0) {
        clock_sync::start(&core, trusted_ms);
    }
    millpond_node::verification::start(&core);
    report::start(&core, busy);
    millpond_projections::start(&core);
    millpond_elastic::start(&core, busy);
    millpond_backup::start(&core, objects);
    crate::migrations::start(&core);
    Ok(Some(Started { core, frontend, ports, needs_bootstrap_check }))
}

/// Waits for the node's identity. Returns `None` if shutdown starts first.
async fn recovering(shared: &Shared) -> Option<Identity> {
    match shared.reached(|stage| *stage != Stage::Starting).await {
        Stage::Recovering(identity) | Stage::Serving { identity, .. } => Some(identity),
        Stage::Starting | Stage::Stopping => None,
    }
}

/// Registers the node and waits a bounded time for it to catch up on metadata. Returns false if
/// shutdown has started. Core 0 only.
async fn register(core: &Rc<Core>, ports: &Ports) -> Result<bool, StartFailed> {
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

/// A node's listener ports: the shared one and each core's dedicated one.
#[derive(Clone, Debug)]
pub(crate) struct Ports {
    all: u16,
    own: Arc<[u16]>,
}

/// Binds this core's sockets, waits for all cores to bind, and starts serving. Returns `None` if
/// shutdown starts first.
async fn open_listeners(core: &Rc<Core>) -> Result<Option<(Rc<Frontend>, Ports)>, StartFailed> {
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
    let mut bound = Listeners::bind(&core.rt, at(all), at(own)).await.map_err(|e| {
        StartFailed::new(
            "cannot listen",
            &e,
            "stop what listens there (another server?), or choose another address with --listen \
             ADDR:PORT; core N listens on PORT + 1 + N as well",
        )
    })?;
    if let Some(at) = core.config.mongo.listen {
        let advice = "stop what listens there, or choose another address with --mongo-listen";
        let failed = |e| StartFailed::new("cannot listen for MongoDB clients", e, advice);
        bound.bind_mongo(&core.rt, at).await.map_err(failed)?;
    }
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
async fn close(core: &Rc<Core>) -> Result<(), StartFailed> {
    core.begin_stop();
    core.shared.core_drained();
    core.shared.all_drained(core.cores()).await;
    core.log_dirs.drivers().for_each(millpond_raft::Driver::stop);
    core.shards.close().await;
    for log in core.log_dirs.logs() {
        log.close().await;
    }
    Ok(())
}
