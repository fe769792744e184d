//! Rebuilds group state from journal frames. No I/O.
//!
//! Recovery passes in the frames of all live files in order, starting with the checkpoint of the
//! oldest. An inconsistent frame, such as an index gap or an unknown group, is reported as
//! corruption that the checksums missed. The indexes of the retained files then supply the
//! unflushed entries that precede the oldest live file.

use super::{
    checkpoint::{decode_config, decode_group, encode_group},
    format::{Flushed, FormatError, Frame, FrameKind, Location},
    index::Run,
};
use crate::{
    clock::UNKNOWN_MS,
    config::LogConfig,
    entry::EntryKind,
    group::Group,
    producers::check_producer,
    replica::{HardState, Members, Replica, Truncation},
    usage::Usage,
};
use bytes::Bytes;
use millpond_batch::Header;
use millpond_runtime::{GroupId, Offset, codec::Reader};
use std::collections::BTreeMap;

/// Memory is checked whenever the tail's limit divided by this has been read.
const MEMORY_CHECKS: usize = 8;

/// State of a journal replay.
#[derive(Debug, Default)]
pub struct Replay {
    /// The groups as far as read.
    pub groups: BTreeMap<GroupId, Group>,
    /// Entries read.
    pub entries: u64,
    file_seq: u64,
    /// The oldest file.
    base_seq: u64,
    parts: u64,
    /// Whether the frames that open the current file have been read.
    complete: bool,
    /// The newest file in which a complete checkpoint starts. Until then, groups may be missing.
    newest_checkpoint: Option<u64>,
    in_steps: bool,
    /// Bytes of entries read since the last check of the memory limit.
    unchecked_bytes: usize,
}

fn invalid<T>(what: String) -> Result<T, FormatError> {
    Err(FormatError::Invalid { what })
}

impl Replay {
    /// Starts a file; `is_base` is set for the oldest one.
    pub fn begin_file(&mut self, file_seq: u64, is_base: bool) {
        self.file_seq = file_seq;
        if is_base {
            self.base_seq = file_seq;
        }
        self.parts = 0;
        self.complete = false;
    }

    /// Whether the checkpoint of the current file is complete, or is written in steps.
    #[must_use]
    pub fn checkpointed(&self) -> bool {
        self.complete
    }

    /// Returns the newest file that recovery could begin with.
    pub(crate) fn newest_checkpoint(&self) -> Option<u64> {
        self.newest_checkpoint
    }

    /// Whether the last opened file has its checkpoint in steps.
    pub(crate) fn in_steps(&self) -> bool {
        self.in_steps
    }

