//! Human-readable dumps of journal and segment files.
//!
//! Works on raw bytes, so it needs no running node. Reports corruption and continues past it where
//! possible.

use crate::{
    journal::{
        checkpoint::decode_group,
        format::{
            COMMIT_HEADER_BYTES, CommitHeader, FILE_MAGIC, FIRST_COMMIT, FileHeader, Frame,
            FrameKind, Frames,
        },
        index,
        sector::{self, disk_offset},
        walk::{Fault, read_body},
    },
    replica::{HardState, Members, Truncation},
    segment,
    types::Flushed,
};
use millpond_batch::Header;
use millpond_runtime::{codec::Reader, limits::BLOCK_BYTES};
use std::fmt::Write;

/// Describes the bytes of a journal file or a segment, line by line; `entries_too` lists each frame
/// or entry as well.
///
/// ```
/// let text = millpond_log::inspect::describe(b"something else", false);
/// assert!(text.contains("not one of our files"));
/// ```
#[must_use]
pub fn describe(bytes: &[u8], entries_too: bool) -> String {
    if bytes.starts_with(&FILE_MAGIC) {
        return describe_journal(bytes, entries_too);
    }
    if bytes.starts_with(&segment::format::HEADER_MAGIC) {
        return segment::inspect::describe(bytes, entries_too);
    }
    if !bytes.is_empty() && bytes.iter().all(|byte| *byte == 0) {
        return format!("{} bytes of zeros: a preallocated journal file\n", bytes.len());
    }
    format!(
        "{} bytes, not one of our files: they begin with {:02x?}\n",
        bytes.len(),
        &bytes[..bytes.len().min(8)]
    )
}

fn describe_journal(bytes: &[u8], entries_too: bool) -> String {
    let mut out = String::new();
    let file = match FileHeader::decode(bytes) {
        Ok(file) => file,
        Err(error) => {
            let _ = writeln!(out, "DAMAGED header at byte 0: {error}");
            return out;
        }
    };
    let _ = writeln!(
        out,
        "journal file {} of log directory {}, node {}, cluster {:016x}: {} bytes, nonce {:016x}",
        file.file_seq, file.log_dir, file.node_id, file.cluster_id, file.file_len, file.nonce
    );
    let (bytes, index) = bytes.split_at(bytes.len().min(file.file_len as usize));
    let mut position = FIRST_COMMIT as usize;
    let mut last: Option<(CommitHeader, u32)> = None;
    let mut skipped: Option<usize> = None;
    while position + COMMIT_HEADER_BYTES <= bytes.len() {
        let Some((header, crc)) = CommitHeader::decode(&bytes[position..])
            .ok()
            .filter(|(h, _)| h.belongs(&file, position as u64))
        else {
            if sector::head_is_corrupt(
                file.nonce,
                position as u64,
                &bytes[position..bytes.len().min(position + BLOCK_BYTES)],
            ) {
                let _ = writeln!(out, "DAMAGED at byte {position}: corrupt commit header");
            }
            skipped.get_or_insert(position);
            position += BLOCK_BYTES;
            continue;
        };
        let follows = last.is_none_or(|(before, crc)| {
            header.commit_seq == before.commit_seq + 1 && header.prev_crc == crc
        });
        match skipped.take() {
            // An older commit after a newer one was discarded by crash recovery.
            Some(_) if last.is_some_and(|(before, _)| header.commit_seq <= before.commit_seq) => {}
            Some(from) => {
                let _ = writeln!(
                    out,
                    "DAMAGED at byte {from}: commit {} at byte {position} proves that something \
                     was synced here",
                    header.commit_seq
                );
            }
            None if !follows => {
                let _ = writeln!(
                    out,
                    "DAMAGED at byte {position}: commit {} does not follow the one before",
                    header.commit_seq
                );
            }
            None => {}
        }
        position += describe_commit(&mut out, &header, &bytes[position..], entries_too);
        last = Some((header, crc));
    }
    let end = skipped.unwrap_or(position);
    let _ = writeln!(
        out,
        "ends at byte {end}; the rest is zeros, stale data from before recycling, or an \
         unsynced commit"
    );
    if !index.is_empty() {
        describe_index(&mut out, &file, index);
    }
    out
}

