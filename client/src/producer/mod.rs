//! The producer: batches records, sends the batches in order and reports delivery results.
//!
//! [`Producer::send`] appends to the open batch of the record's partition under that partition's
//! lock, and returns. One sender task per producer groups ready batches into one frame per core and
//! submits it to that core's connection. Responses complete their batches as they are read.
//!
//! - `record`: the record type
//! - `builder`: settings
//! - [`partitioner`]: partition selection
//! - [`delivery`]: delivery results
//! - `send_queue`: the batches of one partition, with the ordering and retry rules
//! - `sender`: the sender task

mod builder;
mod delivery;
mod partitioner;
mod record;
mod send_queue;
mod sender;

pub use builder::ProducerBuilder;
pub use delivery::{Delivered, Delivery};
pub use millpond_batch::partitioner::{murmur2, partition_of_key};
pub use partitioner::{Choice, Partitioner};
pub use record::ProducerRecord;

use crate::{
    client::{self, Client},
    error::{Error, Result},
    metadata::TopicMeta,
};
use millpond_batch::Builder;
use millpond_wire::messages::{Acks, Code};
use rand::{Rng, SeedableRng, rngs::SmallRng};
use send_queue::{Appended, SendConfig, SendQueue};
use serde::Serialize;
use std::{
    collections::{BTreeSet, HashMap},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, RwLock,
        atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};
use tokio::sync::{Notify, Semaphore};

/// Maximum in-flight batches per partition. Equals the server's deduplication window.
pub const IN_FLIGHT_MAX: usize = 5;
/// Metadata refresh interval while writes to a partition of the topic are failing.
const FAILING_REFRESH_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum record size in bytes, regardless of topic settings. A record must fit in a frame.
const RECORD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A partition's send queue and its scheduling state.
pub(crate) struct Sink {
    /// Unique within the producer.
    id: u64,
    topic: Arc<TopicSink>,
    partition: u32,
    queue: Mutex<SendQueue>,
    /// Whether the partition is already in the sender's inbox.
    scheduled: AtomicBool,
}

impl Sink {
    fn lock(&self) -> MutexGuard<'_, SendQueue> {
        self.queue.lock().expect("no code panics while it holds this lock")
    }
}

/// Per-topic producer state.
pub(crate) struct TopicSink {
    name: Arc<str>,
    topic_id: u64,
    /// The largest batch, in bytes.
    batch_bytes: usize,
    /// The sticky partition for records without a key, and the bytes sent to it.
    sticky: AtomicU32,
    sticky_bytes: AtomicUsize,
    round_robin: AtomicU32,
    /// Whether a metadata refresh is in progress.
    refreshing: AtomicBool,
    /// The error for all remaining batches, set once the topic is deleted.
    deleted: OnceLock<Error>,
}

type Sinks = Arc<(Arc<TopicSink>, Vec<Arc<Sink>>)>;

pub(crate) struct Shared {
    client: Client,
    partitioner: Partitioner,
    acks: Acks,
    config: SendConfig,
    topics: RwLock<HashMap<Box<str>, Sinks>>,
    capacity: Arc<Semaphore>,
    buffer_bytes: usize,
    /// Number of callers waiting for buffer capacity. Lingering is disabled while there are any.
    waiting: AtomicUsize,
    inbox: Mutex<Inbox>,
    wake: Notify,
    closing: AtomicBool,
    /// The first failure since the last flush.
    failure: Mutex<Option<Error>>,
    delivered_records: AtomicU64,
    next_sink: AtomicU64,
    /// Queues of deleted topics that may still have batches in flight.
    retired: Mutex<Vec<Arc<Sink>>>,
    /// Initial epoch for new queues, by name of a retired topic. The topic may in fact still exist
    /// and remember the old sequences.
    epochs: Mutex<HashMap<Box<str>, i16>>,
}

/// Pending work for the sender task.
#[derive(Default)]
pub(crate) struct Inbox {
    sinks: Vec<Arc<Sink>>,
    /// Endpoints that requested throttling, with the duration.
    throttles: Vec<(Arc<str>, Duration)>,
    /// Whether the sender task has exited.
    ended: bool,
}

