//! Codec for Kafka's wire protocol: decodes requests and encodes responses.
//!
//! ```text
//!   | len i32 | request header | request body |
//!   | len i32 | response header | response body |
//! ```
//!
//! This crate is pure: it has no access to sockets, topics or groups. Client input never causes a
//! panic, and no declared length is allocated before its bytes arrive. Record batches pass through
//! as slices in both directions, neither copied nor parsed; `millpond-batch` parses them.
//!
//! The hot-path and bootstrap messages have handwritten codecs: [`produce`], [`fetch`],
//! [`metadata`], [`api_versions`]. All other requests are decoded by the `kafka-protocol` crate,
//! which trusts lengths, so [`guard`] validates them first.
//!
//! Bytes after the last field of a body are ignored, as in Kafka. librdkafka (up to at least 2.16)
//! sends three extra bytes in a Metadata request for all topics, which pattern subscriptions use.
//!
//! Modules, in reading order:
//! - [`frame`]: the length prefix
//! - [`read`] and [`write`](mod@write): primitive types
//! - [`table`]: arrays decoded in place
//! - [`versions`]: supported APIs
//! - [`header`]: request and response headers
//! - [`api_versions`], [`metadata`], [`produce`], [`fetch`]: handwritten messages
//! - `topic`: types shared by Produce and Fetch
//! - [`consumer`]: the embedded consumer protocol
//! - [`guard`] and `schema`: validation of all other requests

pub mod api_versions;
pub mod consumer;
mod error;
pub mod fetch;
pub mod frame;
pub mod guard;
pub mod header;
pub mod metadata;
pub mod produce;
pub mod read;
mod schema;
pub mod table;
#[cfg(test)]
mod testing;
mod topic;
pub mod versions;
pub mod write;

pub use error::WireError;
pub use header::{Request, RequestHeader, ResponseBody, response};
pub use read::{Reader, StrBytes, TopicId};
pub use table::{Element, Table};
pub use topic::{CurrentLeader, NodeEndpoint, TopicKey};
pub use versions::Api;
pub use write::Writer;
