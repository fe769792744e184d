//! The tag by which an incarnation of the store is matched with a log after a restart.

use bytes::Bytes;
use millpond_log::Log;
use millpond_raft::RaftId;
use millpond_runtime::{GroupId, Offset};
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
    /// Whether the log had lost its start, and with it the documents of a retired shard.
    is_trimmed: bool,
}

impl Owner {
    pub(super) fn of(
        log: &Log,
        group: GroupId,
        replica: impl Fn() -> Option<RaftId>,
    ) -> Option<Self> {
        let (installs, is_trimmed) = (log.installs(group)?, log.start_offset(group)? > Offset(0));
        let installed_by = if installs > 0 { replica() } else { None };
        Some(Self { group, installs, installed_by, is_trimmed })
    }
}

impl Wire for Owner {
    fn put(&self, out: &mut Vec<u8>) {
        self.group.0.put(out);
        self.installs.put(out);
        self.installed_by.put(out);
        out.extend(self.is_trimmed.then_some(1));
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let group = GroupId(Wire::take(input)?);
        let (installs, installed_by) = (Wire::take(input)?, Wire::take(input)?);
        let is_trimmed = !input.is_empty() && u8::take(input)? == 1;
        Ok(Self { group, installs, installed_by, is_trimmed })
    }
}
