//! The steps that start a core: identity, log directories, catalog and cluster membership.
//!
//! The `boot` module of the binary calls them in order.
//!
//! - [`atomic_file`]: atomic replacement of small files
//! - [`identity`]: node identity
//! - [`disk_generation`]: disk generation
//! - [`join`]: joining a cluster
//! - [`rejoin`]: `--join` on a previously used data directory
//! - [`bootstrap`]: the check before a new cluster is founded
//! - [`recover`]: offline recovery after quorum loss
//! - [`stores`]: the document stores
//! - [`report`]: per-core metrics

mod atomic_file;
pub mod bootstrap;
pub mod disk_generation;
mod generations;
pub mod identity;
pub mod join;
pub mod recover;
pub mod rejoin;
pub mod report;
mod stores;

use crate::{
    Core, NodeConfig,
    config::{group_config, log_dir_name},
    core::{home::Home, mesh::Call},
    groups::loading::start_coordinators,
    internal_topic,
    shared::{Identity, Shared, StartFailed},
};
use millpond_log::{Log, LogConfig, LogError};
use millpond_metadata::catalog::{Catalog, CatalogError, LogDirId, META_GROUP};
use millpond_runtime::{Rt, Runtime, mailbox::Sender};
use millpond_store::Store;
use millpond_wire::messages::{Failure, JoinReply};
use std::{collections::BTreeMap, rc::Rc, sync::Arc};

/// Opens this core's log directories sequentially: the log of each, and then its store.
pub async fn open_log_dirs(
    rt: &Runtime,
    config: &NodeConfig,
    identity: Identity,
    cores: usize,
) -> Result<BTreeMap<LogDirId, (Log, Store)>, StartFailed> {
    let mut logs = BTreeMap::new();
    let here = (0..identity.log_dirs)
        .filter(|log_dir| usize::from(*log_dir) % cores == usize::from(rt.core().0));
    for log_dir in here {
        let dir = config.data.join(log_dir_name(log_dir));
        let settings = LogConfig {
            cluster_id: identity.cluster_id,
            node_id: identity.node_id,
            ..config.log_config(log_dir, cores, usize::from(identity.log_dirs))
        };
        let total = rt.space(&config.data).await.map_or(u64::MAX, |space| space.total);
        let opened = Log::open(rt.clone(), dir.clone(), settings.fitted_to_disk(total)).await;
        let (log, recovered) = opened.map_err(|e| {
            StartFailed::new(format!("cannot open {}", dir.display()), &e, e.advice())
        })?;
        if let Some(torn) = &recovered.torn {
            tracing::info!(
                file = %torn.file.display(),
                position = torn.position,
                bytes = torn.len,
                "truncated a torn write from the previous run; it was never acknowledged"
            );
        }
        let ms = recovered.took_us / 1_000;
        tracing::info!(
            log_dir,
            groups = recovered.groups,
            files = recovered.files,
            retained_files = recovered.files_retained,
            bytes = recovered.bytes,
            entries = recovered.entries,
            ms,
            "journal recovered"
        );
        let settings = config.store_config(cores, usize::from(identity.log_dirs));
        let store = stores::open(rt, &dir, settings).await?;
        store.set_budget(log.budget());
        logs.insert(LogDirId(log_dir), (log, store));
    }
    Ok(logs)
}

/// Creates a core that owns `logs`, with an empty catalog, and starts to track their leaders.
pub fn create_core(
    rt: Runtime,
    config: Arc<NodeConfig>,
    shared: Arc<Shared>,
    identity: Identity,
    logs: BTreeMap<LogDirId, (Log, Store)>,
    mesh: Vec<Sender<Call>>,
    home: Box<dyn Home>,
) -> Rc<Core> {
    let core = Core::new(rt, config, shared, identity, logs, mesh, home);
    core.watch_leaders();
    core
}

/// Loads the catalog and installs it on all cores. Core 0 only.
///
/// `joined` is the join response, if any. If `initialized` is set, the catalog must already exist.
pub async fn load_catalog(
    core: &Rc<Core>,
    joined: Option<JoinReply>,
    initialized: bool,
) -> Result<(), StartFailed> {
    let began = core.rt.mono();
    let log = core.log_dirs.log(LogDirId(0)).ok_or_else(|| {
        StartFailed::new(
            "cannot find the catalog",
            "log directory 0 is not on this core",
            "report this as a bug",
        )
    })?;
    let is_new = log.state(META_GROUP).is_none();
    if is_new && initialized {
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
    if is_new && core.is_founder() {
        let make = async {
            log.synced(log.create_group(META_GROUP, group_config(&Catalog::meta_settings()))?).await
        };
        make.await
            .map_err(|e: LogError| StartFailed::new("cannot create the catalog", &e, e.advice()))?;
    } else if is_new {
        // First start, or the previous one ended before the replica was created.
        core.create_meta_replica(&join::meet_peers(core, joined).await?)?;
    } else if log.is_replica(META_GROUP)
        && let Some(driver) = core.log_dirs.driver(LogDirId(0))
    {
        driver
            .open(META_GROUP)
            .map_err(|e| StartFailed::new("cannot open the catalog", e, "report this as a bug"))?;
    }
    let mut catalog = Catalog::new();
    let end = internal_topic::replay(&core.rt, log, META_GROUP, |key, value| {
        catalog.apply(key, value).map(drop)
    })
    .await?;
    if !is_new && !core.is_founder() && catalog.nodes().next().is_none() {
        // The previous start ended before the replica had the address of any node.
        join::meet_peers(core, None).await?;
    }
    check_disk_generation(core, &catalog)?;
    identity::check_version(&core.config, catalog.version())?;
    identity::save_version(&core.rt, &core.config, catalog.version()).await;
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
        let plan =
            core.catalog.borrow().plan_founding(core.identity.log_dirs, &core.config.release);
        core.commit_plan(plan, term).await.map_err(failed)?;
    }
    for id in core.core_ids() {
        core.at(id, |core| async move {
            core.start_sweeps();
            core.start_transaction_recovery();
            start_coordinators(&core).await
        })
        .await
        .map_err(lost)??;
    }
    core.router.start_for_node().await;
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
fn check_disk_generation(core: &Core, catalog: &Catalog) -> Result<(), StartFailed> {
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

#[cfg(test)]
pub(crate) mod tests;
