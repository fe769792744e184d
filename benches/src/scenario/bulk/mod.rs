//! `millpond bench bulk`: large batches against the raw disk, on one server with a new directory.
//!
//! ```text
//! raw disk ── light traffic ── load ── light traffic ── wait for the flush ── read back
//!                              ├─────┤ device bytes during the load
//!                              ├──────────────────────────────────────────┤ in total
//! ```
//!
//! The load has no warm-up: every byte that it makes the device write is counted.

mod flush;
mod read_back;

use super::{bench::Bench, load::produce_run, suite};
use crate::{
    args::{Arrivals, BulkArgs, WorkArgs},
    limit::{self, Limit, LimitSpec},
    load::produce::LoopMode,
    machine::{device::Device, usage},
    results::{
        Results, Run,
        bulk::{Bulk, DiskUse},
    },
    server::{Server, ServerUsage, scrape},
    sys,
    system::Topic,
};
use anyhow::{Context, Result, ensure};
use indicatif::ProgressBar;
use read_back::Expected;
use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::Path,
    time::{Duration, Instant},
};

/// Minimum batch size: two compressed blocks of a segment.
///
/// Connections send a few batches repeatedly, but values never repeat within a batch. At this size
/// no block holds a value twice, so segments compress as they would with distinct events.
const BATCH_BYTES_MIN: u64 = 256 << 10;
/// Writers that share a sync in the raw disk measurement.
const LIMIT_WRITERS: usize = 16;
/// Maximum duration of each of the three raw disk measurements.
const LIMIT_DURATION: Duration = Duration::from_secs(2);
const LIGHT_RATE: LoopMode = LoopMode::Open { per_s: 500.0, arrivals: Arrivals::Even };
const LIGHT_CONNECTIONS: usize = 4;
/// Warm-up of the first light traffic, in which the server creates its first files.
const LIGHT_WARM_UP: Duration = Duration::from_secs(1);

/// Runs all phases. The server and its directory are removed afterwards.
pub(super) fn run(args: &BulkArgs, progress: &ProgressBar) -> Result<Results> {
    ensure!(args.batch_bytes >= BATCH_BYTES_MIN, "--batch-bytes must be at least 256KiB");
    let shortest = args.duration.min(args.light_duration);
    ensure!(!shortest.is_zero(), "--duration and --light-duration must not be zero");
    let mut bench = Bench::spawn(&args.server, progress)?;
    let light_topics = bench.topics(1, args.partitions)?;
    bench.system.settings.extend(args.retention_bytes.into_iter().flat_map(retention_settings));
    let load_topics = bench.topics(1, args.partitions)?;
    let server = bench.server().context("the scenario requires a spawned server")?;
    let phases = Phases { args, bench: &bench, server, light_topics, load_topics };
    let limit = phases.raw_disk()?;
    let (bulk, runs) = phases.measure(&limit)?;
    let results = &mut bench.results;
    (results.rows, results.runs, results.limits) = (bulk.rows(), runs, vec![limit]);
    results.bulk = Some(bulk);
    bench.finish()
}

/// Returns the topic settings for a retention limit. Retention removes only whole segments, so they
/// must be smaller than the limit.
fn retention_settings(bytes: u64) -> [(String, String); 2] {
    let segment_bytes = (bytes / 4).clamp(1 << 20, 1 << 30);
    [("retention.bytes", bytes), ("segment.bytes", segment_bytes)]
        .map(|(name, bytes)| (name.to_owned(), bytes.to_string()))
}

/// The server and the topics that the phases share.
struct Phases<'a> {
    args: &'a BulkArgs,
    bench: &'a Bench,
    server: &'a Server,
    light_topics: Vec<Topic>,
    load_topics: Vec<Topic>,
}

