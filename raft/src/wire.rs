//! Wire protocol between nodes: a handshake and its response, then frames that each carry messages
//! of any number of groups.
//!
//! ```text
//!   handshake, 60 bytes: | MPRG | oldest u32 | newest u32 | cluster u64 | from node u64 |
//!                        | to node u64 | log dir u32 | disk generation u64 | start u64 | crc u32 |
//!   response, 20 bytes:  | MPRW | version u32, 0: none | oldest u32 | newest u32 | crc u32 |
//!
//!   frame:   0      4      8        12                20
//!            | len  | crc  | n u32  | incarnation u64 | n × message |
//!   message: | group u64 | from u64 | to u64 | term u64 | log term u64 | index u64 |
//!            | commit u64 | commit term u64 | reject hint u64 | priority i64 | type u8 |
//!            | reject u8 | context len u16 | entries u32 | context | entries × entry |
//!   entry:   | index u64 | term u64 | type u8 | len u32 | payload |
//! ```
//!
//! Little-endian. The dialling node sends its supported [`VERSIONS`], and the response selects the
//! newest common one. `len` counts the bytes after it, and `crc` (CRC-32) covers the bytes after
//! it. Payloads are not copied: they are sent as separate buffers, and decoded as slices of the
//! frame if they make up most of it. `incarnation` changes when the sender restarts or loses a
//! leader replica. A frame without messages is a node heartbeat.
//!
//! Message types are numbered as in the `raft` crate. Local-only types and proposals (only leaders
//! propose) are rejected. `MsgSnapshot` offers a snapshot: `index` and `log term` identify its last
//! entry, and `reject hint` holds its number. The follower then requests its chunks; see
//! [`Payload`]. `MsgBeat`, local-only in the `raft` crate, here means that the leader quiesces; see
//! `replica/quiesce.rs`. In a response, `priority` -1 means that the sender's store is building;
//! see `replica/building.rs`. Since version 4, large frames are sent in [`pieces`].

mod handshake;
pub(crate) mod pieces;
mod snapshot;
pub(crate) use handshake::version_mismatch;
pub use handshake::{
    HANDSHAKE_BYTES, HANDSHAKE_REPLY_BYTES, Handshake, HandshakeReply, MAGIC, VERSIONS,
};
pub use snapshot::{CHUNK_BYTES_MAX, SnapshotChunk, SnapshotEnd, SnapshotRequest};

use bytes::{BufMut, Bytes, BytesMut};
use millpond_runtime::{
    GroupId,
    codec::{Reader, UnexpectedEof},
    limits::{ENTRY_BYTES_MAX, FRAME_BYTES_MAX},
};
use raft::eraftpb::{Entry, EntryType, Message, MessageType, Snapshot};
use snapshot::Head;

/// Bytes before a frame's messages.
pub const HEAD_BYTES: usize = 20;
/// Bytes of a message before its context.
const MESSAGE_BYTES: usize = 88;
/// Bytes of an entry before its payload.
const ENTRY_BYTES: usize = 21;
/// Payloads below this size are copied into the preceding buffer, which is cheaper than a separate
/// one.
const COPIED_BYTES_MAX: usize = 1024;
/// Fraction of the frame (numerator, denominator) below which a message's payloads are copied out.
///
/// Payloads stay in memory for a long time and would pin the other messages of the frame. The
/// payloads of one message are freed together.
const ZERO_COPY_FRACTION_MIN: (usize, usize) = (3, 4);
/// Maximum size of a read index request id.
const READ_BYTES_MAX: usize = 64;
/// Maximum number of entries preallocated when decoding a message.
const ENTRIES_PREALLOCATED_MAX: usize = 16;
/// Maximum frame size, in bytes. Senders end a frame earlier, after the message that reaches
/// [`CUT_BYTES`].
pub const BYTES_MAX: usize = FRAME_BYTES_MAX;
/// Frame size, in bytes, at which no further message is added.
pub const CUT_BYTES: usize = 1 << 20;

/// A message of one replica to another of its group.
#[derive(Clone, Debug, PartialEq)]
pub struct Envelope {
    /// The group.
    pub group: GroupId,
    /// The message.
    pub payload: Payload,
}

/// Content of a message between replicas.
#[derive(Clone, Debug, PartialEq)]
pub enum Payload {
    /// A Raft message. A snapshot offer carries the index and term of its last entry, and the
    /// snapshot number as 8 little-endian bytes of data. The membership is not sent.
    Raft(Message),
    /// A request for a snapshot chunk, or a keepalive for the transfer.
    Request(SnapshotRequest),
    /// A snapshot chunk.
    Chunk(SnapshotChunk),
    /// The end of a snapshot transfer, successful or not.
    End(SnapshotEnd),
}

