//! The repository of a continuous backup: its objects, their format, and what they can restore.
//!
//! ```text
//!   repository              the descriptor: cluster, salt, and a check of the key
//!   data/<cut>-<random>     blocks of batches, of any logs
//!   cuts/<number>           what a cut has added; now and then a checkpoint, which lists everything
//! ```
//!
//! Objects never change. A cut names only objects that are durable, and only the first writer of a
//! cut's number succeeds. The crate does I/O only through [`Objects`]. Decision 0048 gives the
//! reasons, and `docs/format.md` the bytes.
//!
//! - [`objects`]: what a directory or a bucket must provide
//! - [`cipher`]: compresses, encrypts and authenticates; [`mod@format`]: the messages inside
//! - [`manifest`]: the state after all cuts, and the times that it can restore
//! - [`repository`]: opens one, and reads and writes cuts; [`reader`] reads the blocks of a log
//! - [`maintain`]: merges small extents, and finds the objects that nothing needs
//! - [`check`]: verifies a repository, and copies it
//! - [`status`]: what a cluster reports to its operators

mod check;
mod cipher;
mod error;
mod format;
mod maintain;
mod manifest;
mod objects;
mod reader;
mod repository;
pub mod status;
#[cfg(test)]
mod tests;

pub use check::{Progress, copy, verify};
pub use cipher::{Cipher, Key, new_key};
pub use error::{Error, Result, show_time};
pub use format::{Arrival, Block, Cut, Drill, Extent, Generation, ObjectId, Point};
pub use maintain::{Merged, Unchecked, garbage, merge, plan_merge};
pub use manifest::{Manifest, Moment};
pub use objects::{Listed, MemoryObjects, Objects, Reply};
pub use reader::{Frame, Reader};
pub use repository::Repository;
