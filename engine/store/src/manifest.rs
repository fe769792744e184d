//! The manifest: a file of edits that lists the tables and the flushed incarnations.
//!
//! ```text
//! block 0: file header | block 1: mark | frames of edits, each starting at a block
//! ```
//!
//! An edit is appended and synced. Then the *mark* is overwritten with the new length and synced,
//! and only then does the edit take effect. An invalid frame is therefore a torn write if it is
//! after the mark, and damage if it is before. If the mark is torn, all edits are complete.

pub(crate) mod file;
pub(crate) mod record;
pub(crate) mod replay;

use millpond_runtime::limits::BLOCK_BYTES;

pub(crate) const MAGIC: [u8; 4] = *b"MPM1";
pub(crate) const NAME: &str = "manifest";
/// The name of a new manifest until it is complete.
pub(crate) const TEMPORARY_NAME: &str = "manifest.tmp";
const MARK_POSITION: u64 = BLOCK_BYTES as u64;
const FIRST_EDIT_POSITION: u64 = 2 * BLOCK_BYTES as u64;
