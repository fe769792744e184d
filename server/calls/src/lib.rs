//! Call links: pipelined requests from a core to a core of another node, answered in any order.
//!
//! ```text
//!   handshake   | "MPCL" | oldest, newest version u32 | cluster u64 | called node u64 | class u8 |
//!   message     | length u32 | call id u64 | body |                              little-endian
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
pub use channel::{Head, Inbox, Message};
pub use outgoing::{CallError, Destination, Links};

use bytes::Buf;
use millpond_resources::Pool;
use millpond_runtime::{NodeId, Versions};

/// The first bytes of a call link.
pub const MAGIC: [u8; 4] = *b"MPCL";
/// The versions of the link's framing. A heartbeat as the first response selects version 4. Bodies
/// change without a new version, by the rules of [`millpond_shard::proto`].
const VERSIONS: Versions = Versions { oldest: 4, newest: 4 };

/// Memory that every call is assumed to take at both ends: its task and a small response.
pub const CALL_BYTES: usize = 4 << 10;
/// Size of a handshake.
pub const HANDSHAKE_BYTES: usize = 29;

/// The kind of requests that a link carries.
///
/// Each class has its own links and its own memory, so requests wait only behind those of their
/// class. No request needs a call of its own class to complete, so waiting cannot deadlock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallClass {
    /// A read at a shard.
    Read,
    /// A write at a shard, which must not wait behind large ones.
    SmallWrite,
    /// Any other write.
    LargeWrite,
    /// The next batch of a cursor, which may take calls of the class `Read`.
    Cursor,
    /// A request whose response holds no documents.
    Control,
    /// A step of a commit, which reads and writes may be waiting for.
    Commit,
    /// From another region: a read of a log, which may wait for records.
    RegionPull,
    /// From another region: a client's write, which may wait for calls of the class `RegionPull`.
    RegionWrite,
    /// From another region: a heartbeat or a vote.
    RegionControl,
    /// A read from another region, on its way to the node that leads the partition.
    RelayedPull,
    /// The same for a write.
    RelayedWrite,
    /// The same for a heartbeat or a vote.
    RelayedControl,
    /// From another region: a part of its journal, which requests of other classes wait for.
    RegionJournal,
    /// The same on its way to the leader, and the records that go into a journal or come from one.
    RelayedJournal,
}

impl CallClass {
    /// All classes, in the order of their numbers in a handshake.
    pub const ALL: [Self; 14] = [
        Self::Read,
        Self::SmallWrite,
        Self::LargeWrite,
        Self::Cursor,
        Self::Control,
        Self::Commit,
        Self::RegionPull,
        Self::RegionWrite,
        Self::RegionControl,
        Self::RelayedPull,
        Self::RelayedWrite,
        Self::RelayedControl,
        Self::RegionJournal,
        Self::RelayedJournal,
    ];

    /// Whether the calls are those of the replication between regions.
    pub fn is_for_regions(self) -> bool {
        self >= Self::RegionPull
    }

    /// Whether the two ends belong to different clusters.
    pub fn is_between_regions(self) -> bool {
        matches!(
            self,
            Self::RegionPull | Self::RegionWrite | Self::RegionControl | Self::RegionJournal
        )
    }

    /// Its part of the memory for serving calls, in sixteenths. The rest is for responses. The
    /// classes for regions divide a memory of their own.
    fn share(self) -> usize {
        match self {
            Self::SmallWrite | Self::LargeWrite => 4,
            Self::Read => 2,
            Self::Cursor | Self::Control | Self::Commit => 1,
            // Each read that waits for records takes [`CALL_BYTES`].
            Self::RegionPull | Self::RelayedPull => 3,
            Self::RegionWrite | Self::RelayedWrite | Self::RegionJournal | Self::RelayedJournal => {
                2
            }
            Self::RegionControl | Self::RelayedControl => 1,
        }
    }
}

/// Returns the bytes with which a link to `node` begins. Any node accepts a link between regions,
/// whose calls name their sender.
pub fn handshake(cluster: u64, node: NodeId, class: CallClass) -> Vec<u8> {
    let ids = if class.is_between_regions() { [0, 0] } else { [cluster, node.0] };
    let [cluster, node] = ids.map(u64::to_le_bytes);
    let [oldest, newest] = [VERSIONS.oldest, VERSIONS.newest].map(u32::to_le_bytes);
    [&MAGIC[..], &oldest, &newest, &cluster, &node, &[class as u8]].concat()
}

/// Returns the class of a link to `node` that begins with `received`, or why it is refused.
pub fn accept(received: &[u8], cluster: u64, node: NodeId) -> Result<CallClass, String> {
    const ADDRESS_AT: usize = 12;
    let (first, address) = received.split_at_checked(ADDRESS_AT).ok_or("it sent no handshake")?;
    let mut versions = &first[MAGIC.len()..];
    let theirs = Versions { oldest: versions.get_u32_le(), newest: versions.get_u32_le() };
    if theirs.common(VERSIONS).is_none() {
        return Err(format!("it supports {theirs} of call links, and this node {VERSIONS}"));
    }
    let is_named = |class: &CallClass| *address == handshake(cluster, node, *class)[ADDRESS_AT..];
    let class = CallClass::ALL.into_iter().find(is_named);
    class.ok_or_else(|| "its handshake is for another cluster, node or class of calls".into())
}

/// Memory for the calls that a core serves. A message larger than its pool takes the whole pool.
pub struct ServingPools {
    requests: [Pool; CallClass::ALL.len()],
    responses: Pool,
}

impl ServingPools {
    /// Divides `bytes` among the classes of a cluster, and `region_bytes` among those for regions.
    pub fn new(bytes: usize, region_bytes: usize) -> Self {
        let share = |class: CallClass| {
            class.share() * if class.is_for_regions() { region_bytes } else { bytes } / 16
        };
        let own = CallClass::ALL.into_iter().filter(|class| !class.is_for_regions());
        let responses = Pool::new(bytes - own.map(share).sum::<usize>());
        Self { requests: CallClass::ALL.map(|class| Pool::new(share(class))), responses }
    }

    /// The pool that holds requests until they are answered.
    pub fn requests(&self, class: CallClass) -> &Pool {
        &self.requests[class as usize]
    }

    /// The pool for unsent responses.
    pub fn responses(&self) -> &Pool {
        &self.responses
    }
}
