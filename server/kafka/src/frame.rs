//! Frames: a length, then a request or a response.
//!
//! ```text
//!   0     4
//!   | len | header | body |
//! ```
//!
//! `len` is an i32, big-endian, and counts what follows it. Responses get theirs from
//! [`Writer::finish_frame`](super::Writer::finish_frame).

use crate::WireError;
use bytes::{Buf, Bytes, BytesMut};

/// Size of the length prefix.
pub const LENGTH_BYTES: usize = 4;
/// Upper bound on the configurable request size, in bytes, as in Kafka
/// (`socket.request.max.bytes`). The start of a TLS hello or an HTTP request exceeds it when read
/// as a length.
pub const FRAME_BYTES_MAX: usize = 100 * 1024 * 1024;
/// Maximum memory reserved for a frame before its bytes arrive.
const RESERVE_BYTES_MAX: usize = 1024 * 1024;

/// Parses a length prefix and checks it against `bytes_max` and [`FRAME_BYTES_MAX`].
pub fn length(prefix: [u8; LENGTH_BYTES], bytes_max: usize) -> Result<usize, WireError> {
    let claimed = i32::from_be_bytes(prefix);
    let limit = bytes_max.min(FRAME_BYTES_MAX);
    match usize::try_from(claimed) {
        Err(_) | Ok(0) => Err(WireError::FrameLength(claimed)),
        Ok(claimed) if claimed > limit => Err(WireError::FrameTooLarge { claimed, limit }),
        Ok(claimed) => Ok(claimed),
    }
}

/// Splits the next complete frame off `buf`, without its length prefix.
///
/// Returns `None` and reserves some capacity if more bytes are needed. Frames are limited to
/// `bytes_max` and [`FRAME_BYTES_MAX`]. After an error the stream cannot be read further.
pub fn take(buf: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, WireError> {
    let Some(&prefix) = buf.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    let whole = LENGTH_BYTES + length(prefix, bytes_max)?;
    if buf.len() < whole {
        buf.reserve((whole - buf.len()).min(RESERVE_BYTES_MAX));
        return Ok(None);
    }
    let mut frame = buf.split_to(whole);
    frame.advance(LENGTH_BYTES);
    Ok(Some(frame.freeze()))
}

#[cfg(test)]
mod tests;
