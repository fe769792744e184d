//! Kafka's five compression codecs, with limits on the decompressed size.
//!
//! Decompression does not trust declared sizes: the output grows as data is decoded, up to the
//! limit. The absolute limit protects memory. The ratio limit protects the CPU and applies only
//! above the size of legitimate batches, because these can be very compressible: zstd shrinks a
//! million identical lines 10,000 times.

use crate::{BatchError, Compression};
use bytes::Bytes;
use std::{
    fmt,
    io::{Read, Write},
};
use zstd::zstd_safe::DCtx;

/// Limits on the decompressed size of a batch.
///
/// The size never exceeds `bytes_max`. Above `ratio_from` it is also limited to `ratio_max` times
/// the compressed size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DecompressLimits {
    /// Decompressed bytes at most.
    pub bytes_max: usize,
    /// Decompressed size in bytes above which the ratio limit applies.
    pub ratio_from: usize,
    /// Decompressed bytes per compressed byte at most, past `ratio_from`.
    pub ratio_max: usize,
}

impl Default for DecompressLimits {
    /// Allows 128 MiB, eight times the largest configurable batch size (16 MiB). The 100:1 ratio
    /// limit applies only above 16 MiB, since smaller batches could have been sent uncompressed.
    fn default() -> Self {
        Self { bytes_max: 128 * 1024 * 1024, ratio_from: 16 * 1024 * 1024, ratio_max: 100 }
    }
}

impl DecompressLimits {
    /// At most `bytes_max` bytes, whatever the ratio is.
    #[must_use]
    pub fn bytes(bytes_max: usize) -> Self {
        Self { bytes_max, ratio_from: bytes_max, ratio_max: usize::MAX }
    }

    /// Returns the maximum decompressed size for `len` compressed bytes.
    #[must_use]
    pub fn ceiling(&self, len: usize) -> usize {
        self.bytes_max.min(self.ratio_from.max(len.saturating_mul(self.ratio_max)))
    }
}

/// Bounds of the zstd window size limit, as log2. The lower is what RFC 8878 recommends for every
/// decoder; the upper is what client libraries use at their highest level.
const ZSTD_WINDOW_LOG: std::ops::RangeInclusive<u32> = 23..=27;

/// Head of xerial's framing: its magic, then two version numbers that readers ignore.
const XERIAL_MAGIC: [u8; 8] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0];
const XERIAL_HEAD_BYTES: usize = 16;
/// Block size of xerial's writer, in bytes.
const XERIAL_BLOCK_BYTES: usize = 32 * 1024;

/// Size up to which an output buffer grows by doubling. Each step copies it, and the allocator keeps
/// the freed space, so a buffer that doubles up to its limit takes about three times that limit.
const DOUBLING_BYTES_MAX: usize = 1 << 20;

/// Compresses `bytes`.
pub(crate) fn compress(codec: Compression, bytes: &[u8]) -> std::io::Result<Vec<u8>> {
    match codec {
        Compression::None => Ok(bytes.to_vec()),
        Compression::Gzip => {
            let mut out = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::new(6));
            out.write_all(bytes)?;
            out.finish()
        }
        Compression::Snappy => {
            let mut out = XERIAL_MAGIC.to_vec();
            out.extend_from_slice(&[0, 0, 0, 1, 0, 0, 0, 1]);
            let mut encoder = snap::raw::Encoder::new();
            for block in bytes.chunks(XERIAL_BLOCK_BYTES) {
                let packed = encoder.compress_vec(block)?;
                out.extend_from_slice(&(packed.len() as u32).to_be_bytes());
                out.extend_from_slice(&packed);
            }
            Ok(out)
        }
        Compression::Lz4 => {
            let mut out = lz4_flex::frame::FrameEncoder::new(Vec::new());
            out.write_all(bytes)?;
            Ok(out.finish()?)
        }
        Compression::Zstd => zstd::bulk::compress(bytes, 3),
    }
}

/// Decompresses the records of a batch.
pub(crate) fn decompress(
    codec: Compression,
    bytes: &Bytes,
    limits: DecompressLimits,
) -> Result<Bytes, BatchError> {
    let limit = limits.ceiling(bytes.len());
    match codec {
        Compression::None => Ok(bytes.clone()),
        Compression::Gzip => drain(codec, flate2::read::MultiGzDecoder::new(&bytes[..]), limit),
        Compression::Lz4 => drain(codec, lz4_flex::frame::FrameDecoder::new(&bytes[..]), limit),
        Compression::Zstd => {
            let mut decoder = zstd::stream::read::Decoder::with_buffer(&bytes[..])
                .map_err(|e| decompress_error(codec, e))?;
            // zstd allocates the window size that the frame declares, but touches only as much as
            // it outputs.
            let window_log = (usize::BITS - limit.leading_zeros())
                .clamp(*ZSTD_WINDOW_LOG.start(), *ZSTD_WINDOW_LOG.end());
            decoder.window_log_max(window_log).map_err(|e| decompress_error(codec, e))?;
            drain(codec, decoder, limit)
        }
        Compression::Snappy => snappy(bytes, limit),
    }
}