/// Sends records. Cheap to clone; clones share all state.
///
/// After the last clone is dropped, buffered records are still sent in the background while the
/// runtime lives. [`Producer::close`] waits for them.
///
/// ```no_run
/// # async fn example() -> millpond_client::Result<()> {
/// use millpond_client::{Client, ProducerRecord};
///
/// let client = Client::connect("127.0.0.1").await?;
/// let producer = client.producer().build().await?;
/// // Waits only for buffer space; the delivery resolves on acknowledgement.
/// let record = ProducerRecord::to("orders").key("customer-7").value("3 apples");
/// let delivery = producer.send(record).await?;
/// let delivered = delivery.await?;
/// println!("{}-{} at {:?}", delivered.topic, delivered.partition, delivered.offset);
/// producer.close().await
/// # }
/// ```
#[derive(Clone)]
pub struct Producer {
    handle: Arc<Handle>,
}

struct Handle {
    shared: Arc<Shared>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.close();
    }
}

impl std::fmt::Debug for Producer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Producer")
            .field("config", &self.handle.shared.config)
            .finish_non_exhaustive()
    }
}

impl Producer {
    /// Queues a record and returns a [`Delivery`] that resolves when it is acknowledged or has
    /// failed.
    ///
    /// Waits while the buffer is full and, for a topic's first record, for the topic's metadata.
    ///
    /// Records that one caller sends to one partition, one after the other, are appended in that
    /// order.
    ///
    /// # Errors
    /// If the topic or partition does not exist, the record is too large, or the producer is
    /// closed. The record is not sent in these cases.
    pub async fn send(&self, record: ProducerRecord<'_>) -> Result<Delivery> {
        let shared = &self.handle.shared;
        let mut reserved = Reservation { capacity: &shared.capacity, bytes: 0 };
        loop {
            match shared.append(&record, &mut reserved.bytes)? {
                Append::Done(delivery) => return Ok(delivery),
                Append::NeedsMemory(bytes) => shared.wait_for_capacity(bytes, &mut reserved).await,
                Append::NeedsMetadata => {
                    let topic = shared.client.topic(record.topic).await?;
                    shared.add_topic(&topic);
                }
            }
        }
    }

    /// Like [`Producer::send`], but returns `None` instead of waiting.
    ///
    /// # Errors
    /// As [`Producer::send`].
    pub fn try_send(&self, record: &ProducerRecord<'_>) -> Result<Option<Delivery>> {
        let shared = &self.handle.shared;
        let mut reserved = Reservation { capacity: &shared.capacity, bytes: 0 };
        match shared.append(record, &mut reserved.bytes)? {
            Append::Done(delivery) => Ok(Some(delivery)),
            Append::NeedsMemory(_) | Append::NeedsMetadata => Ok(None),
        }
    }

    /// Sends a value as JSON, in place of the record's value.
    ///
    /// # Errors
    /// If the value cannot be serialized as JSON, and as [`Producer::send`].
    pub async fn send_json<T: Serialize + ?Sized>(
        &self,
        record: ProducerRecord<'_>,
        value: &T,
    ) -> Result<Delivery> {
        let json =
            serde_json::to_vec(value).map_err(|e| Error::json("writing a value as JSON", &e))?;
        self.send(ProducerRecord { value: Some(&json), ..record }).await
    }

    /// Sends all buffered records without lingering and waits for their results.
    ///
    /// # Errors
    /// The first failure of any record since the last flush, even if its delivery already reported
    /// it.
    pub async fn flush(&self) -> Result<()> {
        self.handle.shared.flush().await
    }

    /// Closes the producer and flushes it as [`Producer::flush`] does. Later sends on any clone
    /// fail.
    ///
    /// # Errors
    /// As [`Producer::flush`].
    pub async fn close(&self) -> Result<()> {
        self.handle.shared.close();
        self.handle.shared.flush().await
    }

    /// Returns the first failure of any record since the last flush, without waiting for in-flight
    /// records. Lets callers fail fast.
    ///
    /// # Errors
    /// That failure. [`Producer::flush`] returns it as well.
    pub fn check(&self) -> Result<()> {
        let failure =
            self.handle.shared.failure.lock().expect("no code panics while it holds this lock");
        failure.clone().map_or(Ok(()), Err)
    }

    /// Number of records whose delivery has succeeded.
    #[must_use]
    pub fn delivered_records(&self) -> u64 {
        self.handle.shared.delivered_records.load(Ordering::Relaxed)
    }

    /// Memory of records that are not delivered yet, in bytes.
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        let shared = &self.handle.shared;
        shared.buffer_bytes.saturating_sub(shared.capacity.available_permits())
    }
}

