//! Request limits and memory estimates that the protocols share.

/// Maximum batches per request.
pub(crate) const BATCHES_MAX: usize = 1_024;

/// Batch count above which a request holds its own memory permit until the response is sent.
pub(crate) const BATCHES_FEW: usize = 8;

/// Longest client id, in bytes.
pub(crate) const CLIENT_ID_BYTES_MAX: usize = 255;

/// Base memory of every request, in bytes.
pub(crate) const REQUEST_BYTES: usize = 2 * 1024;
/// Maximum memory per encoded byte while a message is decoded and passed between cores.
pub(crate) const DECODE_FACTOR: usize = 8;
/// Estimated response memory per listed group and per committed offset, in bytes.
pub(crate) const GROUP_BYTES: usize = 512;
pub(crate) const COMMITTED_OFFSET_BYTES: usize = 384;
