//! Sealed history of a group: files of compressed blocks, indexed by offset and by time.
//!
//! ```text
//!   | header, one block of 4 KiB | chunk | chunk | ... | footer |
//!   chunk: | block header, data | block header, data | ... | list of blocks, to a whole 4 KiB |
//! ```
//!
//! A chunk is the output of one flush run, with one sync. The newest segment of a group is active,
//! and the journal records its valid length. All others are sealed with a footer that holds the
//! index. Valid data is never overwritten.
//!
//! - [`mod@format`]: on-disk layout
//! - [`chunk`]: encoding entries into blocks
//! - [`list`]: block lists of chunks
//! - [`mod@file`]: one segment file
//! - `cache`, `opened`, `lru`, `readahead`: open files and cached blocks
//! - `read_limiter`: bounding concurrent reads
//! - [`group`]: all segments of a group
//! - `read`, `indexed`, `terms`: lookup by offset or time, by Raft index and by term
//! - [`compact`], `key_offset_map`, `outcomes`: key compaction
//! - `dead`: compaction of collections
//! - `output`: the segment that either compaction writes
//! - `point`: reading one batch
//! - [`inspect`]: human-readable dumps

pub mod cache;
pub mod chunk;
pub mod compact;
pub(crate) mod dead;
pub mod file;
pub mod format;
pub mod group;
mod indexed;
pub mod inspect;
mod key_offset_map;
pub mod list;
mod lru;
pub mod opened;
mod outcomes;
mod output;
mod point;
mod read;
pub(crate) mod read_limiter;
mod readahead;
mod terms;

pub use cache::SegmentCache;
pub use chunk::{Chunk, encode_chunk};
pub use format::{BlockIndex, SegmentHeader, SegmentName};
pub use group::GroupSegments;
pub use outcomes::Outcomes;
pub(crate) use read::{first_at, may_reach};

#[cfg(test)]
mod tests;
mod verify;
