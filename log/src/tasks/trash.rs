//! Empties the [`crate::trash`] at a limited rate.

use crate::log_dir::LogDir;
use millpond_runtime::{Rt, Space};
use std::{path::Path, rc::Rc, time::Duration};

/// Pause between two truncation steps.
const PAUSE: Duration = Duration::from_millis(20);
/// The disk is nearly full if the free space is below its size divided by this.
const FREE_ONE_IN: u64 = 10;
/// The disk is also nearly full if the free space is below this multiple of the reserve.
const FREE_RESERVES: u64 = 4;
/// Freeing this many bytes is charged to the budget like writing one.
const FREED_PER_BYTE: u64 = 8;

/// Deletes queued files until the log stops. The next startup resumes the rest.
pub(crate) async fn run(log_dir: Rc<LogDir>) {
    let trash = log_dir.store.cache().trash();
    let stopping = || log_dir.stopping();
    trash.resume(&log_dir.dir, stopping).await;
    while !stopping() {
        let (changed, closing) = (trash.changed(), log_dir.closing.notified());
        let pause = async |bytes| throttle(&log_dir, trash.dir(), bytes).await;
        if !trash.delete_next(stopping, pause).await {
            futures_lite::future::or(changed, closing).await;
        }
    }
}

/// Pauses in proportion to the freed `bytes`, unless the disk of `dir` is nearly full.
async fn throttle(log_dir: &LogDir, dir: &Path, bytes: u64) {
    let config = log_dir.config();
    let reserves = config.disk_reserve_bytes.saturating_mul(FREE_RESERVES);
    let enough = |space: Space| space.free >= (space.total / FREE_ONE_IN).max(reserves);
    if log_dir.rt.space(dir).await.is_ok_and(enough) {
        log_dir.sleep_or_close(PAUSE.mul_f64(bytes as f64 / config.trash_step_bytes as f64)).await;
        log_dir.budget().spend(bytes / FREED_PER_BYTE, || log_dir.stopping()).await;
    }
}
