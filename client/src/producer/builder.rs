//! Producer settings, their defaults, and producer construction.

use super::{
    Handle, IN_FLIGHT_MAX, Inbox, Producer, RECORD_BYTES_MAX, Shared, partitioner::Partitioner,
    send_queue::SendConfig, sender::Sender,
};
use crate::{
    client::{Client, RetryPolicy},
    error::Result,
};
use millpond_batch::Compression;
use millpond_wire::messages::{Acks, InitProducer, InitProducerReply, Kind};
use std::{
    sync::{
        Arc, Mutex, RwLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize},
    },
    time::Duration,
};
use tokio::sync::{Notify, Semaphore};

/// Builder for a producer. Created by [`Client::producer`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `build`"]
pub struct ProducerBuilder {
    client: Client,
    partitioner: Partitioner,
    acks: Acks,
    idempotent: bool,
    linger: Option<Duration>,
    batch_bytes: usize,
    compression: Compression,
    in_flight_max: usize,
    buffer_bytes: usize,
    delivery_timeout: Duration,
}

impl Client {
    /// Returns a producer builder.
    pub fn producer(&self) -> ProducerBuilder {
        ProducerBuilder::new(self.clone())
    }
}

impl ProducerBuilder {
    fn new(client: Client) -> Self {
        Self {
            client,
            partitioner: Partitioner::default(),
            acks: Acks::All,
            idempotent: true,
            linger: None,
            batch_bytes: 256 * 1024,
            compression: Compression::None,
            in_flight_max: IN_FLIGHT_MAX,
            buffer_bytes: 64 * 1024 * 1024,
            delivery_timeout: Duration::from_secs(120),
        }
    }

    /// Sets the partitioner for records without an explicit partition. Default: by key, as in
    /// Kafka.
    pub fn partitioner(mut self, partitioner: Partitioner) -> Self {
        self.partitioner = partitioner;
        self
    }

    /// Sets the acknowledgement level. Default: [`Acks::All`], which waits for the replicas' disks
    /// to sync.
    ///
    /// With [`Acks::Leader`], a server crash loses unsynced records. With [`Acks::None`], the
    /// server sends no response and the producer is not idempotent.
    pub fn acks(mut self, acks: Acks) -> Self {
        self.acks = acks;
        self
    }

    /// Sets whether the server deduplicates retried batches. Default: true.
    ///
    /// Without idempotence a record may be appended twice, and order is preserved only with
    /// `in_flight_max(1)`.
    pub fn idempotent(mut self, idempotent: bool) -> Self {
        self.idempotent = idempotent;
        self
    }

    /// Sets how long a batch waits for more records.
    ///
    /// By default a batch is sent immediately if its partition has nothing in flight. Otherwise it
    /// waits for a response, for at most 5 ms. A single record is thus not delayed, and batches
    /// grow under load.
    pub fn linger(mut self, linger: Duration) -> Self {
        self.linger = Some(linger);
        self
    }

    /// Sets the maximum batch size in bytes before compression: 1 KiB to 16 MiB. Default: 256 KiB,
    /// or the topic's limit or the buffer size if smaller.
    ///
    /// A larger record gets its own batch.
    pub fn batch_bytes(mut self, bytes: usize) -> Self {
        self.batch_bytes = bytes.clamp(1024, RECORD_BYTES_MAX);
        self
    }

    /// Sets the compression codec. Default: none.
    pub fn compression(mut self, compression: Compression) -> Self {
        self.compression = compression;
        self
    }

    /// Sets the maximum number of in-flight batches per partition: 1 to 5. Default: 5.
    pub fn in_flight_max(mut self, batches: usize) -> Self {
        self.in_flight_max = batches.clamp(1, IN_FLIGHT_MAX);
        self
    }

    /// Sets the buffer size for undelivered records, in bytes. [`Producer::send`] waits while it is
    /// full. Default: 64 MiB.
    pub fn buffer_bytes(mut self, bytes: usize) -> Self {
        self.buffer_bytes = bytes.clamp(1024, Semaphore::MAX_PERMITS);
        self
    }

    /// Sets the time after which an undelivered record fails, including retries. Default: 120 s.
    pub fn delivery_timeout(mut self, timeout: Duration) -> Self {
        self.delivery_timeout = timeout;
        self
    }

    /// Builds the producer. An idempotent producer requests its id from the server.
    ///
    /// # Errors
    /// If the request times out.
    pub async fn build(self) -> Result<Producer> {
        let producer_id = if self.idempotent && self.acks != Acks::None {
            let reply: InitProducerReply = self
                .client
                .request(
                    "requesting a producer id",
                    Kind::InitProducer,
                    &InitProducer {},
                    RetryPolicy::Always,
                )
                .await?;
            Some(reply.producer_id as i64)
        } else {
            None
        };
        let config = SendConfig {
            in_flight_max: self.in_flight_max,
            linger: self.linger,
            delivery_timeout: self.delivery_timeout,
            batch_bytes: self.batch_bytes.min(self.buffer_bytes),
            compression: self.compression,
            producer_id,
        };
        let shared = Arc::new(Shared {
            client: self.client,
            partitioner: self.partitioner,
            acks: self.acks,
            config,
            topics: RwLock::default(),
            capacity: Arc::new(Semaphore::new(self.buffer_bytes)),
            buffer_bytes: self.buffer_bytes,
            waiting: AtomicUsize::new(0),
            inbox: Mutex::<Inbox>::default(),
            wake: Notify::new(),
            closing: AtomicBool::new(false),
            failure: Mutex::default(),
            delivered_records: AtomicU64::new(0),
            next_sink: AtomicU64::new(0),
            retired: Mutex::default(),
            epochs: Mutex::default(),
        });
        tokio::spawn(Sender::new(Arc::clone(&shared)).run());
        Ok(Producer { handle: Arc::new(Handle { shared }) })
    }
}
