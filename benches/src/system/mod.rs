//! The traits through which the harness drives a system under test.
//!
//! [`native`] implements them for Millpond's own protocol. Another system needs a sibling module
//! that implements the same three traits.
//!
//! ```text
//!   System ── create / drop a topic
//!     ├── producer(spec): one connection    put(slot) ... ── receive_acks() ──> freed slots
//!     └── consumer(spec): one connection    next() ──> bytes, records, stamps
//! ```
//!
//! The load generator controls timing: a producer neither delays sends nor measures them. Batches
//! are built before the run ([`crate::batches`]), so the generator takes little CPU from a server
//! on the same machine.

pub mod native;

use crate::batches::Shape;
use anyhow::Result;
use std::{rc::Rc, time::Instant};

/// A topic to create for a run.
#[derive(Clone, Debug)]
pub struct Topic {
    /// The topic name.
    pub name: String,
    /// Partitions.
    pub partitions: usize,
}

/// Acknowledgement level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// All required replicas have synced the batch.
    Synced,
    /// The leader has the batch in memory.
    Leader,
}

/// The position of a connection among all connections of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionIndex {
    /// The connection's number, from 0.
    pub number: usize,
    /// Total number of connections, at least 1.
    pub total: usize,
}

/// Configuration of a producer connection.
#[derive(Clone, Debug)]
pub struct ProducerSpec {
    /// The position of this connection in the workload.
    pub index: ConnectionIndex,
    /// The topics to write to.
    pub topics: Vec<Topic>,
    /// The shape of the batches.
    pub shape: Rc<Shape>,
    /// Acknowledgement level.
    pub acks: Acks,
    /// Batches carry a producer's id and sequences.
    pub idempotent: bool,
    /// Write the intended send time into each batch, in ns since this moment.
    pub stamp_since: Option<Instant>,
}

/// The read mode of a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadMode {
    /// Reads new records from the end of the log.
    Tail,
    /// Reads once at full speed, from the start to the current end.
    Once {
        /// Whether to request replay priority, which yields to live traffic.
        background: bool,
    },
    /// Reads from the start to the current end repeatedly.
    Repeat {
        /// Whether to request replay priority, which yields to live traffic.
        background: bool,
    },
}

/// Configuration of a consumer connection.
#[derive(Clone, Debug)]
pub struct ConsumerSpec {
    /// The position of this connection in the workload.
    pub index: ConnectionIndex,
    /// The topics to read.
    pub topics: Vec<Topic>,
    /// The read mode.
    pub reading: ReadMode,
    /// Bytes per fetch.
    pub fetch_bytes: usize,
    /// Check the checksum of every batch.
    pub verify: bool,
    /// If set, extracts the send times from batches of this shape, as written with
    /// [`ProducerSpec::stamp_since`].
    pub stamps_of: Option<Rc<Shape>>,
}

/// The response to a produced batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    /// The slot passed to `put`, which is now free.
    pub slot: usize,
    /// False if the system rejected the batch as overloaded.
    pub accepted: bool,
}

/// Result of one fetch.
#[derive(Clone, Debug, Default)]
pub struct Chunk {
    /// Records.
    pub records: u64,
    /// Bytes of batches as stored.
    pub bytes: u64,
    /// The time at which the request was sent; `None` if there was no request.
    pub requested_at: Option<Instant>,
    /// Intended send times, one per batch, in ns.
    pub stamps: Vec<u64>,
    /// Whether there is nothing left to read.
    pub finished: bool,
}

/// A system under test. Futures run on one thread.
pub trait System: Clone + Send + Sync + 'static {
    /// A producer connection.
    type Producer: Producer + 'static;
    /// A consumer connection.
    type Consumer: Consumer + 'static;

    /// Returns the system's name and version for the report.
    fn describe(&self) -> impl Future<Output = Result<String>>;

    /// Creates an empty topic that is ready for use.
    fn create(&self, topic: &Topic) -> impl Future<Output = Result<()>>;

    /// Deletes a topic.
    fn delete(&self, topic: &Topic) -> impl Future<Output = Result<()>>;

    /// Opens a producer connection.
    fn producer(&self, spec: ProducerSpec) -> impl Future<Output = Result<Self::Producer>>;

    /// Opens a consumer connection.
    fn consumer(&self, spec: ConsumerSpec) -> impl Future<Output = Result<Self::Consumer>>;
}

/// A producer connection.
pub trait Producer {
    /// Returns the number of partitions that this connection writes to; at least 1.
    fn partition_count(&self) -> usize;

    /// Queues a batch for a partition. `slot` is returned with its ack; `intended` is its scheduled
    /// send time.
    ///
    /// # Errors
    /// If the connection is broken.
    fn put(&mut self, slot: usize, partition: usize, intended: Instant) -> Result<()>;

    /// Sends queued batches, waits for at least one ack and appends the acks to `acks`.
    ///
    /// Waits forever if nothing is in flight. Cancel safe: dropping the future loses neither bytes
    /// nor acks.
    fn receive_acks(&mut self, acks: &mut Vec<Ack>) -> impl Future<Output = Result<()>>;

    /// Returns the number of records and bytes per batch.
    fn batch(&self) -> (u64, u64);
}

/// A consumer connection.
pub trait Consumer {
    /// Fetches the next data into `chunk`.
    fn next(&mut self, chunk: &mut Chunk) -> impl Future<Output = Result<()>>;
}