    /// Applies the next frame, which is at `location`.
    pub fn apply(&mut self, frame: &Frame<'_>, location: Location) -> Result<(), FormatError> {
        let head = frame.head;
        let mut r = Reader::new(frame.payload);
        if !self.complete
            && !matches!(
                head.kind,
                FrameKind::CheckpointGroup | FrameKind::CheckpointEnd | FrameKind::StepsBegin
            )
        {
            return invalid(format!("{:?} before the end of the file's checkpoint", head.kind));
        }
        match head.kind {
            FrameKind::CheckpointGroup => return self.checkpoint_group(head.group, &mut r),
            FrameKind::CheckpointEnd => {
                let groups = r.u64()?;
                if groups != self.parts {
                    return invalid(format!(
                        "checkpoint of {} groups ends with {groups}",
                        self.parts
                    ));
                }
                (self.complete, self.in_steps) = (true, false);
                self.newest_checkpoint = Some(self.file_seq);
                return Ok(());
            }
            FrameKind::StepsBegin => {
                (self.complete, self.in_steps) = (true, true);
                return Ok(());
            }
            FrameKind::StepsEnd => return self.end_steps(head.index.0, r.u64()?),
            FrameKind::GroupCreate => {
                let mut group = Group::new(head.group, decode_config(&mut r)?);
                if head.variant != 0 {
                    group.replica = Some(Box::new(Replica::new(Members::decode(&mut r)?.bytes)));
                }
                if self.groups.insert(head.group, group).is_some() {
                    return invalid(format!("group {} is created twice", head.group));
                }
                return Ok(());
            }
            _ => {}
        }
        let Some(group) = self.groups.get_mut(&head.group) else {
            return invalid(format!("{:?} of group {}, which is not known", head.kind, head.group));
        };
        match head.kind {
            FrameKind::Entry => {
                if head.index != group.last_index.next() {
                    return invalid(format!(
                        "entry {} of group {} follows entry {}",
                        head.index, head.group, group.last_index
                    ));
                }
                push_entry(group, frame, location)?;
                self.unchecked_bytes += frame.payload.len();
                self.entries += 1;
            }
            FrameKind::GroupAlter => group.config = decode_config(&mut r)?,
            FrameKind::GroupDrop => {
                self.groups.remove(&head.group);
            }
            FrameKind::Trim => {
                let start = Offset(r.u64()?);
                group.apply_trim(start, Flushed::decode(&mut r)?)?;
                group.tail.trim(start, group.flushed.index);
            }
            FrameKind::Hard => {
                let hard = HardState::decode(&mut r)?;
                group
                    .check_hard(&hard)
                    .or_else(|what| invalid(format!("group {}: {what}", head.group)))?;
                group.apply_hard(hard);
                group.commit(hard.commit);
            }
            FrameKind::CommitIndex => group.commit(head.index),
            FrameKind::Truncate => {
                group.apply_truncation(&Truncation::decode(&mut r)?)?;
            }
            FrameKind::Members => {
                let Some(replica) = &mut group.replica else {
                    return invalid(format!(
                        "members of group {}, which is not a replica",
                        head.group
                    ));
                };
                replica.members = Members::decode(&mut r)?;
            }
            FrameKind::Replicate => group.replicate(Members::decode(&mut r)?.bytes)?,
            FrameKind::Install => {
                group.apply_install(decode_group(head.group, &mut r)?)?;
            }
            FrameKind::Flushed => {
                group.apply_flushed(Flushed::decode(&mut r)?)?;
                let index = group.flushed.index;
                group.commit(index);
                group.tail.release(index);
                group.tail.evict(index);
            }
            FrameKind::CheckpointGroup
            | FrameKind::CheckpointEnd
            | FrameKind::StepsBegin
            | FrameKind::StepsEnd
            | FrameKind::GroupCreate => {}
        }
        Ok(())
    }

    /// Spills committed entries if the tails have outgrown their memory: those of deferred groups
    /// as a running log would, and all others if the limit was lowered since they were appended.
    pub fn limit_memory(&mut self, config: &LogConfig) {
        let (max, entry_bytes_min) = (config.tail_bytes_max, config.deferred_entry_bytes_min);
        if self.unchecked_bytes < max / MEMORY_CHECKS {
            return;
        }
        self.unchecked_bytes = 0;
        for (limit, only_deferred) in [(max / 2, true), (max, false)] {
            let memory = |g| Usage::of(g, entry_bytes_min).unflushed_memory();
            if self.groups.values().map(memory).sum::<usize>() <= limit {
                return;
            }
            for group in self.groups.values_mut() {
                let committed = group.replica.as_ref().map_or(group.last_index, |r| r.committed);
                if !only_deferred || group.is_deferred(entry_bytes_min) {
                    group.tail.spill(usize::MAX, |entry| entry.index <= committed);
                }
            }
        }
    }

    /// Adds the unflushed entries of a retained file, and returns the groups that have any. Call it
    /// after the last frame, for the newest retained file first.
    ///
    /// An index may list entries of a group that was dropped later. If another group has reused the
    /// id, its own entries are in newer files, and are found first.
    pub fn restore(&mut self, runs: Vec<Run>) -> Result<Vec<GroupId>, FormatError> {
        let mut needed_by = Vec::new();
        for Run { group: id, entries } in runs {
            let Some(group) = self.groups.get_mut(&id) else { continue };
            let mut is_needed = false;
            for entry in entries.into_iter().rev() {
                is_needed |= group.restore(entry)?;
            }
            needed_by.extend(is_needed.then_some(id));
        }
        Ok(needed_by)
    }

    /// Completes a checkpoint in steps, unless its first file is already retired.
    fn end_steps(&mut self, first_file: u64, groups: u64) -> Result<(), FormatError> {
        if first_file < self.base_seq {
            return Ok(());
        }
        let found = self.groups.len() as u64;
        if groups != found || first_file > self.file_seq {
            return invalid(format!(
                "checkpoint of {found} groups from file {first_file} on ends with {groups}"
            ));
        }
        self.newest_checkpoint = self.newest_checkpoint.max(Some(first_file));
        Ok(())
    }