impl Phases<'_> {
    /// Measures the disk on the server's CPU while the server is idle.
    fn raw_disk(&self) -> Result<Limit> {
        let spec = LimitSpec {
            dir: self.bench.dir().context("the scenario requires a spawned server")?.to_owned(),
            write_bytes: 1 << 20,
            writers: LIMIT_WRITERS,
            file_bytes: 1 << 30,
            duration: self.args.duration.min(LIMIT_DURATION),
            cpu: self.server.probe.cpus.first().copied(),
            writes: true,
            reads: false,
        };
        self.sync_file_system()?;
        limit::run(&spec, |what| self.bench.set_status(what))
    }

    /// Runs the phases that use the server.
    fn measure(&self, limit: &Limit) -> Result<(Bulk, Vec<Run>)> {
        self.sync_file_system()?;
        let alone = self.light("light traffic alone", LIGHT_WARM_UP)?;
        let at_start = self.disk_use()?;
        let load = self.load()?;
        let (load_ended, after_load) = (Instant::now(), self.disk_use()?);
        let after = self.light("light traffic after the load", Duration::ZERO)?;
        let progress = |status| self.bench.set_status(status);
        let flush = flush::wait(self.server, load_ended, self.args.flush_timeout, progress)?;
        let after_flush = self.disk_use()?;
        let directory_bytes =
            occupied_bytes(&self.server.data()).context("measuring the data directory")?;
        let read = self.read_back(&[&alone, &load, &after])?;
        let writes = [&limit.one_by_one, &limit.gathered, &limit.side_by_side];
        let bulk = Bulk {
            disk_bytes_per_s: writes.iter().map(|figure| figure.bytes_per_s).fold(0.0, f64::max),
            bytes_per_s: load.bytes_per_s(),
            server_busy: load.server.as_ref().map_or(0.0, ServerUsage::utilization),
            acknowledged: load.acknowledged,
            load: after_load.since(at_start),
            total: after_flush.since(at_start),
            light_bytes: light_bytes(&alone, &after),
            flush,
            directory_bytes,
            records_read: read.totals.records,
        };
        Ok((bulk, vec![alone, load, after, read]))
    }

    fn light(&self, name: &str, warm_up: Duration) -> Result<Run> {
        let connections = LIGHT_CONNECTIONS.max(self.server.probe.cpus.len());
        let work = suite::single(connections, self.args.partitions);
        let plan = self.bench.plan(warm_up, self.args.light_duration);
        let run = produce_run(self.bench, name, &work, &self.light_topics, LIGHT_RATE, &plan)?;
        Ok(Run { row: "light traffic".into(), ..run })
    }

    fn load(&self) -> Result<Run> {
        let BulkArgs { connections, partitions, batch_bytes, in_flight, duration, .. } = *self.args;
        let work = WorkArgs { connections, partitions, batch_bytes, ..suite::work() };
        let (mode, plan) =
            (LoopMode::Closed { in_flight }, self.bench.plan(Duration::ZERO, duration));
        let run = produce_run(self.bench, "load", &work, &self.load_topics, mode, &plan)?;
        ensure!(run.totals.requests > 0, "no batch was acknowledged during the load");
        Ok(Run { row: "load".into(), ..run })
    }

    fn read_back(&self, written: &[&Run]) -> Result<Run> {
        let expected = Expected {
            acknowledged: written.iter().map(|run| run.acknowledged.records).sum(),
            has_retention: self.args.retention_bytes.is_some(),
        };
        let topics = [&self.light_topics[..], &self.load_topics[..]].concat();
        Ok(Run { row: "read back".into(), ..read_back::run(self.bench, &topics, expected)? })
    }

    fn disk_use(&self) -> Result<DiskUse> {
        let device = Device::under(&self.server.data()).context("finding the device")?;
        Ok(DiskUse {
            device: device.as_ref().and_then(Device::counters),
            process_written_bytes: usage::written_bytes(self.server.probe.pid),
            journal_syncs: scrape(self.server.probe.http)?.get("journal_syncs") as u64,
        })
    }

    /// Writes back dirty pages of other programs, so that the next phase does not count them.
    fn sync_file_system(&self) -> Result<()> {
        self.bench.set_status("syncing the file system");
        let synced = File::open(self.server.data()).and_then(|dir| sys::sync_file_system(&dir));
        synced.context("syncing the file system")
    }
}

/// Estimates the bytes that the light traffic `after` the load wrote, from the journal bytes per
/// record of the same traffic `alone`. The estimate is low: it omits the flush of those records.
fn light_bytes(alone: &Run, after: &Run) -> u64 {
    let journal_bytes = alone.server.as_ref().map_or(0.0, |used| used.journal_bytes);
    let per_record = journal_bytes / alone.totals.records.max(1) as f64;
    (per_record * after.acknowledged.records as f64) as u64
}

/// Returns the disk space of the files under `path`, like `du`. Skips files that are being removed.
fn occupied_bytes(path: &Path) -> io::Result<u64> {
    let sum = fs::symlink_metadata(path).and_then(|metadata| {
        if metadata.is_dir() {
            fs::read_dir(path)?.map(|entry| occupied_bytes(&entry?.path())).sum()
        } else {
            Ok(metadata.blocks() * 512)
        }
    });
    match sum {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        sum => sum,
    }
}