/// A batch of messages from one node to another.
#[derive(Clone, Debug, PartialEq)]
pub struct Frame {
    /// The sender's incarnation: a random number whose lowest bit is set if the sender honours
    /// leader leases (`replica/lease.rs`).
    pub incarnation: u64,
    /// The messages of the sender's replicas.
    pub envelopes: Vec<Envelope>,
}

impl Envelope {
    /// Whether delaying the message could cause or prolong an election. Raft tolerates that such a
    /// message overtakes others.
    pub(crate) fn is_urgent(&self) -> bool {
        use MessageType::{
            MsgAppendResponse, MsgHeartbeat, MsgHeartbeatResponse, MsgRequestPreVote,
            MsgRequestPreVoteResponse, MsgRequestVote, MsgRequestVoteResponse,
        };
        let Payload::Raft(message) = &self.payload else { return false };
        matches!(
            message.get_msg_type(),
            MsgHeartbeat
                | MsgHeartbeatResponse
                | MsgAppendResponse
                | MsgRequestPreVote
                | MsgRequestPreVoteResponse
                | MsgRequestVote
                | MsgRequestVoteResponse
        )
    }

    /// Returns the encoded size in bytes.
    #[must_use]
    pub fn frame_bytes(&self) -> usize {
        let message = match &self.payload {
            Payload::Raft(message) => message,
            Payload::Chunk(chunk) => return MESSAGE_BYTES + chunk.data.len(),
            Payload::Request(_) | Payload::End(_) => return MESSAGE_BYTES,
        };
        let entries: usize = message.entries.iter().map(|e| ENTRY_BYTES + e.data.len()).sum();
        MESSAGE_BYTES + message.context.len() + entries
    }
}

/// A protocol violation by a peer. The connection must be closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The message is truncated.
    #[error("truncated peer message: {0}")]
    Short(#[from] UnexpectedEof),
    /// The data was corrupted in transit.
    #[error("a peer's frame has checksum {found:#010x}, expected {expected:#010x}")]
    Checksum {
        /// The checksum in the message.
        expected: u32,
        /// The computed checksum.
        found: u32,
    },
    /// The message is malformed.
    #[error("malformed peer message: {0}")]
    Malformed(String),
    /// The cluster, node or protocol version does not match.
    #[error("unexpected or incompatible peer: {0}")]
    UnexpectedPeer(String),
}

/// Encodes a frame as a sequence of buffers to be sent in order.
#[must_use]
pub fn encode(incarnation: u64, envelopes: &[Envelope]) -> Vec<Bytes> {
    let mut builder = FrameBuilder::default();
    builder.open.put_bytes(0, HEAD_BYTES);
    for Envelope { group, payload } in envelopes {
        match payload {
            Payload::Raft(message) => builder.put_message(*group, message),
            Payload::Request(request) => request.head().put(*group, &mut builder.open),
            Payload::End(end) => end.head().put(*group, &mut builder.open),
            Payload::Chunk(chunk) => {
                chunk.head().put(*group, &mut builder.open);
                builder.put_payload(&chunk.data);
            }
        }
    }
    builder.finish(envelopes.len() as u32, incarnation)
}

/// Builds a frame from alternating header buffers and shared payloads.
#[derive(Default)]
struct FrameBuilder {
    done: Vec<Bytes>,
    open: BytesMut,
}

impl FrameBuilder {
    fn put_message(&mut self, group: GroupId, m: &Message) {
        let mut head = Head {
            from: m.from,
            to: m.to,
            numbers: [m.term, m.log_term, m.index, m.commit, m.commit_term, m.reject_hint],
            priority: m.priority,
            kind: m.get_msg_type() as u8,
            reject: m.reject,
            context: m.context.len() as u16,
            count: m.entries.len() as u32,
        };
        if m.get_msg_type() == MessageType::MsgSnapshot {
            let (snapshot, metadata) = (m.get_snapshot(), m.get_snapshot().get_metadata());
            head.numbers = [
                m.term,
                metadata.term,
                metadata.index,
                m.commit,
                m.commit_term,
                snapshot_number(snapshot),
            ];
        }
        head.put(group, &mut self.open);
        self.open.put_slice(&m.context);
        m.entries.iter().for_each(|entry| self.put_entry(entry));
    }

