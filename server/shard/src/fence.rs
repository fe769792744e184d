//! The end of the writes to a collection under one name.

use crate::time::CommitTime;

/// The record that has closed a shard, before its collection loses its name.
///
/// The catalog gives the collection a higher *generation* with each new name, and when the command
/// fails. The fence is ordered with all writes and binds later leaders: a write of this generation
/// or an earlier one precedes it, or is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The last generation that is closed.
    pub generation: u64,
    /// The time of the record. No change of these generations has a later commit time.
    pub time: CommitTime,
}
