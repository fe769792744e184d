//! Large frames in pieces, so that other frames can pass between them.
//!
//! ```text
//!   0     4               8            12             20
//!   | len | frame len u32 | 0xffffffff | position u64 | bytes of the frame |
//! ```
//!
//! The marker is where a frame has its message count. A connection carries the pieces of one frame
//! at a time, in order. The checksum of that frame covers them.

use super::{BYTES_MAX, CUT_BYTES, HEAD_BYTES, WireError};
use bytes::{BufMut, Bytes, BytesMut};
use millpond_runtime::codec::Reader;
use std::collections::VecDeque;

/// The first protocol version with pieces.
const VERSION: u32 = 4;
const MARKER: u32 = u32::MAX;
/// Maximum bytes of a frame in one piece.
const PIECE_BYTES: usize = 256 << 10;
/// Frames up to this size are sent whole, which saves a copy. It covers all frames of topics with
/// the default batch size.
const WHOLE_BYTES_MAX: usize = 2 * CUT_BYTES + PIECE_BYTES;

fn len_of(frame: &[Bytes]) -> usize {
    frame.iter().map(Bytes::len).sum()
}

/// Whether a frame is sent in pieces to a peer of this protocol version.
pub(crate) fn needs_pieces(frame: &[Bytes], version: u32) -> bool {
    version >= VERSION && len_of(frame) > WHOLE_BYTES_MAX
}

/// Cuts an encoded frame into pieces, without copying it.
pub(crate) fn cut(frame: Vec<Bytes>) -> impl Iterator<Item = Vec<Bytes>> {
    let total = len_of(&frame);
    let mut rest = VecDeque::from(frame);
    (0..total).step_by(PIECE_BYTES).map(move |position| {
        let mut left = PIECE_BYTES.min(total - position);
        let mut head = BytesMut::with_capacity(HEAD_BYTES);
        head.put_u32_le((HEAD_BYTES - 4 + left) as u32);
        head.put_u32_le(total as u32);
        head.put_u32_le(MARKER);
        head.put_u64_le(position as u64);
        let mut piece = vec![head.freeze()];
        while let Some(whole) = rest.pop_front_if(|buffer| buffer.len() <= left) {
            left -= whole.len();
            piece.push(whole);
        }
        piece.extend(rest.front_mut().filter(|_| left > 0).map(|buffer| buffer.split_to(left)));
        piece
    })
}

/// Joins the pieces that arrive on one connection. Holds at most [`BYTES_MAX`] bytes.
#[derive(Default)]
pub(crate) struct Assembler {
    partial: Vec<u8>,
}

impl Assembler {
    /// Takes a frame or a piece, and returns the frame that is now complete, if any.
    pub(crate) fn add(&mut self, bytes: Bytes) -> Result<Option<Bytes>, WireError> {
        let mut r = Reader::new(&bytes);
        let (_, total, marker) = (r.u32()?, r.u32()? as usize, r.u32()?);
        if marker != MARKER {
            return Ok(Some(bytes));
        }
        let (position, have, len) = (r.u64()?, self.partial.len(), r.left());
        if position != have as u64 || total > BYTES_MAX || have + len > total {
            return Err(WireError::Malformed(format!(
                "a piece of {len} bytes at byte {position} of {total}, after {have} bytes"
            )));
        }
        if self.partial.capacity() < have + len {
            // Grow as data arrives, and not past the frame, whose entries pin the buffer.
            self.partial.reserve_exact((3 * have).max(len).min(total - have));
        }
        self.partial.extend_from_slice(r.take(len)?);
        Ok((have + len == total).then(|| std::mem::take(&mut self.partial).into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::encode;

    fn frame() -> Vec<Bytes> {
        let lens = [100, PIECE_BYTES - 100, WHOLE_BYTES_MAX + 7, 0];
        lens.into_iter().map(|len| vec![len as u8; len].into()).collect()
    }

    #[test]
    fn pieces_join_to_the_frame_while_other_frames_pass() {
        assert!(needs_pieces(&frame(), VERSION) && !needs_pieces(&frame(), VERSION - 1));
        let (mut assembler, mut joined) = (Assembler::default(), Vec::new());
        let heartbeat = Bytes::from(encode(1, &[]).concat());
        for piece in cut(frame()) {
            joined.extend(assembler.add(piece.concat().into()).expect("a valid piece"));
            assert_eq!(assembler.add(heartbeat.clone()), Ok(Some(heartbeat.clone())));
        }
        assert!(joined == [frame().concat()]);
    }

    #[test]
    fn misplaced_and_oversized_pieces_are_rejected() {
        let pieces: Vec<_> = cut(frame()).map(|piece| piece.concat()).collect();
        assert!(Assembler::default().add(pieces[1].clone().into()).is_err());
        for total in [1, BYTES_MAX as u32 + 1] {
            let mut piece = pieces[0].clone();
            piece[4..8].copy_from_slice(&total.to_le_bytes());
            assert!(Assembler::default().add(piece.into()).is_err());
        }
    }
}