    fn put_entry(&mut self, entry: &Entry) {
        self.open.put_u64_le(entry.index);
        self.open.put_u64_le(entry.term);
        self.open.put_u8(entry.get_entry_type() as u8);
        self.open.put_u32_le(entry.data.len() as u32);
        self.put_payload(&entry.data);
    }

    fn put_payload(&mut self, data: &Bytes) {
        if data.len() < COPIED_BYTES_MAX {
            return self.open.put_slice(data);
        }
        self.done.push(self.open.split().freeze());
        self.done.push(data.clone());
    }

    fn finish(mut self, count: u32, incarnation: u64) -> Vec<Bytes> {
        self.done.push(self.open.freeze());
        let len: usize = self.done.iter().map(Bytes::len).sum();
        let mut first = BytesMut::from(&self.done[0][..]);
        first[..4].copy_from_slice(&((len - 4) as u32).to_le_bytes());
        first[8..12].copy_from_slice(&count.to_le_bytes());
        first[12..20].copy_from_slice(&incarnation.to_le_bytes());
        let mut hash = crc32fast::Hasher::new();
        hash.update(&first[8..]);
        self.done[1..].iter().for_each(|chunk| hash.update(chunk));
        first[4..8].copy_from_slice(&hash.finalize().to_le_bytes());
        self.done[0] = first.freeze();
        self.done
    }
}

/// Returns the total length of the frame that `bytes` starts with, including `len`, or `None`
/// before four bytes have arrived.
pub fn frame_len(bytes: &[u8]) -> Result<Option<usize>, WireError> {
    let Some(len) = bytes.get(..4) else { return Ok(None) };
    let len = 4 + u32::from_le_bytes([len[0], len[1], len[2], len[3]]) as usize;
    if (HEAD_BYTES..=BYTES_MAX).contains(&len) {
        return Ok(Some(len));
    }
    Err(WireError::Malformed(format!("frame of {len} bytes, expected {HEAD_BYTES} to {BYTES_MAX}")))
}

/// Reads a whole frame.
pub fn decode(frame: &Bytes) -> Result<Frame, WireError> {
    let mut r = Reader::new(frame);
    let (len, expected) = (r.u32()? as usize, r.u32()?);
    if len + 4 != frame.len() {
        return Err(WireError::Malformed(format!(
            "frame has {} bytes but declares {}",
            frame.len(),
            len + 4
        )));
    }
    let found = crc32fast::hash(&frame[8..]);
    if found != expected {
        return Err(WireError::Checksum { expected, found });
    }
    let (count, incarnation) = (r.u32()? as usize, r.u64()?);
    if count > r.left() / MESSAGE_BYTES {
        return Err(WireError::Malformed(format!("{count} messages in {} bytes", r.left())));
    }
    // The frame size bounds `count`. Preallocating avoids repeated reallocation.
    let mut envelopes = Vec::with_capacity(count);
    for _ in 0..count {
        envelopes.push(message(&mut r, frame)?);
    }
    if r.left() > 0 {
        return Err(WireError::Malformed(format!(
            "{} trailing bytes after the last message",
            r.left()
        )));
    }
    Ok(Frame { incarnation, envelopes })
}

fn message(r: &mut Reader<'_>, frame: &Bytes) -> Result<Envelope, WireError> {
    let group = GroupId(r.u64()?);
    let head = Head::read(r)?;
    if let Some(payload) = snapshot::decode(&head, r, frame)? {
        return Ok(Envelope { group, payload });
    }
    let Head {
        from,
        to,
        numbers: [term, log_term, index, commit, commit_term, reject_hint],
        priority,
        reject,
        ..
    } = head;
    let mut m = Message {
        from,
        to,
        term,
        log_term,
        index,
        commit,
        commit_term,
        reject_hint,
        priority,
        reject,
        ..Message::default()
    };
    m.set_msg_type(type_of(head.kind)?);
    if m.get_msg_type() == MessageType::MsgSnapshot {
        decode_offer(&mut m)?;
    }
    let (context, entries) = (usize::from(head.context), head.count as usize);
    m.context = Bytes::copy_from_slice(r.take(context)?);
    if entries > r.left() / ENTRY_BYTES {
        return Err(WireError::Malformed(format!("{entries} entries in {} bytes", r.left())));
    }
    // Most messages have one entry. Larger counts are not trusted for preallocation.
    let mut read = Vec::with_capacity(entries.min(ENTRIES_PREALLOCATED_MAX));
    for _ in 0..entries {
        read.push(entry(r, frame)?);
    }
    m.set_entries(read.into());
    check_entries(&m)?;
    let payloads: usize = m.entries.iter().map(|entry| entry.data.len()).sum();
    if payloads * ZERO_COPY_FRACTION_MIN.1 < frame.len() * ZERO_COPY_FRACTION_MIN.0 {
        m.entries.iter_mut().for_each(|entry| entry.data = Bytes::copy_from_slice(&entry.data));
    }
    Ok(Envelope { group, payload: Payload::Raft(m) })
}

