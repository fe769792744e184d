//! `millpond bench failover`: measures how long writes stall when a partition leader dies.
//!
//! One writer per partition sends small records at a fixed rate without waiting for acks, with
//! default client and server settings. A node that leads some of the partitions gets SIGKILL at a
//! random time. For each partition it led, the gap is the time from just before the kill to the
//! first ack of a record sent after it; acks already in flight do not count. The node is then
//! restarted, and the next round begins once the cluster is healthy.

use crate::{
    args::{Common, FailoverArgs},
    cluster::{Cluster, ClusterSpec},
    node::{Scratch, interrupted},
    units::show_ns,
};
use anyhow::{Context, Result, bail, ensure};
use millpond_client::{Acks, Client, Delivery, NewTopic, Producer, ProducerRecord};
use rand::{Rng, SeedableRng, rngs::SmallRng};
use serde::Serialize;
use std::{
    io::Write,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::{MissedTickBehavior, interval, sleep, timeout},
};

/// The topic that is written to.
const TOPIC: &str = "failover";
/// Bytes of a record.
const RECORD_BYTES: usize = 100;
/// Maximum unacknowledged records per writer; more than it sends within `GAP_MAX`.
const UNACKED_MAX: usize = 100_000;
/// Initial retry backoff when `--backoff-max` is set.
const BACKOFF: Duration = Duration::from_millis(50);
/// Time allowed for the cluster to become healthy.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time to wait for writes to resume.
const GAP_MAX: Duration = Duration::from_secs(60);
/// Delay from a healthy cluster to the kill, in milliseconds.
const KILL_DELAY_MS: std::ops::Range<u64> = 500..1500;
/// Targets for the p50 and p99 gap at default settings.
const TARGET: (Duration, Duration) = (Duration::from_millis(600), Duration::from_millis(1500));

/// Runs the failover benchmark. The servers are terminated afterwards, even on failure.
pub(crate) fn run(args: &FailoverArgs, common: &Common) -> Result<()> {
    ensure!((3..=9).contains(&args.nodes), "--nodes must be between 3 and 9");
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .context("starting the failover test")?;
    let done = runtime.block_on(async {
        tokio::select! {
            done = rounds(args, common) => done,
            why = interrupted() => bail!("{why}"),
        }
    });
    runtime.shutdown_background();
    done?.print(common.json)
}

/// The time of the last kill and of each partition's first acknowledged write after it.
#[derive(Debug)]
struct Watch {
    killed: Option<Instant>,
    acked: Vec<Option<Instant>>,
}

type Shared = Arc<Mutex<Watch>>;

async fn rounds(args: &FailoverArgs, common: &Common) -> Result<Summary> {
    let mut scratch = Scratch::new(args.dir.as_deref(), "failover", false)?;
    let done = measure(args, common, &scratch).await;
    done.with_context(|| format!("the data is in {}", scratch.path().display()))
        .inspect_err(|_| scratch.keep())
}

async fn measure(args: &FailoverArgs, common: &Common, scratch: &Scratch) -> Result<Summary> {
    let spec = ClusterSpec {
        program: args.program.clone(),
        nodes: args.nodes,
        cores: args.server_cpus.clone(),
        pin: args.server_cpus.is_some(),
        memory: Some("512MiB".into()),
        disk_reserve: None,
    };
    let mut cluster = Cluster::start(&spec, scratch.path(), None).await?;
    cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
    let servers = cluster.addresses().join(",");
    let admin = Client::connect(&servers).await?.admin();
    admin.create_topic(NewTopic::new(TOPIC).partitions(u32::try_from(args.partitions)?)).await?;
    cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
    let shared =
        Shared::new(Mutex::new(Watch { killed: None, acked: vec![None; args.partitions] }));
    // Dropping the sender stops the writers.
    let (stop_tx, stop_rx) = watch::channel(());
    let mut writers = JoinSet::new();
    for partition in 0..args.partitions {
        let mut client =
            Client::builder().bootstrap(&servers).client_id(format!("writer-{partition}"));
        if let Some(max) = args.backoff_max {
            client = client.backoff(BACKOFF.min(max), max);
        }
        let client = client.connect().await?;
        writers.spawn(writer(client, partition, args.every, Arc::clone(&shared), stop_rx.clone()));
    }
    let mut rng = SmallRng::from_os_rng();
    let mut summary = Summary::default();
    for round in 0..args.rounds {
        tokio::select! {
            done = run_round(&mut cluster, &shared, &mut rng, &mut summary) => {
                done.with_context(|| format!("round {}", round + 1))?
            }
            Some(ended) = writers.join_next() => ended.context("a writer")??,
        }
        if !common.quiet && (round + 1) % 10 == 0 {
            eprintln!("{} rounds", round + 1);
        }
    }
    drop((stop_tx, stop_rx));
    while let Some(ended) = timeout(GAP_MAX, writers.join_next())
        .await
        .context("timed out waiting for a writer to stop")?
    {
        ended.context("a writer")??;
    }
    cluster.stop().await?;
    Ok(summary)
}

