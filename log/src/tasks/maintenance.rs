//! Steps shared by the retention and compaction tasks.

use crate::{
    error::{LogError, Result},
    groups::Groups,
    log_dir::LogDir,
    retention::RETRY_MS,
    segment::{
        GroupSegments,
        group::{Sealed, Unsealed},
    },
    store::Store,
};
use millpond_runtime::GroupId;

/// Retry delay after a read error.
const RETRY_DAMAGED_MS: i64 = 10 * 60 * 1000;

/// Loads the active segment's index, which has the record timestamps, unless already loaded.
pub(crate) async fn load_active_index(
    log_dir: &LogDir,
    group: GroupId,
    segments: &GroupSegments,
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
pub(crate) async fn handle_result(
    log_dir: &LogDir,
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
            tracing::error!(group = group.0, %error, "{what} skipped a corrupt segment");
            log_dir.add_finding(group, &error);
        }
        Err(error) => log_dir.fail(&format!("{what} of group {group}: {error}")),
    }
    false
}

/// Returns the sealed segments of a group and a summary of its committed, unsealed records.
pub(crate) fn compaction_inputs(
    store: &Store,
    groups: &Groups,
    group: GroupId,
) -> Result<(Vec<Sealed>, Option<Unsealed>)> {
    let segments = store.get(group)?;
    let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
    let in_memory = g
        .tail
        .from(g.flushed.next_offset)
        .next()
        .filter(|first| first.next_offset <= g.high_watermark());
    let in_memory = in_memory.map(|first| Unsealed {
        bytes: g.tail.unflushed_bytes() as u64,
        since_ms: first.arrived_ms,
    });
    let active = segments.as_ref().and_then(|s| s.unsealed());
    let unsealed = match (active, in_memory) {
        (Some(a), Some(b)) => {
            Some(Unsealed { bytes: a.bytes + b.bytes, since_ms: a.since_ms.min(b.since_ms) })
        }
        (a, b) => a.or(b),
    };
    Ok((segments.map_or_else(Vec::new, |s| s.sealed()), unsealed))
}
