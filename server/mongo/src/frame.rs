//! Messages on a connection. All integers are little-endian.
//!
//! ```text
//!   header         | length u32 | request id i32 | response to i32 | opcode u32 |
//!   OP_MSG         | flags u32 | sections | CRC-32C, if flagged |
//!     body         | 0 | document |
//!     sequence     | 1 | length u32 | name, NUL | documents |
//!   OP_QUERY       | flags u32 | "<db>.$cmd", NUL | skip i32 | limit i32 | document |
//!   OP_REPLY       | flags u32 | cursor i64 | from i32 | count i32 | document |
//!   OP_COMPRESSED  | opcode u32 | uncompressed length u32 | compressor u8 | data |
//! ```
//!
//! A [`FrameError`] ends the connection. Invalid BSON in a valid frame fails only its request.

use crate::{
    COMMAND_BYTES_MAX, STATEMENTS_MAX,
    compression::Compressor,
    ensure,
    request::{Request, Sequence},
};
use bytes::{Buf, BufMut, Bytes};
use millpond_bson::{Document, DocumentBuilder};
use millpond_query::{Code, Error, Result};

/// Size of a message's header.
pub const HEADER_BYTES: usize = 16;
/// The largest message that a driver sends to any server.
pub const MESSAGE_BYTES_MAX: usize = 48_000_000;
/// The smallest request: an `OP_MSG` with an empty body.
pub const MESSAGE_BYTES_MIN: usize = HEADER_BYTES + 10;

const OP_REPLY: u32 = 1;
const OP_QUERY: u32 = 2004;
const OP_COMPRESSED: u32 = 2012;
const OP_MSG: u32 = 2013;

const CHECKSUM_PRESENT: u32 = 1;
const MORE_TO_COME: u32 = 2;
/// The flags that a receiver must understand.
const REQUIRED_FLAGS: u32 = 0xffff;

/// Maximum document sequences of a message. No command has more than two.
const SEQUENCES_MAX: usize = 4;
/// Longest name of a sequence or of the namespace of an `OP_QUERY`, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// Size from which the reply to a compressed request is compressed.
const COMPRESS_BYTES_MIN: usize = 1024;

