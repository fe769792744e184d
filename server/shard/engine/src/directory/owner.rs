//! The tag by which an incarnation of the store is matched with a log after a restart.

use bytes::Bytes;
use millpond_raft::RaftId;
use millpond_runtime::GroupId;
use millpond_shard::{Malformed, Wire};

/// The log that an incarnation was built from.
///
/// A log from a snapshot may lack deletes that an older incarnation has not applied. A log that
/// never installed a snapshot has received every record, whichever replica it belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) group: GroupId,
    pub(super) installs: u32,
    /// The replica that installed the snapshots. A replacement counts them from 0 again.
    installed_by: Option<RaftId>,
}

impl Owner {
    pub(super) fn new(group: GroupId, installs: u32, replica: impl Fn() -> Option<RaftId>) -> Self {
        Self { group, installs, installed_by: if installs > 0 { replica() } else { None } }
    }
}

impl Wire for Owner {
    fn put(&self, out: &mut Vec<u8>) {
        self.group.0.put(out);
        self.installs.put(out);
        self.installed_by.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let group = GroupId(Wire::take(input)?);
        Ok(Self { group, installs: Wire::take(input)?, installed_by: Wire::take(input)? })
    }
}
