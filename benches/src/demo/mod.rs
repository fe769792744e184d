//! `millpond demo`: an end-to-end durability demonstration on real data.
//!
//! Starts a server or a cluster and produces flights, keyed by flight number. Halfway through, with
//! records in flight, it kills the server with SIGKILL, restarts it and lets the client finish. It
//! then replays the topic from the start, from an offset and from a date. Every acknowledged record
//! must appear once, in order and unchanged, and no other record may appear.
//!
//! Meanwhile, orders are written through MongoDB's protocol. In a cluster, the killed server is the
//! leader of their collection. Transactions commit documents with events, and projections summarise
//! the flights.
//!
//! - [`load`]: the write phase
//! - [`replay`]: the read phase
//! - [`check`]: comparison with the input
//! - [`orders`]: the documents and their checks
//! - [`bookings`]: the transactions
//! - [`statistics`]: the projections
//! - [`backup`]: all of it again, after a restore
//! - [`spread`]: a hot collection in a cluster
//! - [`table`]: the final report

mod backup;
mod bookings;
mod check;
mod load;
mod orders;
mod replay;
mod spread;
mod statistics;
mod table;
mod verdict;

use crate::{
    args::{Common, DemoArgs},
    cluster::{Cluster, ClusterSpec},
    command,
    flights::{Flight, Source},
    scratch::Scratch,
};
use anyhow::{Context, Result, bail};
use check::Sent;
use indicatif::{ProgressBar, ProgressStyle};
use load::{Counts, SendTrace};
use millpond_client::{Client, NewTopic, Position};
use replay::Read;
use std::{
    io::IsTerminal,
    sync::Arc,
    time::{Duration, Instant},
};
use table::Report;

/// The topic.
const TOPIC: &str = "flights";
/// The header with a record's input index.
const NUMBER: &str = "n";
/// How long a transaction is retried, and a projection may take to catch up.
const PATIENCE: Duration = Duration::from_secs(300);
/// Time allowed for the cluster to become healthy.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the demo. The servers and, unless `--keep` is set, the directory are removed even on
/// failure.
pub(crate) fn run(args: &DemoArgs, common: &Common) -> Result<()> {
    let report = command::run(2, demonstrate(args, common))?;
    command::print(&report, common.json, Report::text)?;
    if report.differences > 0 {
        bail!(
            "the check failed: {} differences between what was acknowledged and what was read",
            report.differences
        );
    }
    Ok(())
}

/// Prints progress to stderr.
struct Progress {
    quiet: bool,
}

impl Progress {
    fn print(&self, what: impl std::fmt::Display) {
        if !self.quiet {
            eprintln!("{what}");
        }
    }

    fn bar(&self, what: &'static str, len: u64) -> ProgressBar {
        if self.quiet || !std::io::stderr().is_terminal() {
            return ProgressBar::hidden();
        }
        let style = ProgressStyle::with_template(
            "{msg:22} {bar:40} {human_pos:>9} of {human_len} {per_sec:>14} {eta}",
        );
        let bar = ProgressBar::new(len).with_message(what);
        if let Ok(style) = style { bar.with_style(style) } else { bar }
    }
}

/// Result of the write phase, including the crash.
struct Loaded {
    client: Client,
    /// Number of servers.
    servers: usize,
    traces: Vec<SendTrace>,
    took: Duration,
    crash: Crash,
    orders: orders::Written,
    /// The client for documents, whose commands may wait for a projection.
    patient: Client,
    booked: bookings::Booked,
}

/// Timing of the crash and recovery.
struct Crash {
    killed: Instant,
    /// The time at which the restarted server was ready.
    ready: Instant,
    in_flight: usize,
    /// Time from the restart until the server was ready.
    recovery: Duration,
    /// Time with no server available; zero in a cluster.
    down: Duration,
}

async fn demonstrate(args: &DemoArgs, common: &Common) -> Result<Report> {
    let progress = Progress { quiet: common.quiet };
    let source = Source::find(args.flights.as_deref());
    let flights = Arc::new(source.load(args.records.unwrap_or(usize::MAX))?);
    progress.print(format_args!(
        "Input: {} flights out of New York in 2013, one JSON record each, from {source}",
        flights.len()
    ));
    let scratch = Scratch::new(args.dir.as_deref(), "demo", args.keep)?;
    let is_single = args.nodes == 1;
    let spec = ClusterSpec {
        program: args.program.clone(),
        nodes: args.nodes,
        cores: args.server_cpus.clone().or_else(|| (!is_single).then(|| "1".into())),
        pin: is_single && args.server_cpus.is_some(),
        memory: None,
        disk_reserve: None,
    };
    let mut cluster = Cluster::start(&spec, scratch.path(), None).await?;
    cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
    let what = if is_single {
        "one server".to_owned()
    } else {
        format!("a cluster of {} servers", args.nodes)
    };
    let at = cluster.addresses().join(", ");
    progress.print(format_args!("Started {what} on {at}; data in {}", scratch.path().display()));
    progress.print(
        "Writing the flights as records, and orders as documents; a server is killed halfway",
    );
    let loaded = load(&mut cluster, &flights, args.partitions, &progress).await?;
    cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
    progress.print("Reading everything back and comparing it with the input");
    let mut report =
        read_back(&source, &flights, &loaded, (args.partitions as u32, false), &progress).await?;
    cluster.check_nodes().await?;
    let restored =
        backup::restore_elsewhere((cluster, &loaded.patient), &spec, scratch.path(), &progress);
    let (mut cluster, client, done) = restored.await.context("backing up and restoring")?;
    let orders = loaded.orders.at(cluster.addresses());
    let loaded = Loaded { client: client.clone(), patient: client, orders, ..loaded };
    let again =
        read_back(&source, &flights, &loaded, (args.partitions as u32, true), &progress).await?;
    report.add_restore(done, again);
    // A short run does not wait for the balancer.
    if !is_single && args.records.is_none() {
        report.add(spread::heat(&loaded.client, &progress).await?);
    }
    cluster.check_nodes().await?;
    drop(loaded);
    drop(cluster);
    Ok(report)
}

