//! What tables and the manifest consist of: a file header, then checksummed frames.
//!
//! ```text
//! file header: magic [4] | version u32 | file id u64 | crc u32
//! frame:       crc u32 | stored length u32 | raw length u32 | kind u8 | stored bytes
//! ```
//!
//! The stored bytes are an LZ4 block if they are fewer than the raw ones. A frame's checksum also
//! covers the file id and the frame's position, which detects stale and misdirected writes.

use crate::error::{FormatError, ensure};
use bytes::BufMut;
use millpond_runtime::codec::Reader;

/// The format version. The manifest's version also applies to the tables that it lists.
const VERSION: u32 = 1;
pub(crate) const FILE_HEADER_BYTES: usize = 20;
const HEADER_BYTES: usize = 13;
/// The longest frame, compressed or not. A full block plus the largest entry fits.
pub(crate) const BYTES_MAX: usize = 640 << 10;

pub(crate) fn encode_file_header(magic: [u8; 4], file_id: u64) -> Vec<u8> {
    let mut out = magic.to_vec();
    out.put_u32_le(VERSION);
    out.put_u64_le(file_id);
    out.put_u32_le(crc32fast::hash(&out));
    out
}

/// Checks a file header and returns the file id.
pub(crate) fn decode_file_header(magic: [u8; 4], bytes: &[u8]) -> Result<u64, FormatError> {
    let mut reader = Reader::new(bytes);
    ensure(reader.take(4)? == magic, "wrong magic")?;
    let (version, file_id) = (reader.u32()?, reader.u64()?);
    let computed = crc32fast::hash(&bytes[..reader.at()]);
    ensure(reader.u32()? == computed, "checksum mismatch in the file header")?;
    if version == VERSION { Ok(file_id) } else { Err(FormatError::Version(version)) }
}

/// The content of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Data = 1,
    Filter = 2,
    Index = 3,
    Root = 4,
    /// The synced length of the manifest.
    Mark = 5,
    /// Records of a manifest edit that continues in the next frame.
    EditPart = 6,
    /// The last records of a manifest edit.
    EditEnd = 7,
}

impl Kind {
    fn decode(byte: u8) -> Result<Self, FormatError> {
        Ok(match byte {
            1 => Self::Data,
            2 => Self::Filter,
            3 => Self::Index,
            4 => Self::Root,
            5 => Self::Mark,
            6 => Self::EditPart,
            7 => Self::EditEnd,
            _ => return Err(FormatError::Invalid("unknown kind of frame")),
        })
    }
}

/// The place of a frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Address {
    pub(crate) file_id: u64,
    pub(crate) position: u64,
}

impl Address {
    fn checksum(self, covered: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&self.file_id.to_le_bytes());
        hasher.update(&self.position.to_le_bytes());
        hasher.update(covered);
        hasher.finalize()
    }
}

/// A decoded frame.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) kind: Kind,
    pub(crate) raw: Vec<u8>,
    /// Length in the file, with the header.
    pub(crate) len: usize,
}

/// Appends a frame to `out`. It is compressed if that saves an eighth.
pub(crate) fn encode(address: Address, kind: Kind, raw: &[u8], out: &mut Vec<u8>) {
    assert!(HEADER_BYTES + raw.len() <= BYTES_MAX, "a frame of {} bytes is too long", raw.len());
    let compressed = lz4_flex::block::compress(raw);
    let stored = if compressed.len() < raw.len() - raw.len() / 8 { &compressed } else { raw };
    let start = out.len();
    out.put_u32_le(0);
    out.put_u32_le(stored.len() as u32);
    out.put_u32_le(raw.len() as u32);
    out.put_u8(kind as u8);
    out.put_slice(stored);
    let crc = address.checksum(&out[start + 4..]);
    out[start..start + 4].copy_from_slice(&crc.to_le_bytes());
}

/// Checks and decompresses the frame at the start of `bytes`.
pub(crate) fn decode(address: Address, bytes: &[u8]) -> Result<Frame, FormatError> {
    let mut reader = Reader::new(bytes);
    let (crc, stored_len, raw_len) =
        (reader.u32()?, reader.u32()? as usize, reader.u32()? as usize);
    ensure(stored_len <= raw_len && HEADER_BYTES + raw_len <= BYTES_MAX, "invalid frame length")?;
    let (kind, stored) = (reader.u8()?, reader.take(stored_len)?);
    let len = reader.at();
    ensure(address.checksum(&bytes[4..len]) == crc, "checksum mismatch")?;
    let raw = if stored_len == raw_len { stored.to_vec() } else { decompress(stored, raw_len)? };
    Ok(Frame { kind: Kind::decode(kind)?, raw, len })
}

fn decompress(stored: &[u8], raw_len: usize) -> Result<Vec<u8>, FormatError> {
    let mut raw = vec![0; raw_len];
    let written = lz4_flex::block::decompress_into(stored, &mut raw);
    ensure(written.is_ok_and(|len| len == raw_len), "invalid compressed data")?;
    Ok(raw)
}
