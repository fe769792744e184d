//! Memory of executing commands. The node charges the documents that a query reads and returns.
//!
//! A command may run for as long as its client likes, so commands do not use the request pools of
//! the other protocols, and small commands never queue behind large ones.

use crate::limits::DECODE_FACTOR;
use millpond_resources::{MemoryPermit, Pool};

/// Memory of the futures that execute a command, in bytes.
const COMMAND_BYTES: usize = 4 * 1024;
/// Memory of a parsed statement and its result, in bytes.
const STATEMENT_BYTES: usize = 512;
/// The largest message that counts as small, in bytes.
const SMALL_BYTES_MAX: usize = 16 * 1024;

/// The pools of a core. At the limit, commands wait.
pub(crate) struct CommandPools {
    small: Pool,
    large: Pool,
    /// The most that one command is charged: more than half a pool, so that two such commands do
    /// not run together, and less than all, so that it need not wait for every slow query.
    charge_bytes_max: usize,
}

/// The memory of one command.
pub(crate) struct CommandMemory<'a> {
    pool: &'a Pool,
    permit: MemoryPermit,
}

impl CommandPools {
    pub(crate) fn new(bytes: usize) -> Self {
        let half = bytes / 2;
        Self { small: Pool::new(half), large: Pool::new(half), charge_bytes_max: half / 4 * 3 }
    }

    /// Waits for the memory to decode and execute a message of this size, whatever it holds.
    pub(crate) async fn take(&self, message_bytes: usize) -> CommandMemory<'_> {
        let pool = if message_bytes <= SMALL_BYTES_MAX { &self.small } else { &self.large };
        let bytes = COMMAND_BYTES + DECODE_FACTOR * message_bytes;
        CommandMemory { pool, permit: pool.take(bytes.min(self.charge_bytes_max)).await }
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.small.has_waiters() || self.large.has_waiters()
    }

    /// Bytes in use.
    pub(crate) fn used(&self) -> usize {
        self.small.used() + self.large.used()
    }
}

impl CommandMemory<'_> {
    /// Releases what a decoded command does not need.
    pub(super) fn shrink_to_command(&mut self, decompressed_bytes: usize, statements: usize) {
        let bytes = COMMAND_BYTES + decompressed_bytes + statements * STATEMENT_BYTES;
        self.pool.shrink(&mut self.permit, bytes);
    }

    /// Returns the permit to hold until a reply of this size is sent.
    pub(crate) fn shrink_to_reply(mut self, bytes: usize) -> MemoryPermit {
        self.pool.shrink(&mut self.permit, bytes);
        self.permit
    }
}
