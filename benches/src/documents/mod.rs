//! `millpond bench documents`: YCSB's workloads A to F on Millpond and, with the same generator, on
//! PostgreSQL. A failed operation or a missing record ends the benchmark.
//!
//! - [`workload`]: records and operations
//! - [`database`]: the interface that [`millpond`] and [`postgres`] implement
//! - [`worker`], [`phases`]: the load of one connection, and the measurement of one database
//! - [`summary`]: the output
//! - [`inserts`]: the same databases for other benchmarks

mod database;
pub(crate) mod inserts;
mod millpond;
mod phases;
mod postgres;
mod summary;
mod worker;
mod workload;

use crate::{
    args::{Common, DocumentsArgs},
    command::{self, unless_interrupted},
    machine::facts::Facts,
    node::NodeSpec,
    scratch::Scratch,
    server::Placement,
    sys, units,
};
use anyhow::{Context, Result, ensure};
use database::Database;
use indicatif::ProgressBar;
use millpond::Millpond;
use phases::Phases;
use postgres::Postgres;
use std::{fs, path::Path};
use summary::{Measured, Summary};

const MEMORY_DEFAULT: &str = "2GiB";

/// Runs the benchmark. Started servers and their data are removed afterwards, even on failure.
pub(crate) fn run(args: &DocumentsArgs, common: &Common, progress: &ProgressBar) -> Result<()> {
    let summary = measure(args, common, progress);
    progress.finish_and_clear();
    let summary = summary?;
    let printed = command::print(&summary, common.json, Summary::text);
    if let Some(path) = &args.markdown {
        let page = summary.markdown(args);
        fs::write(path, page).with_context(|| format!("writing {}", path.display()))?;
    }
    printed
}

fn measure(args: &DocumentsArgs, common: &Common, progress: &ProgressBar) -> Result<Summary> {
    ensure!(!args.duration.is_zero(), "--duration must not be zero");
    let memory = args.server.server_memory.as_deref().unwrap_or(MEMORY_DEFAULT);
    let memory_bytes = units::bytes(memory).map_err(anyhow::Error::msg)?;
    let placement = Placement::of(&args.server, &sys::cpus_allowed()?)?;
    let scratch = args
        .server
        .spawn
        .then(|| Scratch::inside(args.server.dir.as_deref(), "documents"))
        .transpose()?;
    let dir = scratch.as_ref().map(Scratch::path);
    let now_ms = jiff::Timestamp::now().as_millisecond() as u64;
    let facts = Facts::read(dir.unwrap_or(Path::new(".")), now_ms);
    if !placement.client.is_empty() {
        sys::pin_thread(&placement.client).context("pinning the load generator")?;
    }
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(placement.client.len().max(1)).enable_all().build()?;
    let phases = Phases { args, placement: &placement, dir, progress };
    let systems = runtime.block_on(measure_systems(&phases, &common.servers, memory_bytes))?;
    let DocumentsArgs { records, connections, .. } = *args;
    let memory_bytes = dir.map(|_| memory_bytes);
    Ok(Summary { facts, placement, records, connections, memory_bytes, systems })
}

async fn measure_systems(
    phases: &Phases<'_>,
    servers: &[String],
    memory_bytes: u64,
) -> Result<Vec<Measured>> {
    let Phases { args, placement, dir, .. } = *phases;
    // PostgreSQL is set up first, so that a missing installation is reported at once.
    let mut postgres = None;
    if let Some(dir) = dir.filter(|_| args.postgres) {
        let spec = postgres::Spec {
            programs: args.postgres_bin.clone(),
            dir: dir.join("postgres"),
            cpus: placement.server.clone(),
            shared_buffers_bytes: memory_bytes / 2,
            connections: args.connections,
        };
        postgres = Some(unless_interrupted(Postgres::create(spec)).await?);
    }
    let spec = dir.map(|dir| NodeSpec {
        memory: Some(memory_bytes.to_string()),
        ..NodeSpec::measured(
            args.server.program.as_deref(),
            &dir.join("millpond"),
            &placement.server,
        )
    });
    let mut millpond = unless_interrupted(Millpond::create(spec, servers)).await?;
    let measured = unless_interrupted(phases.run(&mut millpond)).await;
    let cleaned = millpond.clean_up().await;
    let mut systems = vec![measured?];
    cleaned.context("dropping the collection")?;
    if let Some(mut postgres) = postgres {
        unless_interrupted(postgres.start()).await?;
        systems.push(unless_interrupted(phases.run(&mut postgres)).await?);
    }
    Ok(systems)
}
