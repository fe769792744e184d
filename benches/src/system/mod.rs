//! The connections through which the load generator drives a server.
//!
//! This module has their settings and results; [`native`] speaks Millpond's own protocol.
//!
//! ```text
//!   Native ── create / delete a topic
//!     ├── producer(spec): one connection    put(slot) ... ── receive_acks() ──> freed slots
//!     └── consumer(spec): one connection    fetch() ──> bytes, records, stamps
//! ```
//!
//! The load generator controls timing: a producer neither delays sends nor measures them. Batches
//! are built before the run ([`crate::batches`]), so the generator takes little CPU from a server
//! on the same machine.

pub(crate) mod native;

use crate::batches::Shape;
use std::{rc::Rc, time::Instant};

/// A topic to create for a run.
#[derive(Clone, Debug)]
pub(crate) struct Topic {
    /// The topic name.
    pub name: String,
    /// Partitions.
    pub partitions: usize,
}

/// Acknowledgement level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Acks {
    /// All required replicas have synced the batch.
    Synced,
    /// The leader has the batch in memory.
    Leader,
}

/// The position of a connection among all connections of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionIndex {
    /// The connection's number, from 0.
    pub number: usize,
    /// Total number of connections, at least 1.
    pub total: usize,
}

/// Configuration of a producer connection.
#[derive(Clone, Debug)]
pub(crate) struct ProducerSpec {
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
pub(crate) enum ReadMode {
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
pub(crate) struct ConsumerSpec {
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
pub(crate) struct Ack {
    /// The slot passed to `put`, which is now free.
    pub slot: usize,
    /// False if the system rejected the batch as overloaded.
    pub accepted: bool,
}

/// Result of one fetch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Chunk {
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
