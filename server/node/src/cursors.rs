//! The state of queries between and during their batches. No I/O: [`crate::documents`] drives it.
//!
//! A cursor lives on the core that received its first command. It holds nothing at the shard: its
//! position is a key, so it continues after a change of the leader.

mod budget;
mod cursor;
mod position;
mod scatter;
mod seen;
mod spill;
mod stream;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use budget::{Activity, Budget, Charge};
pub use cursor::List;
pub(crate) use cursor::{Cursor, Input, OpenSubquery, Scope, WORKING_BYTES, bytes_of};
pub(crate) use position::Position;
pub(crate) use scatter::{Order, Scatter};
pub(crate) use seen::SeenIds;
pub(crate) use spill::{BlockOperation, SpillFile, SpillJob};
pub(crate) use stream::{Coverage, SharedShard, Stream, Tracker, check_shards};
pub(crate) use table::{CursorId, CursorTable, Owner, not_found};