/// Decompression buffers that are reused across batches.
#[derive(Default)]
pub struct Scratch {
    pub(crate) window: Vec<u8>,
    pub(crate) zstd: Option<DCtx<'static>>,
}

impl Scratch {
    /// Frees the zstd context if an unusual batch made it too large.
    pub fn shrink(&mut self) {
        self.zstd.take_if(|context| context.sizeof() > SCRATCH_BYTES_MAX);
    }
}

impl fmt::Debug for Scratch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scratch").finish_non_exhaustive()
    }
}

/// Maximum context size that [`Scratch`] retains, in bytes: enough for the 2 MiB window of zstd's
/// default level.
const SCRATCH_BYTES_MAX: usize = 3 * 1024 * 1024;
/// Maximum zstd window of a typical stream, in bytes.
const STREAM_WINDOW_BYTES_MAX: u64 = 1 << *ZSTD_WINDOW_LOG.start();
/// Output limit, in bytes, for data whose decoder needs as much memory as it outputs: an unframed
/// snappy block, or zstd with a larger window.
const STREAM_WHOLE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Returns the output limit of [`stream`], in bytes.
pub(crate) fn stream_limit(codec: Compression, bytes: &[u8], limits: DecompressLimits) -> usize {
    let limit = limits.ceiling(bytes.len());
    let has_large_window =
        codec == Compression::Zstd && zstd_window(bytes) > STREAM_WINDOW_BYTES_MAX;
    if has_large_window { limit.min(STREAM_WHOLE_BYTES_MAX) } else { limit }
}

/// The records of a batch as a stream. It takes no more memory than the codec's window or block,
/// [`STREAM_WHOLE_BYTES_MAX`] at the most, and ends one byte past [`stream_limit`].
pub(crate) fn stream<'a>(
    codec: Compression,
    bytes: &'a [u8],
    limits: DecompressLimits,
    context: &'a mut Option<DCtx<'static>>,
) -> Result<Box<dyn Read + 'a>, BatchError> {
    let limit = stream_limit(codec, bytes, limits);
    let end = (limit as u64).saturating_add(1);
    Ok(match codec {
        Compression::None => Box::new(bytes),
        Compression::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(bytes).take(end)),
        Compression::Lz4 => Box::new(lz4_flex::frame::FrameDecoder::new(bytes).take(end)),
        Compression::Zstd => {
            // Later frames may have no larger window than the first one.
            let is_usual = zstd_window(bytes) <= STREAM_WINDOW_BYTES_MAX;
            let window_log = if is_usual { ZSTD_WINDOW_LOG.start() } else { ZSTD_WINDOW_LOG.end() };
            let context = context.get_or_insert_with(DCtx::create);
            let mut decoder = zstd::stream::read::Decoder::with_context(bytes, context);
            decoder.window_log_max(*window_log).map_err(|e| decompress_error(codec, e))?;
            Box::new(decoder.take(end))
        }
        Compression::Snappy => {
            Box::new(SnappyStream::new(bytes, STREAM_WHOLE_BYTES_MAX.min(limit))?.take(end))
        }
    })
}

/// Returns the window size of the first frame in bytes (RFC 8878, 3.1.1.1), or 0 if there is no
/// frame.
fn zstd_window(bytes: &[u8]) -> u64 {
    match bytes {
        [_, _, _, _, descriptor, ..] if descriptor & 0x20 != 0 => {
            zstd::zstd_safe::get_frame_content_size(bytes).ok().flatten().unwrap_or(0)
        }
        [_, _, _, _, _, window, ..] => {
            let base = 1_u64 << (10 + (window >> 3));
            base + base / 8 * u64::from(window & 7)
        }
        _ => 0,
    }
}

/// A snappy decoder that holds one block at a time.
struct SnappyStream<'a> {
    rest: &'a [u8],
    is_framed: bool,
    block: Vec<u8>,
    /// Bytes of the block that were read.
    read: usize,
    block_bytes_max: usize,
}

impl<'a> SnappyStream<'a> {
    fn new(bytes: &'a [u8], block_bytes_max: usize) -> Result<Self, BatchError> {
        let is_framed = bytes.starts_with(&XERIAL_MAGIC);
        let rest = if is_framed { xerial_blocks(bytes)? } else { bytes };
        Ok(Self { rest, is_framed, block: Vec::new(), read: 0, block_bytes_max })
    }