    fn checkpoint_group(&mut self, id: GroupId, r: &mut Reader<'_>) -> Result<(), FormatError> {
        self.parts += 1;
        let read = decode_group(id, r)?;
        if self.newest_checkpoint.is_none() && !self.groups.contains_key(&id) {
            self.groups.insert(id, read);
        } else if cfg!(debug_assertions) {
            self.compare(&read)?;
        }
        Ok(())
    }

    /// Checks that a later checkpoint matches the replayed state.
    fn compare(&self, read: &Group) -> Result<(), FormatError> {
        let bytes = |group: &Group| {
            let mut group = Group {
                producers: Default::default(),
                tail: Default::default(),
                ..group_metadata(group)
            };
            group.queued = false;
            let mut out = Vec::new();
            encode_group(&group, &mut out);
            out
        };
        match self.groups.get(&read.id) {
            Some(ours) if bytes(ours) == bytes(read) => Ok(()),
            Some(ours) => invalid(format!(
                "checkpoint of group {} differs: {:?} and {:?}",
                read.id,
                group_metadata(read),
                group_metadata(ours)
            )),
            None => invalid(format!("checkpoint of group {}, which is not known", read.id)),
        }
    }

    /// Checks that no entries are missing and returns the groups.
    pub fn finish(self) -> Result<BTreeMap<GroupId, Group>, FormatError> {
        let mut groups = self.groups;
        for group in groups.values_mut() {
            group.sync_all();
            let (start, flushed) = (group.start_offset, group.flushed.index);
            if start > group.high_watermark() {
                let end = group.high_watermark();
                return invalid(format!(
                    "group {} starts at offset {start}, past its high watermark {end}",
                    group.id
                ));
            }
            group.tail.trim(start, flushed);
            group.tail.release(flushed);
            group.tail.evict(flushed);
            let missing = group.last_index.0 - flushed.0;
            if group.tail.unflushed() as u64 != missing {
                return invalid(format!(
                    "group {} has {missing} entries after the flushed entry {flushed}, of which \
                     the journal holds {}",
                    group.id,
                    group.tail.unflushed()
                ));
            }
        }
        Ok(groups)
    }
}

/// Validates an entry frame and appends it to the group.
fn push_entry(group: &mut Group, frame: &Frame<'_>, location: Location) -> Result<(), FormatError> {
    let head = frame.head;
    if let Some(replica) = &group.replica
        && replica.terms.last().is_some_and(|last| last > head.term)
    {
        return invalid(format!(
            "entry {} of group {} has stale term {}",
            head.index, head.group, head.term
        ));
    }
    let payload = || Bytes::copy_from_slice(frame.payload);
    if head.variant == EntryKind::Raft as u8 && group.replica.is_some() {
        group.push(head.term, payload(), None, location, UNKNOWN_MS);
        return Ok(());
    }
    if head.variant != EntryKind::Batch as u8 {
        return invalid(format!("entry of kind {}", head.variant));
    }
    let header = Header::parse(frame.payload)
        .map_err(|error| FormatError::Invalid { what: error.to_string() })?;
    if Offset(header.base_offset) != group.end_offset || header.batch_len != frame.payload.len() {
        let (offset, end) = (header.base_offset, group.end_offset);
        return invalid(format!(
            "batch at offset {offset} of group {}, which ends at {end}",
            head.group
        ));
    }
    check_producer(&header).map_err(|what| FormatError::Invalid { what })?;
    group.push(head.term, payload(), Some(&header), location, UNKNOWN_MS);
    group.tail.estimate_last_arrival();
    Ok(())
}

/// Copies a group without its tail and producers.
fn group_metadata(group: &Group) -> Group {
    Group {
        start_offset: group.start_offset,
        last_index: group.last_index,
        end_offset: group.end_offset,
        max_timestamp: group.max_timestamp,
        flushed: group.flushed,
        replica: group.replica.clone(),
        ..Group::new(group.id, group.config.clone())
    }
}

#[cfg(test)]
mod tests;
