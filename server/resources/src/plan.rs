//! The division of a core's memory.

use millpond_runtime::limits::FRAME_BYTES_MAX;

/// Maximum size of a fetch, in bytes; a single batch may exceed it.
pub const FETCH_BYTES_MAX: usize = 8 << 20;

/// Division of a core's memory, in bytes. All budgets are per core except the tail and the store,
/// which are per log directory.
///
/// Each budget has an owner that tracks usage and defines the behaviour at the limit. The
/// remainder, 9/64, is a reserve for untracked memory: journal commits, segment reads and
/// compaction, the one batch being decompressed for validation, tables, and allocator overhead.
///
/// The budgets from `store` on are for documents, and cost a cluster without collections nothing.
/// With the first collection, they get half of `tail`, `forwarding` and `fetch_responses`, and
/// 9/128 from the reserve.
///
/// A command on documents may hold `requests`, `calls` and `fetch_responses` while it waits at a
/// shard for `document_loads` or `pending_writes`. The holder of `document_loads` waits for no other
/// pool. `pending_writes` is held until `tail` and then `store` accept the change; flushes free these
/// without a pool. A task waits for `queries` or `statements` only before it takes these.
///
/// When the cluster becomes a region, `regions` gets half of `connections`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryPlan {
    /// Tail of each log directory. At the limit, producers wait.
    pub tail: usize,
    /// Connections, of a fixed size each. At the limit, new ones are refused.
    pub connections: usize,
    /// Receive buffers, excluding the first bytes of each. At the limit, a frame waits.
    pub receiving: usize,
    /// Batches being forwarded to another core. At the limit, producers wait.
    pub forwarding: usize,
    /// Unsent fetch responses. At the limit, fetches wait.
    pub fetch_responses: usize,
    /// Executing requests and their unsent responses. At the limit, requests queue.
    pub requests: usize,
    /// Fetches that wait for records. At the limit, a fetch polls instead.
    pub waits: usize,
    /// Requests queued behind others on their connection. At the limit, reading from the connection
    /// pauses.
    pub queued: usize,
    /// Members and committed offsets of consumer groups. At the limit, new ones are refused.
    pub groups: usize,
    /// Kafka fetch sessions. At the limit, clients fall back to full fetch requests.
    pub sessions: usize,
    /// Memtables and cache of each log directory's store. At the limit, writes wait for a flush.
    pub store: usize,
    /// Changes of documents that are not applied yet. At the limit, writes wait.
    pub pending_writes: usize,
    /// Large documents that scans are reading from the log. At the limit, scans wait.
    pub document_loads: usize,
    /// Sorts, groups and cursors. At the limit, they spill or wait.
    pub queries: usize,
    /// The parsed form of large updates and deletes. At the limit, they wait.
    pub statements: usize,
    /// Requests and responses of calls between nodes.
    pub calls: usize,
    /// Executing commands of MongoDB's protocol. At the limit, commands wait.
    pub commands: usize,
    /// Calls and pages of records between regions. At the limit, they wait.
    pub regions: usize,
}

impl MemoryPlan {
    /// Sum of the budgets without collections, including the tails of `log_dirs` log directories.
    #[must_use]
    pub fn total(&self, log_dirs: usize) -> usize {
        let Self {
            tail,
            connections,
            receiving,
            forwarding,
            fetch_responses,
            requests,
            waits,
            queued,
            groups,
            sessions,
            ..
        } = *self;
        tail * log_dirs
            + connections
            + receiving
            + forwarding
            + fetch_responses
            + requests
            + waits
            + queued
            + groups
            + sessions
    }

    /// Sum of the budgets once a collection exists, for `log_dirs` log directories.
    #[must_use]
    pub fn total_with_documents(&self, log_dirs: usize) -> usize {
        let halved = self.tail * log_dirs + self.forwarding + self.fetch_responses;
        let per_core = self.pending_writes
            + self.document_loads
            + self.queries
            + self.statements
            + self.calls
            + self.commands;
        self.total(log_dirs) - halved / 2 + self.store * log_dirs + per_core
    }

    /// Maximum frame size, excluding the length prefix. Half of the receive budget is reserved for
    /// one frame that overflows the other half.
    #[must_use]
    pub fn frame_bytes_max(&self) -> usize {
        FRAME_BYTES_MAX.min(self.receiving / 2)
    }

    /// Returns the size of each of the four pools for regions: those of the pages that are unsent,
    /// received and relayed, and that of forwarded batches.
    #[must_use]
    pub fn region_pool_bytes(&self) -> usize {
        self.regions / 8
    }

    /// Maximum size of a fetch response, chosen so that several fit in the budget. A single batch
    /// may exceed it.
    #[must_use]
    pub fn fetch_bytes_max(&self) -> usize {
        FETCH_BYTES_MAX.min(self.fetch_responses / 8)
    }
}
