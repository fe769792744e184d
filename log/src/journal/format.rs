//! On-disk format of a journal file: file header, commit headers and frames. No I/O. Integers are
//! little-endian, except inside record batches.
//!
//! ```text
//! file      | block 0: file header | commit | commit | ... | stale data or zeros |
//!           | index, after `file len` and only in a retained file: see [`super::index`] |
//!
//! file header, 64 B, the rest of the block zeros
//!   0      4         8            16        24    26         32         40
//!   | MPJ1 | version | cluster id | node id | dir | reserved | file_seq | nonce |
//!   48         56         60    64
//!   | file len | reserved | crc |
//!
//! commit: block-aligned, one write and one sync. Stored in sectors: see [`super::sector`].
//!   | 504 B content, crc, stamp | ... | sectors of zeros up to the end of the block |
//!
//! content of a commit
//!   | commit header 64 B | frames ... | zeros |
//!
//! commit header, 64 B
//!   0      4            8       16           24         32         36      40
//!   | MPJF | frames u32 | nonce | commit_seq | position | body len | stamp | prev crc |
//!   44         60    64
//!   | reserved | crc |
//!
//! frame: head, then payload
//!   0     4          8      9        10       12      20      28     36        len
//!   | len | head crc | kind | variant| zeros  | group | index | term | payload |
//! ```
//!
//! `crc` is the CRC-32 of the preceding bytes. Sector checksums cover the payloads; a frame's
//! `head crc` covers only the rest of its head. Every sector of a commit ends with `stamp`.
//! `prev crc` is the header CRC of the previous commit, which chains the commits across files.
//!
//! A commit header is valid only at its own `position` and with its file's `nonce`. The nonce is
//! chosen randomly when a file is created or recycled, so neither stale data nor a malicious
//! payload can pass as a commit. A commit starts only after the previous sync has returned, so a
//! valid header proves that **everything before it was synced**. When the journal goes idle, an
//! empty commit (a sync marker) provides that proof for the last one.
//!
//! Written by `writer`, read by `recovery`, `read` and `inspect`.

use super::sector::{self, Seal};
use bytes::BufMut;
use millpond_runtime::{GroupId, Index, Term, codec::Reader, limits::BLOCK_BYTES};

pub use crate::{
    error::FormatError,
    types::{Flushed, Location, SegmentMark},
};

/// The first bytes of a journal file.
pub const FILE_MAGIC: [u8; 4] = *b"MPJ1";
/// The first bytes of a commit.
pub const COMMIT_MAGIC: [u8; 4] = *b"MPJF";
/// The version of this layout.
pub const VERSION: u32 = 1;
/// The `file_seq` that marks a file as unused, regardless of its name.
pub const NOT_IN_USE: u64 = 0;
/// Length of a file header, in bytes. It has a block for itself.
pub const FILE_HEADER_BYTES: usize = 64;
/// Length of a commit header, in bytes.
pub const COMMIT_HEADER_BYTES: usize = 64;
/// Length of a frame's head, in bytes.
pub const FRAME_HEAD_BYTES: usize = 36;
/// Position of the first commit in a file.
pub const FIRST_COMMIT: u64 = BLOCK_BYTES as u64;

/// Header in block 0 of a journal file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileHeader {
    /// The cluster that wrote it.
    pub cluster_id: u64,
    /// The node that wrote it.
    pub node_id: u64,
    /// Number of the log directory.
    pub log_dir: u16,
    /// Sequence number of the file, from 1; [`NOT_IN_USE`] for a spare file.
    pub file_seq: u64,
    /// Random value chosen each time the file is created or recycled.
    pub nonce: u64,
    /// Length of the file, in bytes.
    pub file_len: u64,
}

fn invalid<T>(what: impl Into<String>) -> Result<T, FormatError> {
    Err(FormatError::Invalid { what: what.into() })
}

fn check_magic(bytes: &[u8], expected: [u8; 4]) -> Result<(), FormatError> {
    let mut found = [0; 4];
    found.copy_from_slice(Reader::new(bytes).take(4)?);
    if found == expected { Ok(()) } else { Err(FormatError::Magic { expected, found }) }
}

fn check_crc(what: &'static str, bytes: &[u8], recorded: u32) -> Result<(), FormatError> {
    let computed = crc32fast::hash(bytes);
    if computed == recorded { Ok(()) } else { Err(FormatError::Crc { what, computed, recorded }) }
}

