//! Measures one running server: idle, during a warm-up, and at each number of connections.
//!
//! No request is in flight at the start or the end of a pass, so its counts cover whole requests.

use super::{
    subject::{Started, Writer},
    summary::{IDLE_TIME, Measured, SAMPLE_INTERVAL, Step},
    syscalls::Counter,
};
use crate::{args::ResourcesArgs, machine::tree::Tree};
use anyhow::{Context, Result};
use std::time::{Duration, Instant};
use tokio::{task::JoinSet, time::sleep};

/// The measurement of one server.
pub(super) struct Meter<'a> {
    args: &'a ResourcesArgs,
    server: &'a Started,
    /// Connections opened so far.
    opened: usize,
    peak_bytes: u64,
}

impl<'a> Meter<'a> {
    pub(super) fn new(args: &'a ResourcesArgs, server: &'a Started) -> Self {
        Self { args, server, opened: 0, peak_bytes: 0 }
    }

    /// Runs all passes, and closes their connections.
    pub(super) async fn run(mut self, system: String, progress: impl Fn(&str)) -> Result<Measured> {
        progress("idle");
        sleep(IDLE_TIME).await;
        let idle_bytes = self.sample_memory()?;
        progress("warming up");
        let mut writers = self.connect(*self.args.connections.iter().max().unwrap_or(&1)).await?;
        self.pass(&mut writers, self.args.warm_up).await?;
        drop(writers);
        let mut steps = Vec::new();
        for &connections in &self.args.connections {
            progress(&format!("connections: {connections}"));
            steps.push(self.step(connections).await?);
        }
        Ok(Measured { system, idle_bytes, peak_bytes: self.peak_bytes, steps })
    }

    async fn step(&mut self, connections: usize) -> Result<Step> {
        let mut writers = self.connect(connections).await?;
        // The first requests of a connection cost more than the later ones.
        self.pass(&mut writers, self.args.duration / 10).await?;
        let (cpu_before_s, began) = (self.tree()?.cpu_s(), Instant::now());
        let requests = self.pass(&mut writers, self.args.duration).await? as f64;
        let requests_per_s = requests / began.elapsed().as_secs_f64();
        let cpu_ns_per_request = (self.tree()?.cpu_s() - cpu_before_s) * 1e9 / requests;
        let syscalls_per_request = self.syscalls_per_request(&mut writers).await?;
        Ok(Step { connections, requests_per_s, cpu_ns_per_request, syscalls_per_request })
    }

    /// Runs a pass of its own, because counting adds CPU time to each system call.
    async fn syscalls_per_request(&mut self, writers: &mut Vec<Writer>) -> Result<Option<f64>> {
        if self.args.no_syscalls {
            return Ok(None);
        }
        let counter = Counter::start(&self.tree()?.pids()).await?;
        let requests = self.pass(writers, self.args.duration / 2).await?;
        Ok(Some(counter.stop().await? as f64 / requests as f64))
    }

    async fn connect(&mut self, connections: usize) -> Result<Vec<Writer>> {
        let mut writers = Vec::new();
        for _ in 0..connections {
            writers.push(self.server.connect(self.opened).await.context("connecting")?);
            self.opened += 1;
        }
        Ok(writers)
    }

    /// Writes on all connections for `duration`, and samples memory meanwhile. Returns the number
    /// of acknowledged requests, at least one per connection.
    async fn pass(&mut self, writers: &mut Vec<Writer>, duration: Duration) -> Result<u64> {
        let (deadline, mut threads) = (Instant::now() + duration, JoinSet::new());
        for writer in writers.drain(..) {
            threads.spawn_blocking(move || write_until(writer, deadline));
        }
        let mut requests = 0;
        loop {
            tokio::select! {
                joined = threads.join_next() => {
                    let Some(joined) = joined else { break };
                    let (writer, written) = joined.context("a writer panicked")??;
                    writers.push(writer);
                    requests += written;
                }
                () = sleep(SAMPLE_INTERVAL) => self.sample_memory().map(drop)?,
            }
        }
        Ok(requests)
    }

    fn sample_memory(&mut self) -> Result<u64> {
        let bytes = self.tree()?.resident_bytes().context("reading the server's memory")?;
        self.peak_bytes = self.peak_bytes.max(bytes);
        Ok(bytes)
    }

    fn tree(&self) -> Result<Tree> {
        Tree::sample(self.server.pid()?).context("reading the server's processes")
    }
}

fn write_until(mut writer: Writer, deadline: Instant) -> Result<(Writer, u64)> {
    let mut requests = 0;
    while requests == 0 || Instant::now() < deadline {
        writer().context("writing a record")?;
        requests += 1;
    }
    Ok((writer, requests))
}
