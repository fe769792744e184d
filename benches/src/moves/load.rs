//! The workload: one writer per partition sends at a fixed rate without waiting for acks, and one
//! reader tails all partitions.
//!
//! Writers use the default client settings and enter every record in the ledger. Latency counts
//! from the send, or from the scheduled time if the writer was late. A partition's stall runs from
//! its previous ack or the next record's send, whichever is later, to its next ack.

use crate::{
    cluster::timeline::Timeline,
    crash::{
        ledger::{Guarantee, Read, SendOutcome, key, time_ms, value},
        work::Shared,
    },
    measure::{latencies, record},
};
use anyhow::{Context, Result, bail};
use hdrhistogram::Histogram;
use millpond_client::{
    Acks, Client, Delivery, Effect, OffsetReset, Position, Producer, ProducerRecord,
};
use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::{Instant as At, sleep_until},
};

/// The topic that is written to.
pub(super) const TOPIC: &str = "moves";
/// The delivery guarantees of all producers.
const GUARANTEE: Guarantee = Guarantee { durable: true, idempotent: true };
/// Writer delay above which latency counts from the scheduled time.
const LATE: Duration = Duration::from_millis(5);
/// Stalls longer than this are recorded in the timeline.
const PAUSE_LOG_THRESHOLD: Duration = Duration::from_millis(25);
/// Maximum unacknowledged records per writer; more than it sends while the cluster recovers.
const UNACKED_MAX: usize = 100_000;
/// Records in flight per writer while the partitions are preloaded.
const FILL_AT_ONCE: usize = 200;

/// Measurements since the last `Monitor::take`.
#[derive(Debug)]
pub(super) struct Measured {
    pub(super) latency: Histogram<u64>,
    pub(super) failed: u64,
    /// The longest stall of any partition.
    pub(super) pause: Duration,
    /// The partition with the longest stall.
    pub(super) paused_partition: usize,
    /// Records that the reader got.
    pub(super) read: u64,
}

impl Default for Measured {
    fn default() -> Self {
        Self {
            latency: latencies(),
            failed: 0,
            pause: Duration::ZERO,
            paused_partition: 0,
            read: 0,
        }
    }
}

impl Measured {
    /// Merges later measurements.
    pub(super) fn add(&mut self, later: &Self) {
        self.latency.add(&later.latency).expect("histograms of the same bounds");
        self.failed += later.failed;
        self.read += later.read;
        self.record_pause(later.pause, later.paused_partition);
    }

    fn record_pause(&mut self, pause: Duration, partition: usize) {
        if pause > self.pause {
            (self.pause, self.paused_partition) = (pause, partition);
        }
    }
}

/// State shared by the writers, the reader and the test driver.
#[derive(Clone)]
pub(super) struct Monitor {
    pub(super) shared: Shared,
    timeline: Arc<Timeline>,
    measured: Arc<Mutex<Measured>>,
    /// The first few produce and consume errors.
    failures: Arc<Mutex<Vec<String>>>,
}

impl Monitor {
    pub(super) fn new(timeline: Arc<Timeline>) -> Self {
        Self {
            shared: Shared::default(),
            timeline,
            measured: Arc::default(),
            failures: Arc::default(),
        }
    }

    fn measured(&self) -> MutexGuard<'_, Measured> {
        self.measured.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns and resets the measurements.
    pub(super) fn take(&self) -> Measured {
        std::mem::take(&mut *self.measured())
    }

    /// Returns the recorded error messages.
    pub(super) fn failures(&self) -> Vec<String> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn failed(&self, what: String) {
        self.measured().failed += 1;
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        if failures.len() < 10 {
            failures.push(what);
        }
    }
}

/// The running writers and reader, stopped on drop or by [`Load::end`].
pub(super) struct Load {
    monitor: Monitor,
    running_tx: watch::Sender<bool>,
    writers: JoinSet<Result<()>>,
}

/// The writer of one partition.
struct Writer {
    producer: Producer,
    number: u32,
    partition: u32,
    label: String,
    monitor: Monitor,
}

impl Load {
    /// Preloads the partitions with `fill_bytes` in total, then starts sending `rate` records per
    /// second.
    pub(super) async fn begin(
        servers: &str,
        partitions: usize,
        producers: usize,
        rate: usize,
        fill_bytes: u64,
        monitor: &Monitor,
    ) -> Result<Self> {
        let mut shared = Vec::new();
        for number in 0..producers.min(partitions) {
            let client = Client::builder()
                .bootstrap(servers)
                .client_id(format!("producer-{number}"))
                .connect()
                .await?;
            shared.push(client.producer().acks(Acks::All).build().await?);
        }
        let (running_tx, running) = watch::channel(true);
        let writer = |partition: usize| {
            let number = partition % shared.len();
            let label = monitor.shared.ledger().label(TOPIC, partition as u32);
            Writer {
                producer: shared[number].clone(),
                number: number as u32,
                partition: partition as u32,
                label,
                monitor: monitor.clone(),
            }
        };
        let mut filling = JoinSet::new();
        for partition in 0..partitions {
            filling.spawn(writer(partition).fill(fill_bytes / partitions as u64));
        }
        while let Some(filled) = filling.join_next().await {
            filled.context("a writer")??;
        }
        monitor.take();
        let mut writers = JoinSet::new();
        let every = Duration::from_secs_f64(partitions as f64 / rate as f64);
        let began = At::now();
        for partition in 0..partitions {
            let first = began + every.mul_f64(partition as f64 / partitions as f64);
            writers.spawn(writer(partition).write(first, every, running.clone()));
        }
        writers.spawn(tail_topic(servers.to_owned(), monitor.clone(), running));
        Ok(Self { monitor: monitor.clone(), running_tx, writers })
    }

