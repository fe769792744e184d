//! Snapshot transfer messages, exchanged outside Raft. The receiver requests one chunk at a time,
//! which provides backpressure and lets it resume after a broken connection.
//!
//! They reuse the header of Raft messages, with different field meanings:
//!
//! ```text
//!   type        log term  index         commit    commit term    reject       entries
//!   32 request  number    file          position  bytes, 0 none  0            0
//!   33 chunk    number    file          position  file's length  0            data length
//!   34 end      number    1 if corrupt  0         0              1 if failed  0
//! ```
//!
//! `number` identifies the snapshot. File 0 is its manifest, and files from 1 on are its segments.
//! A chunk's data follows the header. The term and the reject hint are 0.

use super::{MESSAGE_BYTES, Payload, WireError};
use bytes::{BufMut, Bytes, BytesMut};
use millpond_runtime::{GroupId, codec::Reader};

/// Maximum chunk size, in bytes.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;

const REQUEST: u8 = 32;
const CHUNK: u8 = 33;
const END: u8 = 34;

/// Request for a snapshot chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotRequest {
    /// The requesting replica.
    pub from: u64,
    /// The replica that offered it.
    pub to: u64,
    /// The snapshot.
    pub number: u64,
    /// File number: 0 for the manifest, from 1 on for the segments.
    pub file: u64,
    /// The first byte.
    pub position: u64,
    /// Requested size, at most [`CHUNK_BYTES_MAX`]; 0 for a keepalive.
    pub bytes: u32,
}

/// A chunk of one snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The replica that offered it.
    pub from: u64,
    /// The requesting replica.
    pub to: u64,
    /// The snapshot.
    pub number: u64,
    /// The requested file number.
    pub file: u64,
    /// The requested byte position.
    pub position: u64,
    /// Bytes of the whole file.
    pub len: u64,
    /// At most the requested number of bytes; whole blocks for a segment.
    pub data: Bytes,
}

/// Notice that a snapshot transfer has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotEnd {
    /// The replica that ends the transfer: the receiver, or a sender that cannot continue.
    pub from: u64,
    /// The other side of the transfer.
    pub to: u64,
    /// The snapshot.
    pub number: u64,
    /// Whether it is installed, or not needed any more.
    pub done: bool,
    /// Whether the received data was corrupt, which points to a disk fault on either side.
    pub damaged: bool,
}

/// Header of every message, following the group id.
pub(super) struct Head {
    pub(super) from: u64,
    pub(super) to: u64,
    /// Term, log term, index, commit, commit term, reject hint.
    pub(super) numbers: [u64; 6],
    pub(super) priority: i64,
    pub(super) kind: u8,
    pub(super) reject: bool,
    pub(super) context: u16,
    pub(super) count: u32,
}

impl Head {
    pub(super) fn put(&self, group: GroupId, out: &mut BytesMut) {
        let at = out.len();
        for n in [group.0, self.from, self.to].into_iter().chain(self.numbers) {
            out.put_u64_le(n);
        }
        out.put_i64_le(self.priority);
        out.put_u8(self.kind);
        out.put_u8(u8::from(self.reject));
        out.put_u16_le(self.context);
        out.put_u32_le(self.count);
        debug_assert_eq!(out.len() - at, MESSAGE_BYTES, "the message header has a fixed size");
    }

    pub(super) fn read(r: &mut Reader<'_>) -> Result<Self, WireError> {
        let (from, to) = (r.u64()?, r.u64()?);
        let mut numbers = [0; 6];
        for n in &mut numbers {
            *n = r.u64()?;
        }
        Ok(Self {
            from,
            to,
            numbers,
            priority: r.i64()?,
            kind: r.u8()?,
            reject: r.u8()? != 0,
            context: r.u16()?,
            count: r.u32()?,
        })
    }

    fn of(kind: u8, from: u64, to: u64, number: u64, [file, position, len]: [u64; 3]) -> Self {
        Self {
            from,
            to,
            numbers: [0, number, file, position, len, 0],
            priority: 0,
            kind,
            reject: false,
            context: 0,
            count: 0,
        }
    }
}

impl SnapshotRequest {
    pub(super) fn head(&self) -> Head {
        Head::of(
            REQUEST,
            self.from,
            self.to,
            self.number,
            [self.file, self.position, self.bytes.into()],
        )
    }
}

impl SnapshotChunk {
    pub(super) fn head(&self) -> Head {
        let head =
            Head::of(CHUNK, self.from, self.to, self.number, [self.file, self.position, self.len]);
        Head { count: self.data.len() as u32, ..head }
    }
}

impl SnapshotEnd {
    pub(super) fn head(&self) -> Head {
        Head {
            reject: !self.done,
            ..Head::of(END, self.from, self.to, self.number, [self.damaged.into(), 0, 0])
        }
    }
}

/// Decodes and validates a snapshot transfer message. Returns `None` for other message types.
pub(super) fn decode(
    head: &Head,
    r: &mut Reader<'_>,
    frame: &Bytes,
) -> Result<Option<Payload>, WireError> {
    let Head {
        from,
        to,
        numbers: [_, number, file, position, len, _],
        kind,
        reject,
        context,
        count,
        ..
    } = *head;
    if !matches!(kind, REQUEST | CHUNK | END) {
        return Ok(None);
    }
    let wrong = |what: String| Err(WireError::Malformed(format!("snapshot {number:x}: {what}")));
    if context != 0 || (kind != CHUNK && count != 0) {
        return wrong(format!("a context of {context} bytes and {count} entries"));
    }
    Ok(Some(match kind {
        REQUEST if len > CHUNK_BYTES_MAX as u64 => {
            return wrong(format!("requested chunk of {len} bytes is too large"));
        }
        REQUEST => Payload::Request(SnapshotRequest {
            from,
            to,
            number,
            file,
            position,
            bytes: len as u32,
        }),
        END => Payload::End(SnapshotEnd { from, to, number, done: !reject, damaged: file != 0 }),
        _ => {
            let bytes = count as usize;
            let fits = position.checked_add(bytes as u64).is_some_and(|end| end <= len);
            if bytes > CHUNK_BYTES_MAX || !fits {
                return wrong(format!("{bytes} bytes at byte {position} of {len}"));
            }
            Payload::Chunk(SnapshotChunk {
                from,
                to,
                number,
                file,
                position,
                len,
                data: frame.slice_ref(r.take(bytes)?),
            })
        }
    }))
}