/// A violation of the framing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The message is too long, before or after decompression.
    #[error("a message of {bytes} bytes exceeds the limit of {bytes_max} bytes")]
    TooLarge {
        /// The declared size.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The opcode is unknown or obsolete.
    #[error("opcode {0} is not supported: use a driver for MongoDB 4.2 or later")]
    Opcode(u32),
    /// The message does not have the format of its opcode.
    #[error("malformed message: {0}")]
    Malformed(&'static str),
}

const TRUNCATED: FrameError = FrameError::Malformed("it is truncated");

impl From<FrameError> for Error {
    fn from(error: FrameError) -> Self {
        Self::new(Code::PROTOCOL_ERROR, error.to_string())
    }
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().copied().map(u32::from_le_bytes)
}

/// Whether `bytes` begin with the header of a request.
pub fn is_request(bytes: &[u8]) -> bool {
    word(bytes, 8) == Some(0) && matches!(word(bytes, 12), Some(OP_MSG | OP_QUERY | OP_COMPRESSED))
}

/// Returns the length of the first message in `bytes` once all of it is there.
pub fn complete_len(bytes: &[u8], bytes_max: usize) -> Result<Option<usize>, FrameError> {
    match word(bytes, 0).map(|len| len as usize) {
        Some(..HEADER_BYTES) => Err(FrameError::Malformed("it is shorter than its header")),
        Some(bytes) if bytes > bytes_max => Err(FrameError::TooLarge { bytes, bytes_max }),
        len => Ok(len.filter(|len| *len <= bytes.len())),
    }
}

/// A message whose header is checked, and whose payload is not.
#[derive(Debug)]
pub struct Frame {
    reply_to: ReplyTo,
    response_to: u32,
    message_bytes: usize,
    payload: Bytes,
    /// Size of the payload after decompression.
    payload_bytes: usize,
}

/// A decoded message.
#[derive(Debug)]
pub struct Message {
    /// The command, or the error to reply with.
    pub request: Result<Request>,
    /// False if the client reads no reply, not even an error (`w: 0`).
    pub expects_reply: bool,
}

impl Frame {
    /// Checks the header of a complete message, which may expand to at most `bytes_max` bytes.
    pub fn new(message: Bytes, bytes_max: usize) -> Result<Self, FrameError> {
        let field = |at| word(&message, at).ok_or(TRUNCATED);
        let (request_id, response_to, mut opcode) = (field(4)?, field(8)?, field(12)?);
        let mut payload = message.slice(HEADER_BYTES..);
        let (mut payload_bytes, mut compressor) = (payload.len(), None);
        if opcode == OP_COMPRESSED {
            opcode = payload.try_get_u32_le().or(Err(TRUNCATED))?;
            payload_bytes = payload.try_get_u32_le().or(Err(TRUNCATED))? as usize;
            let known = Compressor::ALL.get(usize::from(payload.try_get_u8().or(Err(TRUNCATED))?));
            compressor = Some(*known.ok_or(FrameError::Malformed("unknown compressor"))?);
        }
        if HEADER_BYTES + payload_bytes > bytes_max {
            return Err(FrameError::TooLarge { bytes: HEADER_BYTES + payload_bytes, bytes_max });
        }
        if !matches!(opcode, OP_MSG | OP_QUERY) {
            return Err(FrameError::Opcode(opcode));
        }
        let reply_to = ReplyTo { request_id, is_legacy: opcode == OP_QUERY, compressor };
        Ok(Self { reply_to, response_to, message_bytes: message.len(), payload, payload_bytes })
    }

    /// Returns the size of the message as it was received.
    pub fn received_bytes(&self) -> usize {
        self.message_bytes
    }

    /// Returns the number of bytes that [`Frame::decode`] processes.
    pub fn decoded_bytes(&self) -> usize {
        self.payload_bytes.max(self.payload.len())
    }

    /// Returns how to frame the reply.
    pub fn reply_to(&self) -> ReplyTo {
        self.reply_to
    }

    /// Decompresses the payload and validates its documents, in linear time.
    pub fn decode(mut self) -> Result<Message, FrameError> {
        if let Some(compressor) = self.reply_to.compressor {
            let payload = compressor.decompress(&self.payload, self.payload_bytes);
            let wrong = FrameError::Malformed("it does not decompress to its declared size");
            self.payload = payload.ok_or(wrong)?.into();
        }
        let flags = word(&self.payload, 0).ok_or(TRUNCATED)?;
        let mut rest = self.payload.slice(4..);
        if self.reply_to.is_legacy {
            return Ok(Message { request: read_query(rest), expects_reply: true });
        }
        if flags & REQUIRED_FLAGS & !(CHECKSUM_PRESENT | MORE_TO_COME) != 0 {
            return Err(FrameError::Malformed("unknown required flag"));
        }
        if flags & CHECKSUM_PRESENT != 0 {
            rest.truncate(rest.len().checked_sub(4).ok_or(TRUNCATED)?);
            self.verify_checksum()?;
        }
        Ok(Message { request: read_sections(rest), expects_reply: flags & MORE_TO_COME == 0 })
    }

    fn verify_checksum(&self) -> Result<(), FrameError> {
        let (covered, checksum) = self.payload.split_last_chunk().ok_or(TRUNCATED)?;
        let header = header(self.payload.len(), self.reply_to.request_id, self.response_to, OP_MSG);
        if crc32c::crc32c_append(crc32c::crc32c(&header), covered) != u32::from_le_bytes(*checksum)
        {
            return Err(FrameError::Malformed("wrong checksum"));
        }
        Ok(())
    }
}

fn read_sections(mut rest: Bytes) -> Result<Request> {
    let (mut body, mut sequences) = (None, Vec::new());
    while let Ok(kind) = rest.try_get_u8() {
        match kind {
            0 if body.is_none() => body = Some(read_document(&mut rest)?),
            1 if sequences.len() < SEQUENCES_MAX => sequences.push(read_sequence(&mut rest)?),
            0 | 1 => return Err(FrameError::Malformed("too many sections").into()),
            _ => return Err(FrameError::Malformed("unknown kind of section").into()),
        }
    }
    Request::new(body.ok_or(FrameError::Malformed("it has no body"))?, sequences)
}

fn read_sequence(rest: &mut Bytes) -> Result<Sequence> {
    let len = word(rest, 0).map(|len| len as usize).filter(|len| (4..=rest.len()).contains(len));
    let mut section = rest.split_to(len.ok_or(TRUNCATED)?).slice(4..);
    let (name, mut documents) = (read_name(&mut section)?, Vec::new());
    while !section.is_empty() {
        ensure!(
            documents.len() < STATEMENTS_MAX,
            Code::INVALID_LENGTH,
            "'{name}' must have at most {STATEMENTS_MAX} elements"
        );
        documents.push(read_document(&mut section)?);
    }
    Ok(Sequence { name, documents })
}

fn read_document(rest: &mut Bytes) -> Result<Document> {
    let document = Document::split_from(rest)?;
    let bytes = document.byte_len();
    ensure!(
        bytes <= COMMAND_BYTES_MAX,
        Code::BSON_OBJECT_TOO_LARGE,
        "a document of {bytes} bytes exceeds the limit of 16 MiB"
    );
    Ok(document)
}

fn read_name(rest: &mut Bytes) -> Result<String, FrameError> {
    let len = rest.iter().take(NAME_BYTES_MAX + 1).position(|byte| *byte == 0);
    let len = len.ok_or(FrameError::Malformed("a name is too long or has no end"))?;
    Ok(String::from_utf8_lossy(&rest.split_to(len + 1)[..len]).into_owned())
}

/// Reads an `OP_QUERY`, which is valid only for the handshake.
fn read_query(mut rest: Bytes) -> Result<Request> {
    let namespace = read_name(&mut rest)?;
    let _skip_and_limit = rest.try_get_u64().or(Err(TRUNCATED))?;
    let query = read_document(&mut rest)?;
    let wrapped = query.get("$query").and_then(|command| command.as_document());
    let command = wrapped.unwrap_or(query.view());
    let database = namespace.strip_suffix(".$cmd");
    let mut body = DocumentBuilder::new();
    body.append_all(command).append_some("$db", database.filter(|_| !command.contains_key("$db")));
    let request = Request::from(body.finish());
    ensure!(
        database.is_some() && matches!(request.name(), "hello" | "isMaster" | "ismaster"),
        Code::UNSUPPORTED_OP_QUERY_COMMAND,
        "OP_QUERY is supported only for the handshake: use a driver for MongoDB 4.2 or later"
    );
    Ok(request)
}

/// The properties of a request that determine the framing of its reply.
#[derive(Clone, Copy, Debug)]
pub struct ReplyTo {
    request_id: u32,
    is_legacy: bool,
    compressor: Option<Compressor>,
}

impl ReplyTo {
    /// Returns the framing of the reply to an invalid message that begins with `bytes`.
    pub fn invalid(bytes: &[u8]) -> Self {
        let is_legacy = word(bytes, 12) == Some(OP_QUERY);
        Self { request_id: word(bytes, 4).unwrap_or(0), is_legacy, compressor: None }
    }

    /// Whether [`ReplyTo::encode`] compresses long replies.
    pub fn compresses(self) -> bool {
        self.compressor.is_some()
    }

    /// Returns the message of a reply in two pieces, so that the document is not copied.
    pub fn encode(self, reply: Document) -> [Bytes; 2] {
        const ONE_DOCUMENT: [u8; 20] = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0];
        const ONLY_A_BODY: [u8; 5] = [0; 5];
        let (opcode, prefix): (_, &[u8]) =
            if self.is_legacy { (OP_REPLY, &ONE_DOCUMENT) } else { (OP_MSG, &ONLY_A_BODY) };
        let len = prefix.len() + reply.byte_len();
        if let Some(compressor) = self.compressor.filter(|_| len >= COMPRESS_BYTES_MIN)
            && let Some(data) = compressor.compress(&[prefix, reply.as_bytes()].concat())
            && data.len() < len
        {
            let mut prefix = [opcode.to_le_bytes(), (len as u32).to_le_bytes()].concat();
            prefix.push(compressor as u8);
            return self.pieces(OP_COMPRESSED, &prefix, data.into());
        }
        self.pieces(opcode, prefix, reply.into_bytes())
    }

    fn pieces(self, opcode: u32, prefix: &[u8], rest: Bytes) -> [Bytes; 2] {
        let header = header(prefix.len() + rest.len(), self.request_id, self.request_id, opcode);
        [[&header[..], prefix].concat().into(), rest]
    }
}

fn header(payload_bytes: usize, id: u32, response_to: u32, opcode: u32) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    let mut rest = &mut header[..];
    for word in [(HEADER_BYTES + payload_bytes) as u32, id, response_to, opcode] {
        rest.put_u32_le(word);
    }
    header
}
