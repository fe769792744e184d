//! The demo's write phase: sends all flights in file order through one idempotent producer and
//! records each ack.

use super::{NUMBER, TOPIC, check::Ack};
use crate::flights::Flight;
use anyhow::{Context, Result};
use indicatif::ProgressBar;
use millpond_client::{Client, Delivery, ProducerRecord};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{
    sync::{Notify, mpsc},
    task::JoinSet,
};

/// Batches are full at this size.
const BATCH_BYTES: usize = 64 * 1024;
/// Memory limit for unacknowledged records, which bounds the data in flight when the server is
/// killed.
const BUFFER_BYTES: usize = 1 << 20;

/// The send time, ack time and ack of one record.
#[derive(Clone, Copy, Debug)]
pub(super) struct SendTrace {
    pub(super) sent: Instant,
    pub(super) acked: Instant,
    pub(super) ack: Ack,
}

/// Progress of the write phase.
#[derive(Debug)]
pub(super) struct Counts {
    pub(super) sent: AtomicUsize,
    pub(super) acked: AtomicUsize,
    /// Number of acks at which `reached` is notified.
    pub(super) middle: usize,
    pub(super) reached: Notify,
}

impl Counts {
    pub(super) fn new(records: usize) -> Self {
        Self {
            sent: AtomicUsize::new(0),
            acked: AtomicUsize::new(0),
            middle: records / 2,
            reached: Notify::new(),
        }
    }

    pub(super) fn in_flight(&self) -> usize {
        self.sent.load(Ordering::Relaxed).saturating_sub(self.acked.load(Ordering::Relaxed))
    }
}

type PendingAck = (usize, Instant, Delivery);

/// Sends all flights and returns their traces in input order.
pub(super) async fn load(
    client: Client,
    flights: Arc<Vec<Flight>>,
    partitions: usize,
    counts: Arc<Counts>,
    bar: ProgressBar,
) -> Result<Vec<SendTrace>> {
    let building = client
        .producer()
        .batch_bytes(BATCH_BYTES)
        .buffer_bytes(BUFFER_BYTES)
        .delivery_timeout(Duration::from_secs(300));
    let producer = building.build().await.context("creating a producer")?;
    let mut waiting = JoinSet::new();
    let mut queues = Vec::new();
    for _ in 0..partitions {
        // Bounded by the producer's memory.
        let (queue, acks) = mpsc::unbounded_channel();
        queues.push(queue);
        waiting.spawn(wait(acks, Arc::clone(&counts), bar.clone()));
    }
    for (n, flight) in flights.iter().enumerate() {
        let number = (n as u64).to_be_bytes();
        let record = ProducerRecord::to(TOPIC)
            .key(&*flight.key)
            .value(&*flight.line)
            .timestamp_ms(flight.time_ms);
        let sent = Instant::now();
        let delivery = producer
            .send(record.header(NUMBER, &number))
            .await
            .with_context(|| format!("sending record {n}"))?;
        counts.sent.fetch_add(1, Ordering::Relaxed);
        let queue = queues
            .get(delivery.partition() as usize)
            .context("record was assigned to an unexpected partition")?;
        if queue.send((n, sent, delivery)).is_err() {
            // The ack task has failed; its error is returned below.
            break;
        }
    }
    drop(queues);
    let mut traces = vec![None; flights.len()];
    while let Some(done) = waiting.join_next().await {
        for (n, trace) in done.context("waiting for acks")?? {
            traces[n] = Some(trace);
        }
    }
    producer.close().await.context("closing the producer")?;
    traces
        .into_iter()
        .enumerate()
        .map(|(n, trace)| trace.with_context(|| format!("record {n} has no ack")))
        .collect()
}

/// Waits for the acks of one partition, which come in order.
async fn wait(
    mut sent: mpsc::UnboundedReceiver<PendingAck>,
    counts: Arc<Counts>,
    bar: ProgressBar,
) -> Result<Vec<(usize, SendTrace)>> {
    let mut traces = Vec::new();
    while let Some((n, sent, delivery)) = sent.recv().await {
        let delivered = delivery.await.with_context(|| format!("record {n} was not delivered"))?;
        let offset = delivered
            .offset
            .with_context(|| format!("record {n} was acknowledged without an offset"))?;
        traces.push((
            n,
            SendTrace {
                sent,
                acked: Instant::now(),
                ack: Ack { partition: delivered.partition, offset },
            },
        ));
        if counts.acked.fetch_add(1, Ordering::Relaxed) + 1 == counts.middle {
            counts.reached.notify_one();
        }
        bar.inc(1);
    }
    Ok(traces)
}
