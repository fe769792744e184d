//! Snapshots for replicas that need trimmed or compacted entries. A snapshot is a set of segment
//! files plus the log's state at its last entry ([`Manifest`]).
//!
//! - `take` flushes all committed entries and holds the segment files open.
//! - `receive` writes the files to a new directory beside the replica's and verifies each block.
//! - `install` switches to that directory with one journal frame. A crash leaves the old replica or
//!   the new one, and startup removes the unused directory.

mod install;
mod manifest;
mod receive;
mod take;

pub use install::Ready;
pub use manifest::{FILES_MAX, MANIFEST_BYTES_MAX, Manifest, SnapshotFile};
pub use receive::{Received, Receiving};
pub use take::Snapshot;
