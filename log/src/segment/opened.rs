//! An open segment and the keys under which it is cached.

use super::{
    file::SegmentFile,
    format::{BlockIndex, SegmentName},
};
use millpond_runtime::GroupId;
use std::rc::Rc;

/// A segment, open, with its blocks in order.
pub struct Opened {
    /// Cache key.
    pub key: Key,
    /// The file.
    pub file: Rc<SegmentFile>,
    /// Index of its valid blocks.
    pub index: Rc<Vec<BlockIndex>>,
}

/// Cache key of a segment: group, name and segment set id. The id distinguishes segments of the
/// same name before and after a snapshot install.
pub type Key = (GroupId, SegmentName, u64);
/// A block of a segment, by its position.
pub(super) type BlockKey = (Key, u64);
