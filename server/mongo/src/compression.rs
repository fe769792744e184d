//! The compressors of `OP_COMPRESSED`.

use flate2::{Compression, Decompress, FlushDecompress, Status, write::ZlibEncoder};
use std::io::Write;

/// A compressor, with its id in the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compressor {
    /// No compression.
    Noop = 0,
    /// Snappy without framing.
    Snappy = 1,
    /// Deflate with zlib's header.
    Zlib = 2,
    /// Zstandard.
    Zstd = 3,
}

impl Compressor {
    /// All compressors, indexed by their id.
    pub const ALL: [Self; 4] = [Self::Noop, Self::Snappy, Self::Zlib, Self::Zstd];

    /// Returns the name that the handshake uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Noop => "noop",
            Self::Snappy => "snappy",
            Self::Zlib => "zlib",
            Self::Zstd => "zstd",
        }
    }

    /// Compresses at the fastest level. Returns `None` if the library fails.
    pub(crate) fn compress(self, input: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Noop => Some(input.to_vec()),
            Self::Snappy => snap::raw::Encoder::new().compress_vec(input).ok(),
            Self::Zlib => {
                let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
                encoder.write_all(input).ok()?;
                encoder.finish().ok()
            }
            Self::Zstd => zstd::bulk::compress(input, 1).ok(),
        }
    }

    /// Decompresses to exactly `len` bytes, or returns `None`. Never allocates more than that.
    pub(crate) fn decompress(self, input: &[u8], len: usize) -> Option<Vec<u8>> {
        let mut output = vec![0; len];
        let written = match self {
            Self::Noop => {
                output.get_mut(..input.len())?.copy_from_slice(input);
                input.len()
            }
            Self::Snappy => snap::raw::Decoder::new().decompress(input, &mut output).ok()?,
            Self::Zlib => {
                let mut stream = Decompress::new(true);
                let status = stream.decompress(input, &mut output, FlushDecompress::Finish).ok()?;
                (status == Status::StreamEnd).then_some(stream.total_out() as usize)?
            }
            Self::Zstd => zstd::bulk::decompress_to_buffer(input, &mut output[..]).ok()?,
        };
        (written == len).then_some(output)
    }
}