/// Result of an append.
enum Append {
    Done(Delivery),
    /// This many bytes must be reserved in total.
    NeedsMemory(usize),
    /// The topic's metadata must be fetched first.
    NeedsMetadata,
}

/// Buffer memory that is reserved but not yet charged to a batch. The remainder is released on
/// drop.
struct Reservation<'a> {
    capacity: &'a Semaphore,
    bytes: usize,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.capacity.add_permits(self.bytes);
    }
}

fn now_ms() -> i64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |d| d.as_millis() as i64)
}

impl Shared {
    fn append(&self, record: &ProducerRecord<'_>, reserved: &mut usize) -> Result<Append> {
        if self.closing.load(Ordering::Acquire) {
            return Err(Error::Closed("producer"));
        }
        let topics = self.topics.read().expect("no code panics while it holds this lock");
        let Some((topic, sinks)) = topics.get(record.topic).map(|s| &**s) else {
            return Ok(Append::NeedsMetadata);
        };
        let len = Builder::record_len_max(record.key, record.value, &record.headers);
        let limit = RECORD_BYTES_MAX.min(self.buffer_bytes);
        if len > limit {
            return Err(Error::TooLarge { what: "a record", bytes: len, limit });
        }
        let partition = self.partition_of(record, topic, sinks.len() as u32, len);
        let Some(sink) = sinks.get(partition as usize) else {
            return Err(Error::Invalid(format!(
                "{} has {} partitions, there is no {partition}",
                record.topic,
                sinks.len()
            )));
        };
        let timestamp = record.timestamp_ms.unwrap_or_else(now_ms);
        let config = &self.config;
        let batch_bytes = config.batch_bytes.min(topic.batch_bytes);
        let (done, index, wake_sender) = loop {
            let appended =
                sink.lock().append(config, batch_bytes, Instant::now, len, reserved, |builder| {
                    builder.append(timestamp, record.key, record.value, &record.headers);
                });
            match appended {
                Appended::Done { done, index, wake_sender } => break (done, index, wake_sender),
                Appended::NeedsMemory(bytes) => {
                    // Fast path: reserve free memory without waiting.
                    let Ok(permit) = self.capacity.try_acquire_many((bytes - *reserved) as u32)
                    else {
                        return Ok(Append::NeedsMemory(bytes));
                    };
                    permit.forget();
                    *reserved = bytes;
                }
            }
        };
        if wake_sender {
            self.schedule(sink);
        }
        Ok(Append::Done(Delivery::new(done, index)))
    }

    fn partition_of(
        &self,
        record: &ProducerRecord<'_>,
        topic: &TopicSink,
        partitions: u32,
        len: usize,
    ) -> u32 {
        if let Some(partition) = record.partition {
            return partition;
        }
        match (&self.partitioner, record.key) {
            (Partitioner::Key, Some(key)) => partition_of_key(key, partitions),
            (Partitioner::Key, None) => {
                if topic.sticky_bytes.fetch_add(len, Ordering::Relaxed)
                    > topic.batch_bytes.min(self.config.batch_bytes)
                {
                    topic.sticky_bytes.store(len, Ordering::Relaxed);
                    topic.sticky.fetch_add(1, Ordering::Relaxed);
                }
                topic.sticky.load(Ordering::Relaxed) % partitions
            }
            (Partitioner::RoundRobin, _) => {
                topic.round_robin.fetch_add(1, Ordering::Relaxed) % partitions
            }
            (Partitioner::Custom(choose), key) => {
                choose(Choice { topic: record.topic, key, value: record.value, partitions })
                    % partitions
            }
        }
    }

    /// Waits for memory.
    async fn wait_for_capacity(&self, bytes: usize, reserved: &mut Reservation<'_>) {
        self.waiting.fetch_add(1, Ordering::AcqRel);
        // The guard decrements the count even if the wait is cancelled.
        let _guard = WaiterGuard(&self.waiting);
        self.wake.notify_one();
        // Callers that waited while holding part of the buffer could block each other for ever.
        self.capacity.add_permits(std::mem::take(&mut reserved.bytes));
        if let Ok(permit) = self.capacity.acquire_many(bytes as u32).await {
            permit.forget();
            reserved.bytes = bytes;
        }
    }

