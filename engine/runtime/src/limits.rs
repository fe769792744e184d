//! Limits shared between crates. Their relations are checked at compile time.

/// Alignment and size unit, in bytes, of every O_DIRECT read and write. 4 KiB is the physical
/// sector of today's disks; a logical sector of 512 would be accepted by some of them, and is not
/// relied on.
pub const BLOCK_BYTES: usize = 4096;

/// The largest record batch, in bytes with its 61-byte header, that topics accept by default:
/// Kafka's `max.message.bytes`.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024 + 12;

/// The largest record batch that a topic may be configured to accept, in bytes.
pub const BATCH_BYTES_LIMIT: usize = 16 * 1024 * 1024;

/// The largest entry of a log, in bytes: a batch with a document of 16 MiB, its key and headers.
pub const ENTRY_BYTES_MAX: usize = 17 * 1024 * 1024;

/// The largest frame of the native protocol, in bytes: a full batch of the largest size and its
/// envelope.
pub const FRAME_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Upper bounds of the buckets of sync latency, in microseconds; one more bucket takes the rest.
pub const SYNC_BUCKETS_US: [u64; 14] =
    [25, 50, 100, 200, 400, 800, 1_600, 3_200, 6_400, 12_800, 25_600, 51_200, 102_400, 1_000_000];

const _: () = assert!(
    BATCH_BYTES_MAX <= BATCH_BYTES_LIMIT
        && BATCH_BYTES_LIMIT <= ENTRY_BYTES_MAX
        && ENTRY_BYTES_MAX + 2 * BATCH_BYTES_MAX <= FRAME_BYTES_MAX
);
const _: () = assert!(BLOCK_BYTES.is_power_of_two());

/// `n` rounded up to whole blocks.
#[must_use]
pub const fn block_up(n: u64) -> u64 {
    n.next_multiple_of(BLOCK_BYTES as u64)
}
