//! Recognises the protocol of a connection by its first bytes.
//!
//! ```text
//!            0        4            8             12            16         20
//!   native   | len LE | kind flags | correlation               | meta_len |
//!   Kafka    | len BE | key version| correlation | client id ...
//!   MongoDB  | len LE | request id | 0           | opcode      | flags    |
//! ```
//!
//! No valid first request matches two of them. MongoDB's opcodes would be a negative length of
//! Kafka's client id. They could be part of a native correlation id, but a native Hello's
//! `meta_len` is the rest of its frame, which MongoDB's flags never are.

use crate::{LEN_BYTES, conn::Protocol, kafka};
use millpond_mongo::frame::{self as mongo, MESSAGE_BYTES_MAX, MESSAGE_BYTES_MIN};
use millpond_wire::frame::HEAD_BYTES;

/// Returns the protocol, or `None` if more bytes are needed. Unknown bytes count as native.
pub(crate) fn detect_protocol(buf: &[u8]) -> Option<Protocol> {
    let [len @ .., high, low] = *buf.first_chunk::<{ LEN_BYTES + 2 }>()?;
    let little = u32::from_le_bytes(len) as usize;
    match buf.get(..HEAD_BYTES).and_then(<[u8]>::last_chunk) {
        Some(meta_len) if mongo::is_request(buf) => {
            let is_native =
                u32::from_le_bytes(*meta_len) as usize + HEAD_BYTES == little + LEN_BYTES;
            return Some(if is_native { Protocol::Native } else { Protocol::Mongo });
        }
        // With such a length, a request of any protocol is longer than the bytes awaited.
        None if (MESSAGE_BYTES_MIN..=MESSAGE_BYTES_MAX).contains(&little) => return None,
        _ => {}
    }
    let is_kafka = (kafka::REQUEST_BYTES_MIN..1 << 24).contains(&u32::from_be_bytes(len))
        && high == 0
        && kafka::is_known(low);
    Some(if is_kafka { Protocol::Kafka } else { Protocol::Native })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts that no prefix of a frame is taken for another protocol.
    fn assert_detected(head: [[u8; 4]; 5], frame_bytes: u32, protocol: Protocol) {
        let head = &head.as_flattened()[..HEAD_BYTES.min(frame_bytes as usize)];
        assert_eq!(detect_protocol(head), Some(protocol), "{head:?}");
        for len in 0..head.len() {
            assert!(
                detect_protocol(&head[..len]).is_none_or(|found| found == protocol),
                "{head:?}"
            );
        }
    }

    #[test]
    fn protocols_are_never_confused() {
        for len in 26..1100 {
            for (id, opcode) in [(0, 2004), (1, 2013), (18 << 8, 2013)] {
                assert_detected(
                    [len, id, 0, opcode, 0].map(u32::to_le_bytes),
                    len,
                    Protocol::Mongo,
                );
            }
            let native = [len, 1, 0, 2013, len - 16].map(u32::to_le_bytes);
            assert_detected(native, len + 4, Protocol::Native);
        }
        for len in 10..1100 {
            assert_detected(
                [len, 18 << 16, 0, 0, 0].map(u32::to_be_bytes),
                len + 4,
                Protocol::Kafka,
            );
        }
    }
}
