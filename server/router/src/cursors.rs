//! The state of queries between and during their batches. No I/O: [`crate::queries`] drives it.
//!
//! A cursor lives on the core that received its first command. It holds nothing at the shard: its
//! position is a key, so it continues after a change of the leader.

mod cursor;
mod position;
mod scatter;
mod spill;
mod stream;
mod table;
#[cfg(test)]
mod tests;

pub use cursor::List;
pub(crate) use cursor::{Cursor, Input, OpenSubquery, Scope, WORKING_BYTES};
pub(crate) use position::Position;
pub(crate) use scatter::Scatter;
pub(crate) use spill::{BlockOperation, SpillFile, SpillJob};
pub(crate) use stream::{Coverage, SharedShard, Stream, Tracker, check_shards};
pub(crate) use table::{CursorId, CursorTable, Owner, not_found};