    /// Creates send queues for a topic's new partitions and updates the owners of existing ones.
    fn add_topic(&self, meta: &TopicMeta) {
        let mut topics = self.topics.write().expect("no code panics while it holds this lock");
        let known = topics.get(&*meta.name).cloned();
        let (topic, mut sinks) = match &known {
            Some(known) => (Arc::clone(&known.0), known.1.clone()),
            None => (Arc::new(TopicSink::new(meta)), Vec::new()),
        };
        let (mut moved, mut left) = (Vec::new(), BTreeSet::new());
        for (sink, owner) in sinks.iter().zip(&meta.owners) {
            let mut queue = sink.lock();
            let before = Arc::clone(&queue.owner);
            if queue.move_to(owner) {
                moved.push(Arc::clone(sink));
                left.insert(before);
            }
        }
        let epoch = self
            .epochs
            .lock()
            .expect("no code panics while it holds this lock")
            .get(&*meta.name)
            .copied()
            .unwrap_or(0);
        for (partition, owner) in meta.owners.iter().enumerate().skip(sinks.len()) {
            let queue =
                SendQueue::new(Arc::clone(&topic.name), partition as u32, Arc::clone(owner), epoch);
            let id = self.next_sink.fetch_add(1, Ordering::Relaxed);
            let sink = Sink {
                id,
                topic: Arc::clone(&topic),
                partition: partition as u32,
                queue: Mutex::new(queue),
                scheduled: AtomicBool::new(false),
            };
            sinks.push(Arc::new(sink));
        }
        if !sinks.is_empty() {
            topics.insert((*meta.name).into(), Arc::new((topic, sinks)));
        }
        drop(topics);
        moved.iter().for_each(|sink| self.schedule(sink));
        left.iter()
            .for_each(|endpoint| self.client.abort_reconnect(endpoint, client::ConnKind::Produce));
    }

    /// Whether any partition of a topic has pending batches and no acknowledgement since its last
    /// failure.
    fn has_failing_partition(&self, topic: &Arc<TopicSink>) -> bool {
        let topics = self.topics.read().expect("no code panics while it holds this lock");
        let known = topics.get(&*topic.name).filter(|known| Arc::ptr_eq(&known.0, topic)).cloned();
        drop(topics);
        let waits = |sink: &Arc<Sink>| {
            let queue = sink.lock();
            queue.failures > 0 && !queue.is_idle()
        };
        known.is_some_and(|known| known.1.iter().any(waits))
    }

