//! The Millpond client: produce, consume, replay, store documents and administer, on tokio.
//!
//! A [`Client`] connects to the servers and creates the other types: [`Producer`], [`Consumer`],
//! [`Replay`], [`Collection`] and [`Admin`]. Every [`Error`] reports whether the operation took
//! effect ([`Error::effect`]) and how to recover ([`Error::advice`]).
//!
//! Modules, in reading order; each uses only those before it:
//!
//! - [`error`], `backoff`: errors and retry delays
//! - `tls`, `login`: encryption and authentication
//! - `conn`: a single connection and its handshake
//! - `pool`: the connections and sessions of operations on documents
//! - `metadata`, [`client`]: the metadata cache and request routing
//! - `isolation`: isolation levels and the filtering of aborted transactions
//! - [`admin`], `activity`, [`producer`]: administration, monitoring and writing
//! - `fetch`, `position`: prefetching and start positions
//! - [`replay`], [`consumer`]: reading
//! - [`collection`]: documents, queries and transactions
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the client lives in the application's tokio runtime, with its clock and its sockets"
)]

/// The README's example compiles.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;

mod activity;
pub mod admin;
mod backoff;
pub mod client;
pub mod collection;
mod conn;
pub mod consumer;
pub mod error;
mod fetch;
mod import;
mod isolation;
mod login;
mod metadata;
mod nearest;
mod pool;
mod position;
pub mod producer;
pub mod replay;
mod routes;
mod tls;

pub use activity::{Activity, SlowQuery};
pub use admin::{Admin, FoundOffset, NewTopic, OffsetSpec, setting};
/// The types and macros of documents, in the version that [`Collection`] uses.
pub use bson;
pub use client::{Client, ClientBuilder, PORT_DEFAULT};
pub use collection::{Collection, Cursor, ReturnDocument, Transaction};
pub use consumer::{Consumer, ConsumerBuilder, Rebalance, TopicPartition};
pub use error::{Effect, Error, Result};
pub use fetch::{
    OffsetReset,
    record::{ConsumerRecord, RecordBatch},
};
pub use isolation::Isolation;
pub use millpond_batch::{Compression, HeaderRef, Record};
/// Protocol messages, including the types returned by [`Admin`].
pub use millpond_wire::messages;
pub use millpond_wire::messages::{Acks, Code};
pub use position::Position;
pub use producer::{
    Choice, Delivered, Delivery, Partitioner, Producer, ProducerBuilder, ProducerRecord,
    partition_of_key,
};
pub use replay::{Replay, ReplayBatches, ReplayMerged, ReplayRecords};
pub use tls::Tls;