/// Describes the index of a retained file.
fn describe_index(out: &mut String, file: &FileHeader, bytes: &[u8]) {
    let runs = match index::decode(file, bytes) {
        Ok(runs) => runs,
        Err(error) => {
            let at = file.file_len;
            let _ = writeln!(out, "DAMAGED at byte {at}: torn or corrupt index: {error}");
            return;
        }
    };
    let _ = writeln!(out, "byte {:>10}  index of the retained entries", file.file_len);
    for index::Run { group, entries } in runs {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { continue };
        let _ = writeln!(
            out,
            "    group {group}: entries {} to {}, offsets {} to before {}",
            first.index, last.index, first.base_offset, last.next_offset
        );
    }
}

/// Describes one commit and returns the number of bytes to advance.
fn describe_commit(
    out: &mut String,
    header: &CommitHeader,
    bytes: &[u8],
    entries_too: bool,
) -> usize {
    let what = if header.frames == 0 {
        "sync marker for the previous commit".to_owned()
    } else {
        format!("{} frames, {} bytes", header.frames, header.body_len)
    };
    let _ = writeln!(out, "byte {:>10}  commit {:>8}  {what}", header.position, header.commit_seq);
    let len = header.disk_len() as usize;
    let mut body = Vec::new();
    let fault = match read_body(header, bytes, &mut body) {
        Ok(()) => None,
        Err(Fault::Torn { position }) => {
            Some((position, "a sector was never written; torn if nothing valid follows".to_owned()))
        }
        Err(Fault::Corrupt { position }) => Some((position, "corrupt sector".to_owned())),
        Err(Fault::Malformed(error)) => Some((header.position, error.to_string())),
    };
    if let Some((position, what)) = fault {
        let _ = writeln!(out, "DAMAGED at byte {position}: {what}");
        return BLOCK_BYTES;
    }
    if entries_too {
        for frame in Frames::new(&body).flatten() {
            describe_frame(out, header.position, &frame);
        }
    }
    len
}

fn describe_frame(out: &mut String, commit_at: u64, frame: &Frame<'_>) {
    let head = &frame.head;
    let at = commit_at + disk_offset(COMMIT_HEADER_BYTES + frame.at) as u64;
    let _ = write!(out, "byte {at:>10}    {:?} group {}", head.kind, head.group);
    let mut r = Reader::new(frame.payload);
    let _ = match head.kind {
        FrameKind::Entry => match Header::parse(frame.payload) {
            Ok(batch) => writeln!(
                out,
                " entry {} term {}: offsets {} to {}, {} records, {} bytes, newest {} ms",
                head.index,
                head.term,
                batch.base_offset,
                batch.next_offset().saturating_sub(1),
                batch.count,
                frame.payload.len(),
                batch.max_timestamp
            ),
            Err(error) => writeln!(out, " entry {}: no batch: {error}", head.index),
        },
        FrameKind::Flushed => match Flushed::decode(&mut r) {
            Ok(s) => writeln!(
                out,
                " up to entry {}, offset {}, in {:?}",
                s.index, s.next_offset, s.segment
            ),
            Err(error) => writeln!(out, ": {error}"),
        },
        FrameKind::Hard => match HardState::decode(&mut r) {
            Ok(hard) => writeln!(
                out,
                " term {}, vote {}, committed up to entry {}",
                hard.term, hard.vote, hard.commit
            ),
            Err(error) => writeln!(out, ": {error}"),
        },
        FrameKind::CommitIndex => writeln!(out, " up to entry {}", head.index),
        FrameKind::Truncate => match Truncation::decode(&mut r) {
            Ok(gone) => writeln!(out, " to entry {}, offset {}", gone.last_index, gone.end_offset),
            Err(error) => writeln!(out, ": {error}"),
        },
        FrameKind::Members | FrameKind::Replicate => match Members::decode(&mut r) {
            Ok(members) => {
                writeln!(out, " by entry {}, {} bytes", members.index, members.bytes.len())
            }
            Err(error) => writeln!(out, ": {error}"),
        },
        FrameKind::Install => match decode_group(head.group, &mut r) {
            Ok(group) => writeln!(
                out,
                " up to entry {}, offsets {} to {}",
                group.last_index, group.start_offset, group.end_offset
            ),
            Err(error) => writeln!(out, ": {error}"),
        },
        FrameKind::Trim => match r.u64() {
            Ok(start) => writeln!(out, " to offset {start}"),
            Err(error) => writeln!(out, ": {error}"),
        },
        _ => writeln!(out, " {} bytes", frame.payload.len()),
    };
}

#[cfg(test)]
mod tests;