    fn next_block(&mut self) -> Result<(), BatchError> {
        let block = if self.is_framed {
            xerial_block(&mut self.rest)?
        } else {
            std::mem::take(&mut self.rest)
        };
        self.block.clear();
        self.read = 0;
        snappy_block(block, &mut self.block, self.block_bytes_max)
    }
}

impl Read for SnappyStream<'_> {
    fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
        while self.read == self.block.len() && !self.rest.is_empty() {
            self.next_block().map_err(std::io::Error::other)?;
        }
        let n = (&self.block[self.read..]).read(out)?;
        self.read += n;
        Ok(n)
    }
}

pub(crate) fn decompress_error(codec: Compression, why: impl fmt::Display) -> BatchError {
    BatchError::Decompress { codec, message: why.to_string() }
}

/// Reads `decoder` to the end. Fails if the output exceeds `limit`.
fn drain(codec: Compression, decoder: impl Read, limit: usize) -> Result<Bytes, BatchError> {
    let failed = |error| decompress_error(codec, error);
    let (mut rest, mut out) = (decoder.take((limit as u64).saturating_add(1)), Vec::new());
    (&mut rest).take(DOUBLING_BYTES_MAX as u64).read_to_end(&mut out).map_err(failed)?;
    if out.len() == DOUBLING_BYTES_MAX {
        // Only the pages that are written take memory. If the space is refused, the buffer doubles.
        let _ = out.try_reserve_exact(usize::try_from(rest.limit()).unwrap_or(usize::MAX));
        rest.read_to_end(&mut out).map_err(failed)?;
        out.shrink_to_fit();
    }
    if out.len() > limit {
        return Err(BatchError::TooLarge { limit });
    }
    Ok(Bytes::from(out))
}

fn snappy(bytes: &[u8], limit: usize) -> Result<Bytes, BatchError> {
    let mut out = Vec::new();
    if !bytes.starts_with(&XERIAL_MAGIC) {
        snappy_block(bytes, &mut out, limit)?;
        return Ok(Bytes::from(out));
    }
    let mut rest = xerial_blocks(bytes)?;
    out.reserve_exact(xerial_len(rest, limit)?);
    while !rest.is_empty() {
        snappy_block(xerial_block(&mut rest)?, &mut out, limit)?;
    }
    Ok(Bytes::from(out))
}

/// Returns the decompressed size that blocks in xerial's framing declare. Fails beyond `limit`.
fn xerial_len(mut blocks: &[u8], limit: usize) -> Result<usize, BatchError> {
    let mut len = 0;
    while !blocks.is_empty() {
        len += snappy_len(xerial_block(&mut blocks)?, limit - len, limit)?;
    }
    Ok(len)
}

fn xerial_short(wanted: usize, left: usize) -> BatchError {
    BatchError::Short { what: "snappy frame", wanted, left }
}

/// Returns the bytes after the xerial header.
fn xerial_blocks(bytes: &[u8]) -> Result<&[u8], BatchError> {
    bytes.get(XERIAL_HEAD_BYTES..).ok_or_else(|| xerial_short(XERIAL_HEAD_BYTES, bytes.len()))
}

/// The next block in xerial's framing, advancing `rest`.
fn xerial_block<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], BatchError> {
    let (head, behind) =
        rest.split_first_chunk::<4>().ok_or_else(|| xerial_short(4, rest.len()))?;
    let len = u32::from_be_bytes(*head) as usize;
    let block = behind.get(..len).ok_or_else(|| xerial_short(len, behind.len()))?;
    *rest = &behind[len..];
    Ok(block)
}

/// Returns the length that a raw block declares. It is checked against the bytes that are `left` of
/// `limit`, and against snappy's maximum expansion (about 64 times).
fn snappy_len(block: &[u8], left: usize, limit: usize) -> Result<usize, BatchError> {
    let codec = Compression::Snappy;
    let len = snap::raw::decompress_len(block).map_err(|e| decompress_error(codec, e))?;
    if len > left {
        return Err(BatchError::TooLarge { limit });
    }
    // A two-byte snappy element yields at most 64 bytes.
    if len > block.len().saturating_mul(64) {
        return Err(decompress_error(
            codec,
            format!("a block of {} bytes cannot decompress to {len} bytes", block.len()),
        ));
    }
    Ok(len)
}

/// Decompresses one raw block.
fn snappy_block(block: &[u8], out: &mut Vec<u8>, limit: usize) -> Result<(), BatchError> {
    let (codec, from) = (Compression::Snappy, out.len());
    out.resize(from + snappy_len(block, limit.saturating_sub(from), limit)?, 0);
    let n = snap::raw::Decoder::new()
        .decompress(block, &mut out[from..])
        .map_err(|e| decompress_error(codec, e))?;
    out.truncate(from + n);
    Ok(())
}
