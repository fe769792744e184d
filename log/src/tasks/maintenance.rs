//! Steps shared by the retention and compaction tasks.

use crate::{
    error::{LogError, Result},
    log_dir::LogDir,
    retention::RETRY_MS,
    segment::GroupSegments,
};
use millpond_runtime::{GroupId, Rt};

/// Retry delay after a read error.
const RETRY_DAMAGED_MS: i64 = 10 * 60 * 1000;

/// Loads the active segment's index, which has the record timestamps, unless already loaded.
pub(crate) async fn load_active_index<R: Rt>(
    log_dir: &LogDir<R>,
    group: GroupId,
    segments: &GroupSegments<R>,
) -> Result<()> {
    if !segments.needs_index_load() {
        return Ok(());
    }
    match log_dir.record_read_error(group, segments.open_active().await) {
        // It was trimmed meanwhile.
        Err(LogError::Io(error)) if error.is_not_found() => Ok(()),
        read => read.map(|_| ()),
    }
}

/// Returns the retry delay for an error.
pub(crate) fn retry_after_ms(error: &LogError) -> i64 {
    if matches!(error, LogError::Full { .. }) || error.is_disk_full() {
        RETRY_MS
    } else {
        RETRY_DAMAGED_MS
    }
}

/// Handles the result of retention or compaction. Returns true if the log has stopped.
pub(crate) async fn handle_result<R: Rt>(
    log_dir: &LogDir<R>,
    group: GroupId,
    what: &str,
    done: Result<()>,
) -> bool {
    match done {
        // A damaged replica will be dropped and rebuilt.
        Ok(())
        | Err(LogError::UnknownGroup { .. } | LogError::Full { .. } | LogError::Damaged { .. }) => {
        }
        Err(LogError::Stopped { .. }) => return true,
        Err(error) if error.is_disk_full() => log_dir.check_disk_space().await,
        Err(error @ LogError::Corrupt { .. }) => {
            tracing::error!(group = group.0, %error, "{what} skipped a corrupt segment")
        }
        Err(error) => log_dir.fail(&format!("{what} of group {group}: {error}")),
    }
    false
}
