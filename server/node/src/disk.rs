//! Space on the disks of the data directory.

use crate::{Core, config::log_dir_name};
use millpond_runtime::Rt;
use millpond_wire::messages::DiskSpace;

impl Core {
    /// Space on the fullest file system that the log directories of this core are on. Measured now,
    /// so that a disk is reported as full before anything is written to it.
    pub async fn disk_space(&self) -> DiskSpace {
        let reserve_bytes = self.config.log.disk_reserve_bytes;
        let mut fullest: Option<DiskSpace> = None;
        for (log_dir, log, _) in self.log_dirs.iter() {
            // Disk errors are reported by the write path.
            let Ok(space) = self.rt.space(&self.config.data.join(log_dir_name(log_dir.0))).await
            else {
                continue;
            };
            let is_full = space.free < reserve_bytes || log.stats().disk_full;
            let disk = DiskSpace {
                free_bytes: space.free,
                total_bytes: space.total,
                reserve_bytes,
                is_full,
            };
            fullest = fuller(fullest, Some(disk));
        }
        fullest.unwrap_or_default()
    }
}

/// The fuller of two disks.
pub(crate) fn fuller(one: Option<DiskSpace>, other: Option<DiskSpace>) -> Option<DiskSpace> {
    [one, other].into_iter().flatten().min_by_key(|disk| (!disk.is_full, disk.free_bytes))
}
