//! Taking a snapshot.

use super::{
    FILES_MAX,
    manifest::{Manifest, SnapshotFile},
};
use crate::{
    error::{LogError, Result},
    flush::flush_all,
    log::Log,
    segment::{SegmentName, file::SegmentFile},
    store::SEGMENT_TRIES,
};
use bytes::Bytes;
use millpond_runtime::{GroupId, Offset};
use std::rc::Rc;

/// A readable snapshot of a replica.
///
/// Holds its segments open, so they stay readable if retention or compaction deletes them. Their
/// disk space is freed on drop.
pub struct Snapshot {
    /// The snapshot's manifest.
    pub manifest: Manifest,
    encoded: Bytes,
    files: Vec<Rc<SegmentFile>>,
}

impl Snapshot {
    /// Returns the encoded manifest.
    #[must_use]
    pub fn manifest_bytes(&self) -> &Bytes {
        &self.encoded
    }

    /// Reads up to `len` bytes at `position` of file number `file` (from 0). Returns no bytes if
    /// out of range.
    pub async fn read(&self, file: usize, position: u64, len: usize) -> Result<Vec<u8>> {
        let (Some(listed), Some(open)) = (self.manifest.files.get(file), self.files.get(file))
        else {
            return Ok(Vec::new());
        };
        let left = listed.bytes.saturating_sub(position);
        let len = usize::try_from(left).map_or(len, |left| left.min(len));
        if len == 0 { Ok(Vec::new()) } else { open.read(position, len).await }
    }
}

impl Log {
    /// Flushes and snapshots a replica's committed entries. Returns `None` if nothing is committed
    /// or a trim has passed the snapshot; the caller may retry.
    pub async fn take_snapshot(&self, group: GroupId) -> Result<Option<Snapshot>> {
        let log_dir = &self.log_dir;
        // Block other flushes, so that the active segment ends with the snapshot's last entry.
        let claim = log_dir.store.wait_for_claim(group).await;
        let Some(mut manifest) = self.as_committed(group)? else { return Ok(None) };
        let put = log_dir.journal.last_lsn();
        log_dir.journal.synced(put).await?;
        flush_all(log_dir, &claim, group, manifest.index).await?;
        for _ in 0..SEGMENT_TRIES {
            let Some(start) = self.start_if_flushed(group, &manifest)? else { return Ok(None) };
            let Some(names) = self.segments_from(group, start)? else { return Ok(None) };
            if names.len() > FILES_MAX {
                return Err(LogError::Full {
                    what: "snapshot, which lists all segments",
                    used: names.len() as u64,
                    bound: FILES_MAX as u64,
                });
            }
            match self.open_all(group, &names).await {
                Ok(files) => {
                    (manifest.start_offset, manifest.files) = (start, names);
                    manifest.producers.trim(start);
                    let encoded = manifest.encode();
                    return Ok(Some(Snapshot { manifest, encoded, files }));
                }
                // A segment was trimmed or compacted concurrently.
                Err(LogError::Io(error)) if error.is_not_found() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// The log as of its last committed entry, without segments.
    fn as_committed(&self, group: GroupId) -> Result<Option<Manifest>> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
        let refuse = |what: &str| LogError::Replica {
            group,
            what: format!("cannot take a snapshot: {what}"),
        };
        let replica = g.replica.as_ref().ok_or_else(|| refuse("the group is unreplicated"))?;
        let (index, mut terms) = (replica.committed, replica.terms.clone());
        if index.0 == 0 {
            return Ok(None);
        }
        terms.truncate(index);
        let (mut producers, mut end, mut max_timestamp) =
            (g.producers.clone(), g.end_offset, g.max_timestamp);
        if index < g.last_index {
            // Roll back the effects of uncommitted entries.
            let truncation = replica
                .truncation(index)
                .ok_or_else(|| refuse("uncommitted entries have no undo records"))?;
            (end, max_timestamp) = (truncation.end_offset, truncation.max_timestamp);
            for (id, before) in truncation.producers {
                producers.restore(id, before);
            }
            producers.truncate(end);
        }
        if replica.members.index > index {
            return Err(refuse("its members are those of an entry that is not committed"));
        }
        let term = terms.last().ok_or_else(|| refuse("the term of its last entry is not known"))?;
        let members = replica.members.clone();
        Ok(Some(Manifest {
            index,
            term,
            start_offset: Offset(0),
            next_offset: end,
            max_timestamp,
            members,
            terms,
            producers,
            files: Vec::new(),
        }))
    }

    /// Returns the log start offset, if the log is flushed exactly to the manifest's index and not
    /// trimmed past it.
    fn start_if_flushed(&self, group: GroupId, manifest: &Manifest) -> Result<Option<Offset>> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
        let is_there = g.flushed.index == manifest.index && g.start_offset <= manifest.next_offset;
        let whole = g.flushed.segment.is_some() || g.start_offset == manifest.next_offset;
        Ok((is_there && whole).then_some(g.start_offset))
    }

    /// Lists the sealed segments from `start` on and the active one; empty if everything was
    /// trimmed.
    fn segments_from(&self, group: GroupId, start: Offset) -> Result<Option<Vec<SnapshotFile>>> {
        let active = self.log_dir.groups.borrow().get(group).map(|g| g.flushed.segment);
        let Some(active) = active else { return Ok(None) };
        let Some(active) = active else { return Ok(Some(Vec::new())) };
        let Some(segments) = self.log_dir.store.get(group)? else { return Ok(None) };
        let sealed = segments.sealed();
        let held = sealed
            .iter()
            .filter(|s| s.next_offset > start)
            .map(|s| SnapshotFile { name: s.name, bytes: s.bytes });
        let name = SegmentName { base_offset: active.base_offset, generation: active.generation };
        Ok(Some(held.chain([SnapshotFile { name, bytes: active.position }]).collect()))
    }

    async fn open_all(
        &self,
        group: GroupId,
        files: &[SnapshotFile],
    ) -> Result<Vec<Rc<SegmentFile>>> {
        let segments = self.log_dir.store.get(group)?.ok_or(LogError::UnknownGroup { group })?;
        let mut open = Vec::with_capacity(files.len());
        for file in files {
            open.push(segments.open_held(file.name).await?);
        }
        Ok(open)
    }
}
