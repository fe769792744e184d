//! The phases of one database: load, restart, check, and the workloads.

use super::{
    database::{Connection, Database},
    summary::{Load, Measured, Run},
    worker::{Latencies, Worker},
    workload::{Numbers, RECORD_BYTES, describe},
};
use crate::{
    args::{DocumentsArgs, Workload},
    machine::{device::Device, usage::busy_s},
    measure::Latency,
    server::Placement,
    sys,
};
use anyhow::{Context, Result, ensure};
use indicatif::ProgressBar;
use std::{fs::File, path::Path, sync::Arc, time::Instant};
use tokio::task::JoinSet;

/// The conditions that are the same for all databases.
pub(super) struct Phases<'a> {
    pub(super) args: &'a DocumentsArgs,
    pub(super) placement: &'a Placement,
    /// A directory on the disk of the started servers.
    pub(super) dir: Option<&'a Path>,
    pub(super) progress: &'a ProgressBar,
}

impl Phases<'_> {
    /// Measures a running database with an empty table, and stops it.
    pub(super) async fn run(&self, database: &mut impl Database) -> Result<Measured> {
        let DocumentsArgs { records, connections, .. } = *self.args;
        let (system, numbers) = (database.name(), Arc::new(Numbers::new(records as u64)));
        self.progress.set_message(format!("{system}: loading {records} records"));
        let load = self.load(database, &numbers).await.context("loading")?;
        // This also fills the caches after the restart.
        let found = database.connect().await?.scan("", records + 1).await?;
        ensure!(found == records, "{system} has {found} of {records} records");
        let (mut workers, mut runs) = (Vec::new(), Vec::new());
        for seed in connections..2 * connections {
            workers.push(Worker::new(database.connect().await?, seed, &numbers));
        }
        for &workload in &self.args.workloads {
            let what = format!("{system}: workload {}", describe(workload));
            self.progress.set_message(what.clone());
            runs.push(self.workload(workload, &mut workers).await.context(what)?);
        }
        drop(workers);
        database.stop().await?;
        Ok(Measured { system, load, runs })
    }

    /// Inserts the records, and restarts the server so that its deferred writes are counted.
    async fn load(&self, database: &mut impl Database, numbers: &Arc<Numbers>) -> Result<Load> {
        let DocumentsArgs { records, connections, .. } = *self.args;
        let first_of = |connection: usize| (records * connection / connections) as u64;
        let mut loads = Vec::new();
        for n in 0..connections {
            let worker = Worker::new(database.connect().await?, n, numbers);
            loads.push(worker.load(first_of(n)..first_of(n + 1)));
        }
        let (before, began) = (self.disk_bytes()?, Instant::now());
        JoinSet::from_iter(loads).join_all().await.into_iter().collect::<Result<()>>()?;
        let records_per_s = records as f64 / began.elapsed().as_secs_f64();
        database.stop().await?;
        let written = self.disk_bytes()?.zip(before).map(|(after, before)| after - before);
        database.start().await?;
        let per_byte = |written| written as f64 / (records * RECORD_BYTES) as f64;
        Ok(Load { records_per_s, disk_bytes_per_byte: written.map(per_byte) })
    }

    /// Syncs the file system, and returns the bytes ever written to the disk.
    fn disk_bytes(&self) -> Result<Option<u64>> {
        let Some(dir) = self.dir else { return Ok(None) };
        sys::sync_file_system(&File::open(dir)?).context("syncing the file system")?;
        Ok(Device::under(dir)?.and_then(|disk| Some(disk.counters()?.written_bytes)))
    }

    async fn workload(
        &self,
        workload: Workload,
        workers: &mut Vec<Worker<impl Connection>>,
    ) -> Result<Run> {
        let start = Instant::now() + self.args.warm_up;
        let end = start + self.args.duration;
        let mut tasks = JoinSet::new();
        for mut worker in workers.drain(..) {
            tasks.spawn(async move { worker.run(workload, start..end).await.map(|l| (worker, l)) });
        }
        tokio::time::sleep_until(start.into()).await;
        let Placement { server, client } = self.placement;
        let (server_s, client_s, mut all) = (busy_s(server)?, busy_s(client)?, Latencies::new());
        while let Some(done) = tasks.join_next().await {
            let (worker, latencies) = done??;
            workers.push(worker);
            all.reads += latencies.reads;
            all.writes += latencies.writes;
        }
        let seconds = start.elapsed().as_secs_f64();
        let busy = |cpus: &[usize], before: f64| {
            let after = busy_s(cpus).ok().filter(|_| !cpus.is_empty())?;
            Some((after - before) / seconds / cpus.len() as f64)
        };
        Ok(Run {
            workload,
            operations_per_s: (all.reads.len() + all.writes.len()) as f64 / seconds,
            server_busy: busy(server, server_s).filter(|_| self.args.server.spawn),
            client_busy: busy(client, client_s),
            reads: Latency::of(&all.reads),
            writes: Latency::of(&all.writes),
        })
    }
}