impl FileHeader {
    /// Encodes the header.
    #[must_use]
    pub fn encode(&self) -> [u8; FILE_HEADER_BYTES] {
        let mut bytes = [0; FILE_HEADER_BYTES];
        let mut at = &mut bytes[..];
        at.put_slice(&FILE_MAGIC);
        at.put_u32_le(VERSION);
        at.put_u64_le(self.cluster_id);
        at.put_u64_le(self.node_id);
        at.put_u16_le(self.log_dir);
        at.put_bytes(0, 6);
        at.put_u64_le(self.file_seq);
        at.put_u64_le(self.nonce);
        at.put_u64_le(self.file_len);
        let crc = crc32fast::hash(&bytes[..60]);
        bytes[60..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Reads the head of block 0.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        check_magic(bytes, FILE_MAGIC)?;
        let mut r = Reader::new(bytes);
        r.take(4)?;
        let version = r.u32()?;
        let header = Self {
            cluster_id: r.u64()?,
            node_id: r.u64()?,
            log_dir: r.u16()?,
            file_seq: {
                r.take(6)?;
                r.u64()?
            },
            nonce: r.u64()?,
            file_len: r.u64()?,
        };
        r.take(4)?;
        let crc = r.u32()?;
        check_crc("file header", &bytes[..60], crc)?;
        if version != VERSION {
            return Err(FormatError::Version { found: version, supported: VERSION });
        }
        Ok(header)
    }
}

/// Header at the start of a journal commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitHeader {
    /// Frames in the body.
    pub frames: u32,
    /// Nonce of the file's current incarnation.
    pub nonce: u64,
    /// Sequence number of the commit, from 1 and across files.
    pub commit_seq: u64,
    /// Byte position in the file.
    pub position: u64,
    /// Length of the frames, in bytes, without padding.
    pub body_len: u32,
    /// Stamp that ends each of its sectors, from 1 to 2^31 - 1.
    pub stamp: u32,
    /// Header CRC of the previous commit; 0 for the first.
    pub prev_crc: u32,
}

impl CommitHeader {
    /// Returns the commit's on-disk length in bytes, a whole number of blocks.
    #[must_use]
    pub fn disk_len(&self) -> u64 {
        commit_disk_len(self.body_len as usize)
    }

    /// Returns the location of a frame of this commit, which is in file `file_seq`.
    #[must_use]
    pub fn locate(&self, file_seq: u64, frame: &Frame<'_>) -> Location {
        Location {
            file_seq,
            position: self.position + sector::disk_offset(COMMIT_HEADER_BYTES + frame.at) as u64,
            len: frame.payload.len() as u32,
            stamp: self.stamp,
        }
    }

    /// Encodes the header. The last four bytes are its CRC, the next commit's `prev_crc`.
    #[must_use]
    pub fn encode(&self) -> [u8; COMMIT_HEADER_BYTES] {
        let mut bytes = [0; COMMIT_HEADER_BYTES];
        let mut at = &mut bytes[..];
        at.put_slice(&COMMIT_MAGIC);
        at.put_u32_le(self.frames);
        at.put_u64_le(self.nonce);
        at.put_u64_le(self.commit_seq);
        at.put_u64_le(self.position);
        at.put_u32_le(self.body_len);
        at.put_u32_le(self.stamp);
        at.put_u32_le(self.prev_crc);
        let crc = crc32fast::hash(&bytes[..60]);
        bytes[60..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes a header and returns it with its CRC. The caller must also check `belongs`.
    pub fn decode(bytes: &[u8]) -> Result<(Self, u32), FormatError> {
        check_magic(bytes, COMMIT_MAGIC)?;
        let mut r = Reader::new(bytes);
        r.take(4)?;
        let header = Self {
            frames: r.u32()?,
            nonce: r.u64()?,
            commit_seq: r.u64()?,
            position: r.u64()?,
            body_len: r.u32()?,
            stamp: r.u32()?,
            prev_crc: r.u32()?,
        };
        r.take(16)?;
        let crc = r.u32()?;
        check_crc("commit header", &bytes[..60], crc)?;
        Ok((header, crc))
    }

    /// Whether the commit was written at `position` in this incarnation of the file and fits in it.
    #[must_use]
    pub fn belongs(&self, file: &FileHeader, position: u64) -> bool {
        self.nonce == file.nonce
            && self.position == position
            && position.checked_add(self.disk_len()).is_some_and(|end| end <= file.file_len)
    }

    /// Returns the nonce and stamp shared by the commit's sectors.
    #[must_use]
    pub fn seal(&self) -> Seal {
        Seal { nonce: self.nonce, stamp: self.stamp }
    }
}

/// Returns the on-disk length, in bytes, of a commit with `body_len` bytes of frames.
#[must_use]
pub fn commit_disk_len(body_len: usize) -> u64 {
    millpond_runtime::limits::block_up(sector::sectors_len(COMMIT_HEADER_BYTES + body_len) as u64)
}

/// Type of a frame; all but `Entry` are control frames. The discriminant is stored on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameKind {
    /// An entry of a group's log; the variant says which [`crate::EntryKind`]. A batch's base
    /// offset is in the batch.
    Entry = 1,
    /// A group was created. Payload: its settings.
    GroupCreate = 2,
    /// A group's settings changed. Payload: the settings.
    GroupAlter = 3,
    /// A group was dropped.
    GroupDrop = 4,
    /// A group's log start offset advanced. Payload: the new offset and flush position.
    Trim = 5,
    /// A group's entries up to `index` are in synced segments. Payload: `Flushed`.
    Flushed = 6,
    /// The state of a group at this frame. Payload: see `checkpoint`.
    CheckpointGroup = 7,
    /// The checkpoint is complete. Payload: number of groups.
    CheckpointEnd = 8,
    /// A replica's hard state changed. Payload: [`crate::HardState`].
    Hard = 9,
    /// A replica's log was truncated. Payload: [`crate::replica::Truncation`].
    Truncate = 10,
    /// A replica's members changed. Payload: [`crate::Members`].
    Members = 11,
    /// An unreplicated group became a replica. Payload: [`crate::Members`].
    Replicate = 12,
    /// A snapshot replaced a replica's state. Payload: the new state, encoded as in a checkpoint.
    Install = 13,
    /// First frame of a file whose checkpoint is written in steps.
    StepsBegin = 14,
    /// Every group has its state in the file numbered `index` or a later one. Payload: number of
    /// groups.
    StepsEnd = 15,
    /// A replica's entries up to `index` are committed, so recovery need not keep them in memory.
    CommitIndex = 16,
}

impl FrameKind {
    fn decode(kind: u8) -> Result<Self, FormatError> {
        Ok(match kind {
            1 => Self::Entry,
            2 => Self::GroupCreate,
            3 => Self::GroupAlter,
            4 => Self::GroupDrop,
            5 => Self::Trim,
            6 => Self::Flushed,
            7 => Self::CheckpointGroup,
            8 => Self::CheckpointEnd,
            9 => Self::Hard,
            10 => Self::Truncate,
            11 => Self::Members,
            12 => Self::Replicate,
            13 => Self::Install,
            14 => Self::StepsBegin,
            15 => Self::StepsEnd,
            16 => Self::CommitIndex,
            _ => return invalid(format!("frame kind {kind} is not known")),
        })
    }
}

/// The head of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHead {
    /// Payload type.
    pub kind: FrameKind,
    /// For an entry, its kind; for a group that is created, 1 if it is a replica; else 0.
    pub variant: u8,
    /// The group that the frame belongs to.
    pub group: GroupId,
    /// The entry's index; for a control frame, the index it refers to, or 0.
    pub index: Index,
    /// The entry's term, or 0.
    pub term: Term,
}