/// Produces all flights and kills a server halfway through.
async fn load(
    cluster: &mut Cluster,
    flights: &Arc<Vec<Flight>>,
    partitions: usize,
    progress: &Progress,
) -> Result<Loaded> {
    let (servers, bootstrap) = (cluster.addresses().len(), cluster.addresses().join(","));
    let client = Client::builder()
        .bootstrap(&bootstrap)
        .client_id("millpond-demo")
        .request_timeout(Duration::from_secs(10));
    let client = client.connect().await.context("connecting")?;
    // The flights are from 2013, so time-based retention would delete them immediately.
    let topic = NewTopic::new(TOPIC)
        .partitions(u32::try_from(partitions).context("too many partitions")?)
        .set("retention.ms", "-1");
    client.admin().create_topic(topic).await.context("creating the topic")?;
    let patient = Client::builder().bootstrap(&bootstrap);
    let patient = patient.request_timeout(PATIENCE).api_timeout(PATIENCE).connect().await?;
    statistics::create(&patient, TOPIC).await?;
    let bookers = bookings::Bookers::start(&patient).await?;
    let writers = orders::Writers::start(&bootstrap).await?;
    let victim = if servers == 1 {
        0
    } else {
        *cluster.leaders(orders::NAMESPACE).await?.first().context("the orders have no leader")?
    };
    let counts = Arc::new(Counts::new(flights.len()));
    let bar = progress.bar("writing", flights.len() as u64);
    let began = Instant::now();
    let loading = load::load(
        client.clone(),
        Arc::clone(flights),
        partitions,
        Arc::clone(&counts),
        bar.clone(),
    );
    let mut loading = tokio::spawn(loading);
    let (killed, in_flight) = tokio::select! {
        killed = kill(cluster, victim, &counts, &bar, progress) => killed?,
        done = &mut loading => {
            done.context("loading")??;
            bail!(
                "too few records: all {} were acknowledged before the server could be killed",
                flights.len()
            );
        }
    };
    // In a cluster, the write phase may finish before this server is ready again.
    let restarted = Instant::now();
    cluster.start_all().await?;
    let ready = Instant::now();
    let down = if servers == 1 { ready - killed } else { Duration::ZERO };
    let crash = Crash { killed, ready, in_flight, recovery: ready - restarted, down };
    let ways = loading.await.context("loading")??;
    let took = began.elapsed();
    let orders = writers.finish().await?;
    let booked = bookers.finish().await?;
    bar.finish_and_clear();
    Ok(Loaded { client, servers, traces: ways, took, crash, orders, patient, booked })
}

/// Kills a server once half the records are acknowledged. Returns the kill time and the number of
/// records in flight.
async fn kill(
    cluster: &mut Cluster,
    victim: usize,
    counts: &Counts,
    bar: &ProgressBar,
    progress: &Progress,
) -> Result<(Instant, usize)> {
    counts.reached.notified().await;
    let in_flight = counts.in_flight();
    let killed = Instant::now();
    cluster.kill(victim).await?;
    let name = if cluster.addresses().len() == 1 {
        "the server".to_owned()
    } else {
        format!("server {}, the leader of the orders,", victim + 1)
    };
    bar.suspend(|| {
        progress.print(format_args!(
            "Killed {name} with {in_flight} records on their way; starting it again"
        ))
    });
    Ok((killed, in_flight))
}

/// Replays in three ways, and checks each.
async fn read_back(
    source: &Source,
    flights: &[Flight],
    loaded: &Loaded,
    (partitions, is_repeated): (u32, bool),
    progress: &Progress,
) -> Result<Report> {
    let acks: Vec<check::Ack> = loaded.traces.iter().map(|trace| trace.ack).collect();
    let sent = Sent { flights, acks: &acks, partitions };
    // The projections finish first, so that they do not slow the replays down.
    let verdicts = [
        loaded.booked.check(&loaded.patient).await.context("checking the transactions")?,
        statistics::check(&loaded.patient, TOPIC, flights, is_repeated)
            .await
            .context("checking the projections")?,
    ];
    let mut reads: Vec<(String, Read, check::Differences)> = Vec::new();
    // An offset that every partition has.
    let ends = (0..partitions).map(|p| acks.iter().filter(|ack| ack.partition == p).count() as u64);
    let offset = ends.min().unwrap_or_default() / 2;
    let time_ms = flights[flights.len() * 3 / 4].time_ms;
    let date = jiff::Timestamp::from_millisecond(time_ms).context("invalid timestamp")?;
    let ways = [
        ("everything".to_owned(), Position::Earliest, vec![0; partitions as usize]),
        (
            format!("from offset {offset}"),
            Position::Offset(offset),
            vec![offset; partitions as usize],
        ),
        (format!("from {date}"), Position::Time(time_ms), sent.offsets_of(time_ms)),
    ];
    for (what, position, from) in ways {
        let bar = progress.bar("reading", flights.len() as u64);
        let read = replay::read(&loaded.client, position, &bar)
            .await
            .with_context(|| format!("replaying {what}"))?;
        bar.finish_and_clear();
        let differences = sent.check(&from, read.seen());
        reads.push((what, read, differences));
    }
    let orders = loaded.orders.read_back(&loaded.client).await.context("reading the orders")?;
    Ok(Report::new(source, flights, loaded, &reads, orders, verdicts))
}
