//! Spills unflushed entries from memory, and reads them back from the journal.
//!
//! A read takes no lock. Its entries may be flushed or trimmed, and their file recycled, while it
//! runs. The read then fails its checks, and the caller looks the entries up again.

use crate::{
    entry::Entry,
    error::Result,
    join_all::join_all,
    journal::{
        format::{FrameHead, FrameKind},
        layout::Class,
        read::{Span, spans},
    },
    log_dir::LogDir,
    tail::TailEntry,
};
use millpond_runtime::{GroupId, Rt};

/// Bytes that are read at once, which a journal commit may have to wait for.
const WAVE_BYTES: u64 = 256 << 10;
/// The same under bulk load, where each wave waits for a commit of about this size.
const BULK_WAVE_BYTES: u64 = 4 << 20;
/// Maximum number of concurrent reads in a wave.
const WAVE_READS_MAX: usize = 64;

/// Spills entries of deferred groups while the tail is short of memory.
pub(crate) fn spill(log_dir: &LogDir) {
    while log_dir.must_spill() {
        let synced_end = log_dir.journal.state.borrow().synced_end;
        let Some((group, last)) = log_dir.groups.borrow_mut().spill_next(synced_end) else {
            return;
        };
        let is_commit_known = {
            let groups = log_dir.groups.borrow();
            let replica = groups.get(group).and_then(|g| g.replica.as_ref());
            replica.is_none_or(|replica| last <= replica.hard.commit)
        };
        if !is_commit_known {
            let head =
                FrameHead { index: last, ..FrameHead::control(FrameKind::CommitIndex, group) };
            // Without this frame, recovery merely needs more memory.
            let _ = log_dir.put_control_with(Class::Control, head, &[], None);
        }
    }
}

/// Returns `wanted`, entries of a group's tail in order, with their payloads. Stops before an entry
/// that cannot be read or has left the tail meanwhile, so the result may be empty.
///
/// # Errors
/// If the first entry is still spilled and cannot be read twice in a row.
pub(crate) async fn load(
    log_dir: &LogDir,
    group: GroupId,
    wanted: &[TailEntry],
) -> Result<Vec<Entry>> {
    let (spilled, resident) = wanted.split_at(wanted.partition_point(|e| e.payload.is_none()));
    let mut entries = Vec::with_capacity(wanted.len());
    if read_into(log_dir, group, spilled, &mut entries).await.is_err() {
        // A failed read covers several entries, and the failure may be transient.
        for entry in &spilled[entries.len()..] {
            match read_into(log_dir, group, std::slice::from_ref(entry), &mut entries).await {
                Ok(()) => {}
                Err(error) if entries.is_empty() && is_spilled(log_dir, group, entry) => {
                    return Err(error);
                }
                Err(_) => return Ok(entries),
            }
        }
    }
    log_dir.journal.state.borrow_mut().stats.reads_journal += u64::from(!spilled.is_empty());
    entries.extend(resident.iter().filter_map(TailEntry::resident));
    Ok(entries)
}

/// Like [`load`], for a reader: an error makes a replica suspect.
pub(crate) async fn read(
    log_dir: &LogDir,
    group: GroupId,
    wanted: &[TailEntry],
) -> Result<Vec<Entry>> {
    log_dir.record_read_error(group, load(log_dir, group, wanted).await)
}

/// Reads `spilled` entries in waves of concurrent reads, and appends them to `entries`.
async fn read_into(
    log_dir: &LogDir,
    group: GroupId,
    spilled: &[TailEntry],
    entries: &mut Vec<Entry>,
) -> Result<()> {
    let mut rest = &spans(spilled)[..];
    while !rest.is_empty() {
        let is_bulk = log_dir.journal.state.borrow().load.is_bulk(log_dir.rt.mono());
        let wave_bytes = if is_bulk { BULK_WAVE_BYTES } else { WAVE_BYTES };
        let (wave, later) = rest.split_at(wave_len(rest, wave_bytes));
        rest = later;
        let _permit = log_dir.store.read_limiter().acquire().await;
        let reads =
            wave.iter().map(|span| log_dir.journal.read(&log_dir.rt, group, span, wave_bytes));
        for read in join_all(reads.collect()).await {
            entries.extend(read?);
        }
    }
    Ok(())
}

/// Returns the number of reads that run concurrently with the first one, including it.
fn wave_len(spans: &[Span<'_>], wave_bytes: u64) -> usize {
    let mut bytes = 0;
    let fitting = spans.iter().take(WAVE_READS_MAX).take_while(|span| {
        bytes += span.bytes.end - span.bytes.start;
        bytes <= wave_bytes
    });
    fitting.count().max(1)
}

/// Whether the group's tail still has this spilled entry, so that its file cannot have been freed.
fn is_spilled(log_dir: &LogDir, group: GroupId, entry: &TailEntry) -> bool {
    let groups = log_dir.groups.borrow();
    let now = groups.get(group).and_then(|g| g.tail.entry(entry.index));
    now.is_some_and(|now| now.location == entry.location)
}