impl FrameHead {
    /// Returns the head of a control frame that refers to no entry.
    #[must_use]
    pub fn control(kind: FrameKind, group: GroupId) -> Self {
        Self { kind, variant: 0, group, index: Index(0), term: Term(0) }
    }

    /// The 36 bytes before a payload of `payload_len` bytes.
    #[must_use]
    pub fn encode(&self, payload_len: usize) -> [u8; FRAME_HEAD_BYTES] {
        let mut bytes = [0; FRAME_HEAD_BYTES];
        let mut at = &mut bytes[..];
        at.put_u32_le((FRAME_HEAD_BYTES + payload_len) as u32);
        at.put_u32_le(0);
        at.put_u8(self.kind as u8);
        at.put_u8(self.variant);
        at.put_u16_le(0);
        at.put_u64_le(self.group.0);
        at.put_u64_le(self.index.0);
        at.put_u64_le(self.term.0);
        let crc = head_crc(&bytes);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        bytes
    }
}

fn head_crc(bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&bytes[..4]);
    hasher.update(&bytes[8..FRAME_HEAD_BYTES]);
    hasher.finalize()
}

/// A frame in a body, and where it begins there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// Byte of the body at which it begins.
    pub at: usize,
    /// Its head.
    pub head: FrameHead,
    /// Its payload.
    pub payload: &'a [u8],
}

/// The frames of a body, in order. Ends after the first error.
#[derive(Clone, Debug)]
pub struct Frames<'a> {
    body: &'a [u8],
    at: usize,
}

impl<'a> Frames<'a> {
    /// Iterates over the body of one commit.
    #[must_use]
    pub fn new(body: &'a [u8]) -> Self {
        Self { body, at: 0 }
    }

    fn read(&mut self) -> Result<Frame<'a>, FormatError> {
        let bytes = &self.body[self.at..];
        let mut r = Reader::new(bytes);
        let len = r.u32()? as usize;
        let crc = r.u32()?;
        if len < FRAME_HEAD_BYTES || len > bytes.len() {
            return invalid(format!("frame of {len} bytes where {} are left", bytes.len()));
        }
        let computed = head_crc(bytes);
        if computed != crc {
            return Err(FormatError::Crc { what: "frame head", computed, recorded: crc });
        }
        let kind = FrameKind::decode(r.u8()?)?;
        let variant = r.u8()?;
        r.u16()?;
        let head = FrameHead {
            kind,
            variant,
            group: GroupId(r.u64()?),
            index: Index(r.u64()?),
            term: Term(r.u64()?),
        };
        let frame = Frame { at: self.at, head, payload: &bytes[FRAME_HEAD_BYTES..len] };
        self.at += len;
        Ok(frame)
    }
}

impl<'a> Iterator for Frames<'a> {
    type Item = Result<Frame<'a>, FormatError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.at >= self.body.len() {
            return None;
        }
        let read = self.read();
        if read.is_err() {
            self.at = self.body.len();
        }
        Some(read)
    }
}

#[cfg(test)]
mod tests;