    /// Schedules a partition for the sender task.
    fn schedule(&self, sink: &Arc<Sink>) {
        if sink.scheduled.swap(true, Ordering::AcqRel) {
            return;
        }
        let mut inbox = self.inbox();
        if !inbox.ended {
            inbox.sinks.push(Arc::clone(sink));
            drop(inbox);
            return self.wake.notify_one();
        }
        drop(inbox);
        // The sender found all queues idle and exited before this append.
        sink.scheduled.store(false, Ordering::Release);
        let (finished, freed) = sink.lock().fail_all(&Error::Closed("producer"));
        self.complete_batches(finished, freed);
    }

    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock().expect("no code panics while it holds this lock")
    }

    fn take_inbox(&self) -> Inbox {
        let mut inbox = self.inbox();
        Inbox {
            sinks: std::mem::take(&mut inbox.sinks),
            throttles: std::mem::take(&mut inbox.throttles),
            ended: inbox.ended,
        }
    }

    fn all_sinks(&self) -> Vec<Arc<Sink>> {
        let topics = self.topics.read().expect("no code panics while it holds this lock");
        let mut all: Vec<Arc<Sink>> =
            topics.values().flat_map(|topic| topic.1.iter().cloned()).collect();
        drop(topics);
        let mut retired = self.retired.lock().expect("no code panics while it holds this lock");
        retired.retain(|sink| !sink.lock().is_idle());
        all.extend(retired.iter().cloned());
        all
    }

    /// Marks the sender as exited if all queues are idle, and returns whether it did.
    fn end_if_idle(&self) -> bool {
        let all_idle = self.all_sinks().iter().all(|sink| sink.lock().is_idle());
        let mut inbox = self.inbox();
        inbox.ended = all_idle && inbox.sinks.is_empty();
        inbox.ended
    }

    /// Refreshes a topic's metadata in the background, unless a refresh is already running.
    fn refresh(self: &Arc<Self>, topic: &Arc<TopicSink>) {
        if topic.refreshing.swap(true, Ordering::AcqRel) {
            return;
        }
        let (shared, topic) = (Arc::clone(self), Arc::clone(topic));
        tokio::spawn(async move {
            loop {
                match shared.client.refresh_topic(&topic.name).await {
                    Ok(meta) if meta.topic_id == topic.topic_id => shared.add_topic(&meta),
                    // Topic ids only increase, so this server's metadata is stale.
                    Ok(meta) if meta.topic_id < topic.topic_id => {
                        tracing::debug!(
                            topic = %topic.name,
                            "ignoring stale metadata with an older topic id"
                        )
                    }
                    Ok(_) => shared.retire(
                        &topic,
                        &Error::Invalid(format!("{} was deleted and recreated", topic.name)),
                    ),
                    Err(error) if error.code() == Some(Code::UnknownTopic) => {
                        shared.retire(&topic, &error)
                    }
                    // The batches' own retries report the error.
                    Err(error) => {
                        tracing::debug!(topic = %topic.name, %error, "metadata refresh failed")
                    }
                }
                // Keep polling, so that a new leader is found without waiting for the next retry.
                // The flag is cleared first: a later failure then starts its own refresh.
                topic.refreshing.store(false, Ordering::Release);
                if shared.inbox().ended
                    || !shared.has_failing_partition(&topic)
                    || topic.refreshing.swap(true, Ordering::AcqRel)
                {
                    break;
                }
                tokio::time::sleep(FAILING_REFRESH_INTERVAL).await;
            }
        });
    }

    fn refresh_all(self: &Arc<Self>) {
        let topics: Vec<Arc<TopicSink>> = {
            let topics = self.topics.read().expect("no code panics while it holds this lock");
            topics.values().map(|t| Arc::clone(&t.0)).collect()
        };
        topics.iter().for_each(|topic| self.refresh(topic));
    }

    /// Fails the queued batches of a deleted topic. The next record for that name fetches metadata
    /// again.
    fn retire(&self, topic: &Arc<TopicSink>, error: &Error) {
        let mut topics = self.topics.write().expect("no code panics while it holds this lock");
        let Some(sinks) = topics.get(&*topic.name).filter(|t| Arc::ptr_eq(&t.0, topic)).cloned()
        else {
            return;
        };
        topics.remove(&*topic.name);
        self.retired
            .lock()
            .expect("no code panics while it holds this lock")
            .extend(sinks.1.iter().cloned());
        if let Some(epoch) = sinks.1.iter().map(|sink| sink.lock().epoch_after()).max() {
            self.epochs
                .lock()
                .expect("no code panics while it holds this lock")
                .insert((*topic.name).into(), epoch);
        }
        drop(topics);
        self.client.forget_topic(&topic.name);
        // In-flight batches fail when their responses arrive.
        let error = topic.deleted.get_or_init(|| error.clone());
        for sink in &sinks.1 {
            let (finished, freed) = sink.lock().fail_all(error);
            self.complete_batches(finished, freed);
        }
    }

    fn close(&self) {
        self.closing.store(true, Ordering::Release);
        self.wake.notify_one();
    }

    async fn flush(&self) -> Result<()> {
        let mut pending = Vec::new();
        for sink in self.all_sinks() {
            let batches = sink.lock().flush();
            if !batches.is_empty() {
                self.schedule(&sink);
                pending.extend(batches);
            }
        }
        for batch in pending {
            delivery::wait_completed(batch).await;
        }
        let failure = self.failure.lock().expect("no code panics while it holds this lock").take();
        failure.map_or(Ok(()), Err)
    }

    /// Completes the deliveries of finished batches and frees their memory.
    fn complete_batches(
        &self,
        finished: impl IntoIterator<Item = send_queue::Finished>,
        freed: usize,
    ) {
        self.capacity.add_permits(freed);
        for send_queue::Finished { done, records, outcome } in finished {
            if let Err(error) = &outcome {
                self.failure
                    .lock()
                    .expect("no code panics while it holds this lock")
                    .get_or_insert_with(|| error.clone());
            } else {
                self.delivered_records.fetch_add(records.into(), Ordering::Relaxed);
            }
            done.complete(outcome);
        }
    }
}

struct WaiterGuard<'a>(&'a AtomicUsize);

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl TopicSink {
    fn new(meta: &TopicMeta) -> Self {
        Self {
            name: Arc::clone(&meta.name),
            topic_id: meta.topic_id,
            batch_bytes: meta.batch_bytes_max,
            sticky: AtomicU32::new(SmallRng::from_os_rng().random()),
            sticky_bytes: AtomicUsize::new(0),
            round_robin: AtomicU32::new(0),
            refreshing: AtomicBool::new(false),
            deleted: OnceLock::new(),
        }
    }
}
