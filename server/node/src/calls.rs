//! Call links: pipelined requests from a core to a core of another node, answered in any order.
//!
//! ```text
//!   handshake   | "MPCL" | version u32 | cluster u64 | called node u64 |
//!   message     | length u32 | call id u64 | body            |     little-endian
//! ```
//!
//! Bodies are opaque here. A message with id 0 is a heartbeat: both ends send them, and close a
//! link that is silent. The called node accepts a handshake with its first heartbeat. No request is
//! sent before it, so a call to a node that is down is known to have had no effect.
//!
//! A receiver reads a body only once it has memory for it, and TCP passes that pressure on.

mod channel;
mod outgoing;
#[cfg(test)]
mod tests;

pub use channel::Channel;
pub(crate) use channel::{Inbox, Message};
pub(crate) use outgoing::{CallError, Destination, Links};

use crate::budget::Pool;
use millpond_runtime::NodeId;

/// The first bytes of a call link.
pub const MAGIC: [u8; 4] = *b"MPCL";
/// Version of the messages and their bodies.
const VERSION: u32 = 1;

/// Memory that every call is assumed to take at both ends: its task and a small response.
pub(crate) const CALL_BYTES: usize = 4 << 10;
/// Requests up to this size share no memory with larger ones.
const SMALL_REQUEST_BYTES: usize = 16 << 10;

/// Returns the bytes with which a link to `node` begins.
pub(crate) fn handshake(cluster: u64, node: NodeId) -> Vec<u8> {
    [&MAGIC[..], &VERSION.to_le_bytes(), &cluster.to_le_bytes(), &node.0.to_le_bytes()].concat()
}

/// Memory for the calls that a core serves. A message larger than its pool takes the whole pool.
pub(crate) struct ServingPools {
    small_requests: Pool,
    large_requests: Pool,
    responses: Pool,
}

impl ServingPools {
    pub(crate) fn new(bytes: usize) -> Self {
        let third = || Pool::new(bytes / 3);
        Self { small_requests: third(), large_requests: third(), responses: third() }
    }

    /// The pool that holds a request of this size until it is answered. They are separate so that a
    /// large write does not wait for the end of every running query.
    pub(crate) fn for_request(&self, bytes: usize) -> &Pool {
        if bytes <= SMALL_REQUEST_BYTES { &self.small_requests } else { &self.large_requests }
    }

    /// The pool for unsent responses.
    pub(crate) fn responses(&self) -> &Pool {
        &self.responses
    }
}