/// Kills a leader, waits for writes to resume and restores the cluster.
async fn run_round(
    cluster: &mut Cluster,
    shared: &Shared,
    rng: &mut SmallRng,
    summary: &mut Summary,
) -> Result<()> {
    sleep(Duration::from_millis(rng.random_range(KILL_DELAY_MS))).await;
    let leaders = cluster.leaders(TOPIC).await?;
    let victim = leaders[rng.random_range(0..leaders.len())];
    let killed = Instant::now();
    *shared.lock().expect("no code panics while holding this lock") =
        Watch { killed: Some(killed), acked: vec![None; leaders.len()] };
    cluster.kill(victim).await?;
    let mut elected = None;
    let acked = loop {
        sleep(Duration::from_millis(10)).await;
        if elected.is_none()
            && cluster.leaders(TOPIC).await.is_ok_and(|leaders| !leaders.contains(&victim))
        {
            elected = Some(killed.elapsed());
        }
        let acked = shared.lock().expect("no code panics while holding this lock").acked.clone();
        match acked.iter().copied().collect::<Option<Vec<Instant>>>() {
            Some(all) => break all,
            None if killed.elapsed() > GAP_MAX => {
                let none: Vec<usize> =
                    (0..acked.len()).filter(|partition| acked[*partition].is_none()).collect();
                bail!(
                    "{GAP_MAX:?} after node {} was killed, partitions {none:?} have \
                     acknowledged no write; leaders before the kill: {leaders:?}",
                    victim + 1
                );
            }
            None => {}
        }
    };
    // If writes resumed before a metadata poll showed the new leaders, now is the best estimate.
    summary.elected.push(elected.unwrap_or_else(|| killed.elapsed()));
    for (leader, acked) in leaders.iter().zip(acked) {
        let gaps = if *leader == victim { &mut summary.gaps } else { &mut summary.others };
        gaps.push(acked - killed);
    }
    summary.rounds += 1;
    let restarted = Instant::now();
    cluster.start_all().await?;
    cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
    summary.healthy.push(restarted.elapsed());
    Ok(())
}

/// Sends to one partition at a fixed rate until stopped.
async fn writer(
    client: Client,
    partition: usize,
    every: Duration,
    shared: Shared,
    mut stop_rx: watch::Receiver<()>,
) -> Result<()> {
    let producer = client.producer().acks(Acks::All).build().await?;
    let (sent, acks) = mpsc::channel(UNACKED_MAX);
    let sending = async move {
        let mut ticks = interval(every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                // Completes only when the sender is dropped.
                _ = stop_rx.changed() => return Ok(()),
            }
            let delivery = send(&producer, partition).await?;
            sent.send(delivery).await.context("the ack receiver has stopped")?;
        }
    };
    tokio::try_join!(sending, receive_acks(acks, partition, &shared)).map(drop)
}

async fn send(producer: &Producer, partition: usize) -> Result<(Instant, Delivery)> {
    let value = [b'x'; RECORD_BYTES];
    let record = ProducerRecord::to(TOPIC).partition(u32::try_from(partition)?).value(&value);
    let at = Instant::now();
    Ok((at, producer.send(record).await.context("sending")?))
}

/// Waits for the acks, which come in order.
async fn receive_acks(
    mut acks: mpsc::Receiver<(Instant, Delivery)>,
    partition: usize,
    shared: &Shared,
) -> Result<()> {
    while let Some((sent, delivery)) = acks.recv().await {
        delivery.await.with_context(|| format!("a record of partition {partition}"))?;
        let mut watch = shared.lock().expect("no code panics while holding this lock");
        if watch.killed.is_some_and(|killed| sent >= killed) {
            watch.acked[partition].get_or_insert_with(Instant::now);
        }
    }
    Ok(())
}

#[derive(Debug, Default)]
struct Summary {
    rounds: usize,
    /// Gaps of the partitions whose leader was killed.
    gaps: Vec<Duration>,
    /// Gaps of the other partitions.
    others: Vec<Duration>,
    /// Time until a surviving node reports new leaders for all partitions of the killed node.
    elected: Vec<Duration>,
    /// Time from the restart of the killed node until the cluster is healthy.
    healthy: Vec<Duration>,
}

/// Percentiles of a set of durations, in seconds.
#[derive(Debug, Serialize)]
struct Percentiles {
    count: usize,
    p50_s: f64,
    p99_s: f64,
    max_s: f64,
}

impl Percentiles {
    fn of(times: &[Duration]) -> Self {
        let mut sorted = times.to_vec();
        sorted.sort_unstable();
        // Nearest-rank percentile.
        let at = |quantile: f64| {
            sorted
                .get(((sorted.len() as f64 * quantile).ceil() as usize).saturating_sub(1))
                .map_or(0.0, Duration::as_secs_f64)
        };
        Self { count: sorted.len(), p50_s: at(0.5), p99_s: at(0.99), max_s: at(1.0) }
    }

    fn text(&self) -> String {
        format!(
            "p50 {}, p99 {}, max {} of {}",
            show_ns(self.p50_s * 1e9),
            show_ns(self.p99_s * 1e9),
            show_ns(self.max_s * 1e9),
            self.count
        )
    }
}

impl Summary {
    /// Prints the report to standard output.
    fn print(&self, json: bool) -> Result<()> {
        let (gaps, others) = (Percentiles::of(&self.gaps), Percentiles::of(&self.others));
        let (elected, healthy) = (Percentiles::of(&self.elected), Percentiles::of(&self.healthy));
        let is_met = gaps.p50_s < TARGET.0.as_secs_f64() && gaps.p99_s < TARGET.1.as_secs_f64();
        let text = if json {
            let value = serde_json::json!({
                "rounds": self.rounds,
                "gap": gaps,
                "gap_elsewhere": others,
                "led": elected,
                "whole": healthy,
                "is_met": is_met,
            });
            value.to_string()
        } else {
            format!(
                "kills          {}\nnext write     {}\n  elsewhere    {}\nnew leaders    \
                 {}\nhealthy again  {}\ntarget         p50 below {:?}, p99 below {:?}: {}",
                self.rounds,
                gaps.text(),
                others.text(),
                elected.text(),
                healthy.text(),
                TARGET.0,
                TARGET.1,
                if is_met { "met" } else { "not met" }
            )
        };
        match writeln!(std::io::stdout().lock(), "{text}") {
            Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
                Err(error).context("writing to standard output")
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