    /// Fails if a writer has ended.
    pub(super) fn check_running(&mut self) -> Result<()> {
        match self.writers.try_join_next() {
            None => Ok(()),
            Some(ended) => {
                ended.context("a writer")??;
                bail!("a writer exited unexpectedly")
            }
        }
    }

    /// Stops the load and waits for all outstanding sends.
    pub(super) async fn end(mut self) -> Result<()> {
        self.running_tx.send_replace(false);
        while let Some(ended) = self.writers.join_next().await {
            ended.context("a writer")??;
        }
        let failures = self.monitor.failures();
        if failures.is_empty() {
            Ok(())
        } else {
            bail!("requests failed:\n  {}", failures.join("\n  "))
        }
    }
}

type Sent = (Instant, crate::crash::ledger::Id, Delivery);

impl Writer {
    async fn send(&self) -> Result<(crate::crash::ledger::Id, Delivery, u64)> {
        let id = self.monitor.shared.ledger().sending(&self.label, self.number, GUARANTEE);
        let (key, value) = (key(id), value(&self.label, id));
        let record = ProducerRecord::to(TOPIC)
            .partition(self.partition)
            .timestamp_ms(time_ms(id))
            .value(&value);
        let record = if let Some(key) = &key { record.key(key) } else { record };
        Ok((id, self.producer.send(record).await.context("sending a record")?, value.len() as u64))
    }

    /// Sends `bytes` bytes at full speed.
    async fn fill(self, mut bytes: u64) -> Result<()> {
        while bytes > 0 {
            let mut sent = Vec::new();
            while bytes > 0 && sent.len() < FILL_AT_ONCE {
                let (id, delivery, len) = self.send().await?;
                bytes = bytes.saturating_sub(len);
                sent.push((id, delivery));
            }
            for (id, delivery) in sent {
                self.record_outcome(id, delivery).await;
            }
        }
        Ok(())
    }

    /// Sends at a fixed rate until stopped, then waits for outstanding sends.
    async fn write(
        self,
        first: At,
        every: Duration,
        mut running: watch::Receiver<bool>,
    ) -> Result<()> {
        let (sent, acks) = mpsc::channel::<Sent>(UNACKED_MAX);
        let sending = async {
            // Dropping the sender at the end of this block stops the ack receiver.
            let sent = sent;
            let mut due = first;
            loop {
                tokio::select! {
                    () = sleep_until(due) => {}
                    _ = running.wait_for(|running| !running) => return anyhow::Ok(()),
                }
                let now = Instant::now();
                let started = if now > due.into_std() + LATE { due.into_std() } else { now };
                let (id, delivery, _) = self.send().await?;
                sent.send((started, id, delivery)).await.context("the ack receiver has stopped")?;
                due += every;
            }
        };
        tokio::try_join!(sending, self.receive_acks(acks)).map(drop)
    }

    /// Waits for acks, which come in order.
    async fn receive_acks(&self, mut acks: mpsc::Receiver<Sent>) -> Result<()> {
        let mut last = Instant::now();
        while let Some((sent, id, delivery)) = acks.recv().await {
            self.record_outcome(id, delivery).await;
            let now = Instant::now();
            let pause = now.saturating_duration_since(last.max(sent));
            if pause > PAUSE_LOG_THRESHOLD {
                self.monitor
                    .timeline
                    .record(&format!("partition {} stalled for {pause:.1?}", self.partition))?;
            }
            let mut measured = self.monitor.measured();
            record(&mut measured.latency, now - sent);
            measured.record_pause(pause, self.partition as usize);
            last = now;
        }
        Ok(())
    }

    async fn record_outcome(&self, id: crate::crash::ledger::Id, delivery: Delivery) {
        let outcome = match delivery.await {
            Ok(delivered) => SendOutcome::Acked(delivered.offset),
            Err(error) => {
                self.monitor.failed(format!("{}: {id}: {error}", self.label));
                if error.effect() == Effect::None {
                    SendOutcome::Refused
                } else {
                    SendOutcome::Unknown
                }
            }
        };
        self.monitor.shared.ledger().record_outcome(&self.label, id, outcome);
    }
}

/// Tails all partitions and checks for offset gaps until stopped.
async fn tail_topic(
    servers: String,
    monitor: Monitor,
    mut running: watch::Receiver<bool>,
) -> Result<()> {
    let client = Client::builder().bootstrap(&servers).client_id("reader").connect().await?;
    let consumer = client
        .consumer()
        .topics([TOPIC])
        .start(Position::Latest)
        .offset_reset(OffsetReset::Earliest);
    let mut consumer = consumer.build().await.context("creating a consumer")?;
    let mut next = std::collections::BTreeMap::<u32, u64>::new();
    loop {
        let record = tokio::select! {
            record = consumer.next() => record.context("the consumer stream ended unexpectedly")?,
            _ = running.wait_for(|running| !running) => return Ok(()),
        };
        let record = match record {
            Ok(record) => record,
            Err(error) => {
                monitor.failed(format!("the reader: {error}"));
                continue;
            }
        };
        monitor.measured().read += 1;
        let mut ledger = monitor.shared.ledger();
        let label = ledger.label(TOPIC, record.partition);
        if let Some(due) = next.insert(record.partition, record.offset() + 1) {
            ledger.check_next_offset(&label, due, record.offset());
        }
        let (key, value) = (record.key().map(|key| &**key), record.value().map(|value| &**value));
        ledger.record_read(
            &label,
            &Read { offset: record.offset(), time_ms: record.timestamp_ms(), key, value },
        );
    }
}
