//! `millpond bench resources`: memory, CPU time and system calls per synced write, for Millpond,
//! Kafka, NATS and PostgreSQL. The systems run one after the other on the same CPUs and disk.
//!
//! - [`subject`]: the servers and their clients
//! - [`meter`]: the measurement of one server
//! - [`syscalls`]: the counter of system calls
//! - [`summary`]: the output

mod meter;
mod subject;
mod summary;
mod syscalls;

use crate::{
    args::{Common, ResourcesArgs},
    command,
    machine::facts::Facts,
    scratch::Scratch,
    server::Placement,
    sys,
};
use anyhow::{Context, Result, ensure};
use indicatif::ProgressBar;
use meter::Meter;
use std::{
    fs::{self, File},
    path::Path,
};
use subject::{Place, Stopped};
use summary::{Measured, Summary};

/// Maximum number of connections: each needs one of Tokio's 512 blocking threads.
const CONNECTIONS_MAX: usize = 256;

/// Runs the benchmark. Started servers and their data are removed afterwards, even on failure.
pub(crate) fn run(args: &ResourcesArgs, common: &Common, progress: &ProgressBar) -> Result<()> {
    let summary = measure(args, progress);
    progress.finish_and_clear();
    let summary = summary?;
    let page = summary.markdown(args);
    let printed = command::print(&summary, common.json, |_| page.clone());
    if let Some(path) = &args.markdown {
        fs::write(path, page).with_context(|| format!("writing {}", path.display()))?;
    }
    printed
}

fn measure(args: &ResourcesArgs, progress: &ProgressBar) -> Result<Summary> {
    ensure!(!args.duration.is_zero(), "--duration must not be zero");
    let is_bounded = args.connections.iter().all(|count| *count <= CONNECTIONS_MAX);
    ensure!(is_bounded, "--connections must be at most {CONNECTIONS_MAX}");
    let placement = Placement::of(&args.server, &sys::cpus_allowed()?)?;
    let scratch = Scratch::inside(args.server.dir.as_deref(), "resources")?;
    let facts = Facts::read(scratch.path(), jiff::Timestamp::now().as_millisecond() as u64);
    if !placement.client.is_empty() {
        sys::pin_thread(&placement.client).context("pinning the load generator")?;
    }
    let runner = Runner { args, dir: scratch.path(), cpus: &placement.server, progress };
    Ok(Summary { facts, systems: command::run(1, runner.measure_all())?, placement })
}

/// The conditions that are the same for all systems.
struct Runner<'a> {
    args: &'a ResourcesArgs,
    dir: &'a Path,
    cpus: &'a [usize],
    progress: &'a ProgressBar,
}

impl Runner<'_> {
    /// Installs all systems before it measures the first, so that a missing tool is reported early.
    async fn measure_all(&self) -> Result<Vec<Measured>> {
        self.progress.set_message("checking dependencies");
        if !self.args.no_syscalls {
            syscalls::Counter::check().await?;
        }
        let mut installed = Vec::new();
        for (number, &subject) in self.args.systems.iter().enumerate() {
            let dir = self.dir.join(number.to_string());
            let place = Place { dir: &dir, cpus: self.cpus };
            let (name, server) = subject::install(subject, self.args, &place).await?;
            installed.push((name, server, dir));
        }
        let mut systems = Vec::new();
        for (name, server, dir) in installed {
            systems.push(self.measure_one(&name, server, &dir).await.context(name)?);
        }
        Ok(systems)
    }

    async fn measure_one(&self, name: &str, server: Stopped, dir: &Path) -> Result<Measured> {
        let progress = |doing: &str| self.progress.set_message(format!("{name}: {doing}"));
        progress("starting");
        // Writeback from the previous system must not slow this one.
        sys::sync_file_system(&File::open(self.dir)?).context("syncing the file system")?;
        let server = server.start(&Place { dir, cpus: self.cpus }).await?;
        let measured = Meter::new(self.args, &server).run(name.to_owned(), progress).await?;
        progress("stopping");
        server.stop().await?;
        fs::remove_dir_all(dir).with_context(|| format!("removing {}", dir.display()))?;
        Ok(measured)
    }
}