/// Builds the snapshot offer from the message's header fields.
fn decode_offer(m: &mut Message) -> Result<(), WireError> {
    if m.index == 0 || m.log_term == 0 || m.log_term > m.term || m.index > i64::MAX as u64 {
        return Err(WireError::Malformed(format!(
            "a snapshot of entry {} of term {}, offered in term {}",
            m.index, m.log_term, m.term
        )));
    }
    let (index, term, number) = (
        std::mem::take(&mut m.index),
        std::mem::take(&mut m.log_term),
        std::mem::take(&mut m.reject_hint),
    );
    let snapshot = m.mut_snapshot();
    snapshot.data = Bytes::copy_from_slice(&number.to_le_bytes());
    let metadata = snapshot.mut_metadata();
    (metadata.index, metadata.term) = (index, term);
    Ok(())
}

/// Returns the number of an offered snapshot, or 0 if it has none.
pub(crate) fn snapshot_number(snapshot: &Snapshot) -> u64 {
    snapshot.data.as_ref().try_into().map_or(0, u64::from_le_bytes)
}

/// Checks that a message's entries meet Raft's assumptions.
fn check_entries(m: &Message) -> Result<(), WireError> {
    match m.get_msg_type() {
        MessageType::MsgAppend => {
            let expected = (1..=m.entries.len() as u64).map(|n| m.index.checked_add(n));
            match m
                .entries
                .iter()
                .zip(expected)
                .find(|(entry, expected)| Some(entry.index) != *expected)
            {
                Some((entry, _)) => Err(WireError::Malformed(format!(
                    "entry {} is out of sequence in an append after entry {}",
                    entry.index, m.index
                ))),
                None => Ok(()),
            }
        }
        // The single entry holds the read's request id.
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp
            if m.entries.len() == 1 && m.entries[0].data.len() <= READ_BYTES_MAX =>
        {
            Ok(())
        }
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => {
            Err(WireError::Malformed("read index message without a valid request id".into()))
        }
        _ if m.entries.is_empty() => Ok(()),
        other => Err(WireError::Malformed(format!("entries in a message of type {}", other as u8))),
    }
}

fn entry(r: &mut Reader<'_>, frame: &Bytes) -> Result<Entry, WireError> {
    let mut entry = Entry { index: r.u64()?, term: r.u64()?, ..Entry::default() };
    entry.set_entry_type(match r.u8()? {
        0 => EntryType::EntryNormal,
        1 => EntryType::EntryConfChange,
        2 => EntryType::EntryConfChangeV2,
        other => return Err(WireError::Malformed(format!("an entry of type {other}"))),
    });
    let len = r.u32()? as usize;
    if len > ENTRY_BYTES_MAX {
        return Err(WireError::Malformed(format!("an entry of {len} bytes")));
    }
    entry.data = frame.slice_ref(r.take(len)?);
    Ok(entry)
}

/// Decodes a message type, accepting only those exchanged between nodes.
fn type_of(n: u8) -> Result<MessageType, WireError> {
    use MessageType::{
        MsgAppend, MsgAppendResponse, MsgBeat, MsgHeartbeat, MsgHeartbeatResponse, MsgReadIndex,
        MsgReadIndexResp, MsgRequestPreVote, MsgRequestPreVoteResponse, MsgRequestVote,
        MsgRequestVoteResponse, MsgSnapshot, MsgTimeoutNow, MsgTransferLeader,
    };
    const TYPES: [MessageType; 14] = [
        MsgBeat,
        MsgAppend,
        MsgAppendResponse,
        MsgRequestVote,
        MsgRequestVoteResponse,
        MsgSnapshot,
        MsgHeartbeat,
        MsgHeartbeatResponse,
        MsgTransferLeader,
        MsgTimeoutNow,
        MsgReadIndex,
        MsgReadIndexResp,
        MsgRequestPreVote,
        MsgRequestPreVoteResponse,
    ];
    TYPES
        .into_iter()
        .find(|t| *t as u8 == n)
        .ok_or_else(|| WireError::Malformed(format!("a message of type {n}")))
}

#[cfg(test)]
mod tests;
