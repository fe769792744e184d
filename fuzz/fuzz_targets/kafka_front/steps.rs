//! Decoding of a fuzz input into steps.

use millpond_kafka::versions;

/// Byte offset of a batch's checksum. It covers the bytes from `CRC_FROM`.
const CRC_AT: usize = 17;
const CRC_FROM: usize = 21;
const BATCH_HEAD_BYTES: usize = 61;
const LENGTH_AT: usize = 8;
const MAGIC_AT: usize = 16;

/// An action on one of the connections.
pub(crate) struct Step {
    /// Connection index.
    pub(crate) on: usize,
    /// Action to perform.
    pub(crate) action: Action,
}

/// Action of a [`Step`].
pub(crate) enum Action {
    /// A request: its API, its version, its body, and whether it comes byte by byte.
    Request(i16, i16, Vec<u8>, bool),
    /// A request with a wrong length prefix. The first field is the difference, or selects an
    /// extreme length.
    WrongLength(i8, i16, i16, Vec<u8>),
    /// Raw bytes.
    Raw(Vec<u8>),
    /// Advances time by this many ms.
    Sleep(u64),
    /// Closes the connection.
    Close,
}

struct Input {
    bytes: std::vec::IntoIter<u8>,
}

impl Input {
    fn u8(&mut self) -> Option<u8> {
        self.bytes.next()
    }

    fn bytes(&mut self) -> Option<Vec<u8>> {
        let len = u16::from_le_bytes([self.u8()?, self.u8()?]);
        Some(self.bytes.by_ref().take(usize::from(len)).collect())
    }

    fn request(&mut self) -> Option<(i16, i16, Vec<u8>)> {
        Some((i16::from(self.u8()?), i16::from(self.u8()?), self.bytes()?))
    }

    fn next(&mut self) -> Option<Step> {
        let first = self.u8()?;
        let what = match (first >> 1) & 7 {
            kind @ (0 | 1 | 7) => {
                let (key, version, body) = self.request()?;
                Action::Request(key, version, body, kind == 1)
            }
            2 => {
                let (version, acks) = (i16::from(self.u8()?), self.u8()?);
                Action::Request(
                    versions::PRODUCE.key,
                    version,
                    produce(version, acks, &fix_header(self.bytes()?)),
                    false,
                )
            }
            3 => {
                let lie = self.u8()? as i8;
                let (key, version, body) = self.request()?;
                Action::WrongLength(lie, key, version, body)
            }
            4 => Action::Raw(self.bytes()?),
            5 => Action::Sleep(u64::from(self.u8()?) * 50),
            _ => Action::Close,
        };
        Some(Step { on: usize::from(first & 1), action: what })
    }
}

/// The steps of an input.
pub(crate) fn steps(data: Vec<u8>) -> impl Iterator<Item = Step> {
    let mut input = Input { bytes: data.into_iter() };
    std::iter::from_fn(move || input.next())
}

/// Sets a valid length, magic and checksum, which the fuzzer cannot guess.
fn fix_header(mut batch: Vec<u8>) -> Vec<u8> {
    if batch.len() < BATCH_HEAD_BYTES {
        return batch;
    }
    let len = (batch.len() - LENGTH_AT - 4) as u32;
    batch[LENGTH_AT..LENGTH_AT + 4].copy_from_slice(&len.to_be_bytes());
    batch[MAGIC_AT] = 2;
    let crc = crc32c::crc32c(&batch[CRC_FROM..]);
    batch[CRC_AT..CRC_FROM].copy_from_slice(&crc.to_be_bytes());
    batch
}

/// Encodes the body of a Produce request for partition 0 of `t`.
fn produce(version: i16, acks: u8, batch: &[u8]) -> Vec<u8> {
    let flexible = versions::PRODUCE.is_flexible(version);
    let acks = i16::from(acks % 3) - 1;
    let mut body = Vec::new();
    body.extend(if flexible { &[0_u8][..] } else { &[0xff, 0xff] });
    body.extend(acks.to_be_bytes());
    body.extend(1_000_i32.to_be_bytes());
    if flexible {
        body.extend([2, 2, b't', 2, 0, 0, 0, 0]);
        let mut len = batch.len() + 1;
        while len > 0x7f {
            body.push(len as u8 | 0x80);
            len >>= 7;
        }
        body.push(len as u8);
        body.extend(batch);
        body.extend([0, 0, 0]);
    } else {
        body.extend([0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 1, 0, 0, 0, 0]);
        body.extend((batch.len() as u32).to_be_bytes());
        body.extend(batch);
    }
    body
}

/// Encodes a request frame with the correlation ID `number`.
pub(crate) fn frame(number: i32, key: i16, version: i16, body: &[u8]) -> Vec<u8> {
    let mut frame = vec![0; 4];
    frame.extend(key.to_be_bytes());
    frame.extend(version.to_be_bytes());
    frame.extend(number.to_be_bytes());
    frame.extend([0, 4, b'f', b'u', b'z', b'z']);
    if versions::api(key).is_ok_and(|api| api.request_header(version) >= 2) {
        frame.push(0);
    }
    frame.extend(body);
    let len = (frame.len() - 4) as u32;
    frame[..4].copy_from_slice(&len.to_be_bytes());
    frame
}
