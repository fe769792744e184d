//! Faults that a simulation can inject.
//!
//! Even without a plan, a crash keeps, drops or tears unsynced data, tasks run in any order, and
//! streams arrive in chunks of any size: the contract of [`crate::rt`] allows this. The plan adds
//! hardware faults. Each is counted in [`super::Sim::coverage`] under the name given in its field's
//! documentation.

use std::time::Duration;

/// Probabilities of faults, each between 0 (never) and 1 (always).
#[derive(Clone, Debug, Default)]
pub struct FaultPlan {
    /// Per read: one sector goes bad and returns EIO until rewritten (`read_error`).
    pub read_error: f64,
    /// Per write: returns EIO and leaves any mix of old and new sectors (`write_error`).
    pub write_error: f64,
    /// Per sync: returns EIO (`sync_error`). A file loses its dirty data, and the next sync
    /// succeeds. For a directory, either the next sync covers the changes or the file system is
    /// read-only until remounted (`file_system_read_only`).
    pub sync_error: f64,
    /// Per write: lands a few blocks away and reports success (`misdirected_write`).
    pub misdirected_write: f64,
    /// Per disk operation: stalls for up to ten seconds (`disk_stall`).
    pub disk_stall: f64,
    /// Per crash: one bit of a durable file flips (`bit_rot`).
    pub bit_rot: f64,
    /// Per crash: a synced directory entry disappears (`lost_name`).
    pub lost_name: f64,
    /// Per wall clock read: the clock jumps by up to an hour in either direction (`wall_jump`).
    pub wall_jump: f64,
    /// Maximum relative drift of a node's monotonic clock in either direction, chosen at each start
    /// (`mono_drift`).
    pub mono_drift: f64,
    /// Per poll: the core first pauses for up to 100 ms (`core_pause`).
    pub core_pause: f64,
    /// Per chunk sent: the connection is reset (`conn_reset`).
    pub conn_reset: f64,
    /// Per chunk sent: the link stalls for up to two seconds (`link_clog`).
    pub link_clog: f64,
    /// Per chunk sent: one bit flips in transit (`stream_bit_flip`).
    pub stream_bit_flip: f64,
}

impl FaultPlan {
    /// A plan without faults.
    #[must_use]
    pub fn none() -> Self {
        Self::default()
    }

    /// Faults that a node must survive without an operator: slow disks, clock skew, paused cores,
    /// bad links.
    #[must_use]
    pub fn survivable() -> Self {
        Self {
            disk_stall: 0.001,
            wall_jump: 0.01,
            mono_drift: 0.05,
            core_pause: 0.0005,
            conn_reset: 0.0005,
            link_clog: 0.002,
            ..Self::default()
        }
    }

    /// All faults. A node may halt but must not return wrong results.
    #[must_use]
    pub fn everything() -> Self {
        Self {
            read_error: 0.002,
            write_error: 0.002,
            sync_error: 0.002,
            misdirected_write: 0.001,
            bit_rot: 0.2,
            lost_name: 0.05,
            stream_bit_flip: 0.0005,
            ..Self::survivable()
        }
    }
}

/// A one-shot disk fault that a test injects into the next matching operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// A sector of the next read goes bad (EIO until it is written again).
    ReadError,
    /// The next write fails with EIO and leaves any mixture of old and new sectors.
    WriteError,
    /// The next sync fails with EIO: of a file, it drops what was dirty; of a directory, see
    /// [`FaultPlan::sync_error`].
    SyncError,
    /// The next directory sync fails with EIO; its changes stay visible, but no later sync covers
    /// them. No known file system does this. Code that recognises stale names tolerates it.
    DirChangesDropped,
    /// The next write fails with ENOSPC.
    NoSpace,
    /// The next write lands this many blocks away; never before block 0.
    Misdirected {
        /// Blocks; negative: nearer to the beginning.
        blocks: i64,
    },
    /// The next operation takes this much longer.
    Stall(Duration),
}

/// The kinds of operation that a [`DiskFault`] can apply to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskOp {
    Read,
    Write,
    Sync,
    Name,
}

impl DiskFault {
    pub(crate) fn fits(self, op: DiskOp) -> bool {
        match self {
            Self::ReadError => op == DiskOp::Read,
            Self::WriteError | Self::NoSpace | Self::Misdirected { .. } => op == DiskOp::Write,
            Self::SyncError | Self::DirChangesDropped => op == DiskOp::Sync,
            Self::Stall(_) => true,
        }
    }
}
