//! Assembles a journal commit. Frames are copied directly into the I/O buffer, and each sector is
//! checksummed as it fills.

use super::{
    format::{COMMIT_HEADER_BYTES, CommitHeader, FRAME_HEAD_BYTES, FrameHead, commit_disk_len},
    sector::{CONTENT_BYTES, SECTOR_BYTES, Seal, disk_offset},
};
use crate::{lsn::Lsn, types::Location};
use millpond_runtime::{GroupId, Index, IoBuf, Offset};

/// Position up to which a group's log is synced once the commit completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Touched {
    /// The group.
    pub(crate) group: GroupId,
    /// Its last entry.
    pub(crate) index: Index,
    /// The offset after it.
    pub(crate) end: Offset,
    /// The group's incarnation (truncation count) at the time of the append.
    pub(crate) incarnation: u32,
}

/// State change to apply once the commit is synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterSync {
    /// Entries up to the index are flushed; the offset is the base of the active segment.
    Flushed(GroupId, Index, Offset),
    /// Entries before the offset are trimmed.
    Trimmed(GroupId, Offset),
    /// The group is dropped.
    Dropped(GroupId),
    /// A truncation is durable; unpins this journal file.
    Truncated(u64),
    /// A snapshot is installed; unpins the journal file of the oldest replaced unflushed entry, if
    /// any.
    Installed(GroupId, Option<u64>),
    /// The checkpoint of this journal file is complete.
    Checkpointed(u64),
}

/// Frames collected for one journal commit. `B` is the I/O buffer type.
pub(crate) struct JournalBatch<B> {
    buf: B,
    seal: Seal,
    frames: u32,
    body_len: usize,
    /// Target file.
    pub(crate) file_seq: u64,
    /// Byte position in the target file.
    pub(crate) position: u64,
    /// The last frame in it.
    pub(crate) last_lsn: Lsn,
    /// Bytes of entries in it.
    pub(crate) entry_bytes: usize,
    /// Entries in it.
    pub(crate) entries: u64,
    /// Groups with entries in the batch.
    pub(crate) touched: Vec<Touched>,
    /// Changes to apply after the sync, in order.
    pub(crate) after_sync: Vec<AfterSync>,
}

impl<B: IoBuf> JournalBatch<B> {
    /// Starts a batch at `position` of file `file_seq`. `buf` must be empty.
    pub(crate) fn new(mut buf: B, seal: Seal, file_seq: u64, position: u64, last_lsn: Lsn) -> Self {
        buf.put_zeros(COMMIT_HEADER_BYTES);
        Self {
            buf,
            seal,
            frames: 0,
            body_len: 0,
            file_seq,
            position,
            last_lsn,
            entry_bytes: 0,
            entries: 0,
            touched: Vec::new(),
            after_sync: Vec::new(),
        }
    }

    /// Length of the frames so far.
    pub(crate) fn body_len(&self) -> usize {
        self.body_len
    }

    /// Bytes it will take on disk.
    pub(crate) fn disk_len(&self) -> u64 {
        commit_disk_len(self.body_len())
    }

    /// Bytes it would take on disk with one more frame of this payload.
    pub(crate) fn disk_len_with(&self, payload_len: usize) -> u64 {
        commit_disk_len(self.body_len() + FRAME_HEAD_BYTES + payload_len)
    }

    /// Returns the location that the next frame gets if it has this payload.
    pub(crate) fn next_location(&self, payload_len: usize) -> Location {
        Location {
            file_seq: self.file_seq,
            position: self.position + disk_offset(COMMIT_HEADER_BYTES + self.body_len) as u64,
            len: payload_len as u32,
            stamp: self.seal.stamp,
        }
    }

    /// Moves the contents into a larger buffer.
    pub(crate) fn grow(&mut self, mut larger: B) {
        larger.put(self.buf.filled());
        self.buf = larger;
    }

    /// Returns the buffer capacity in bytes.
    pub(crate) fn capacity(&self) -> usize {
        self.buf.capacity()
    }

    /// Adds a frame. The caller has made sure that there is capacity.
    pub(crate) fn put(&mut self, head: &FrameHead, payload: &[u8], lsn: Lsn) {
        let head = head.encode(payload.len());
        self.put_content(&head);
        self.put_content(payload);
        self.body_len += head.len() + payload.len();
        self.frames += 1;
        self.last_lsn = lsn;
    }

    /// Records a group's new log end and returns its slot. `slot` is the group's existing slot in
    /// this batch, if any.
    pub(crate) fn touch(&mut self, touched: Touched, slot: Option<usize>) -> usize {
        match slot.and_then(|slot| self.touched.get_mut(slot)) {
            Some(earlier) => *earlier = touched,
            None => self.touched.push(touched),
        }
        slot.unwrap_or(self.touched.len() - 1)
    }

    fn put_content(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let space = CONTENT_BYTES - self.buf.len() % SECTOR_BYTES;
            let (now, later) = bytes.split_at(space.min(bytes.len()));
            self.buf.put(now);
            if now.len() == space {
                self.buf.put_zeros(SECTOR_BYTES - CONTENT_BYTES);
                // The first sector holds the header and is closed last.
                let at = self.buf.len() - SECTOR_BYTES;
                if at > 0 {
                    self.close_sector(at);
                }
            }
            bytes = later;
        }
    }

    fn close_sector(&mut self, at: usize) {
        let seal = if at == 0 { self.seal.head() } else { self.seal };
        seal.close(self.position + at as u64, &mut self.buf.filled()[at..at + SECTOR_BYTES]);
    }

    /// Adds the header and padding. Returns the buffer to write and the header CRC.
    pub(crate) fn finish(mut self, commit_seq: u64, prev_crc: u32) -> (B, u32) {
        let header = CommitHeader {
            frames: self.frames,
            nonce: self.seal.nonce,
            commit_seq,
            position: self.position,
            body_len: self.body_len as u32,
            stamp: self.seal.stamp,
            prev_crc,
        };
        let bytes = header.encode();
        self.buf.filled()[..COMMIT_HEADER_BYTES].copy_from_slice(&bytes);
        let open = self.buf.len() / SECTOR_BYTES * SECTOR_BYTES;
        self.buf.pad_to_block();
        for at in (open..self.buf.len()).step_by(SECTOR_BYTES).chain((open > 0).then_some(0)) {
            self.close_sector(at);
        }
        let [.., a, b, c, d] = bytes;
        (self.buf, u32::from_le_bytes([a, b, c, d]))
    }
}
