//! Per-sector checksum and stamp, which distinguish a torn commit from a corrupt one. No I/O.
//!
//! ```text
//!   0                          504        508        512
//!   | content of the commit... | crc u32  | stamp u32 |
//! ```
//!
//! `stamp` is random per commit, from 1 to 2^31 - 1. The first sector of a commit, its head, also
//! has the top bit set. `crc` is the CRC-32 of the content, seeded by [`Seal::start`] from the
//! stamp, the file's nonce and the sector's position, so stale and misdirected sectors fail the
//! check.
//!
//! A disk writes a sector from first byte to last and may stop midway on power loss. The sectors of
//! one write reach the disk in any order. In a commit that was never synced, some sectors therefore
//! still end with an older stamp or zero. A sector that ends with the commit's stamp was fully
//! written: if its `crc` is wrong, it is corrupt and is never treated as torn. Corruption of the
//! stored stamp alone is harmless, because the `crc` does not cover it.
//!
//! An unreadable head provides no trusted stamp. It is corrupt if it ends with the stamp of a valid
//! sector after it.
//!
//! The next commit overwrites a torn one and may itself tear inside a sector, leaving new content
//! with the old stamp. To keep that from looking like corruption, recovery first clears the old
//! stamps (`clear_stamps`) and syncs. A sector with a valid CRC needs no stamp, so the commit stays
//! torn however much of that write reaches the disk.
//!
//! Written by `batch`, read by [`super::walk`].

use millpond_runtime::limits::BLOCK_BYTES;
use std::ops::Range;

/// Smallest unit that a disk writes, in bytes. Larger physical sectors are multiples of it.
pub const SECTOR_BYTES: usize = 512;
/// Bytes of a sector that carry content.
pub const CONTENT_BYTES: usize = SECTOR_BYTES - 8;

const _: () = assert!(BLOCK_BYTES.is_multiple_of(SECTOR_BYTES));

/// Nonce and stamp shared by the sectors of one commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seal {
    /// Nonce of the file's current incarnation.
    pub nonce: u64,
    /// Random per commit; stored at the end of each sector.
    pub stamp: u32,
}

/// Bit set in the stamp of a commit's first sector.
const HEAD: u32 = 1 << 31;

/// Pseudo-random generator of stamps.
#[derive(Clone, Debug)]
pub struct Stamps(u64);

impl Stamps {
    /// Creates a generator. Use a fresh seed at each startup: a stamp must not repeat at the
    /// position of a torn commit.
    #[must_use]
    pub fn new(random: u64) -> Self {
        Self(random)
    }

    /// Returns the next stamp. Never returns 0, which marks an unwritten sector.
    pub fn next_stamp(&mut self) -> u32 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        (mix(self.0) as u32 & !HEAD).max(1)
    }
}

/// The mixing of splitmix64.
fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Result of checking a sector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Intact.
    Good,
    /// Fully written, but the checksum does not match.
    Corrupt,
    /// Not fully written.
    Unwritten,
}

impl Seal {
    /// Returns the seal for the first sector of the commit.
    #[must_use]
    pub fn head(self) -> Self {
        Self { stamp: self.stamp | HEAD, ..self }
    }

    /// Returns the CRC seed for the sector at file byte `position`: the low 32 bits of splitmix64
    /// over nonce, stamp and sector number.
    #[must_use]
    pub fn start(&self, position: u64) -> u32 {
        mix(self.nonce ^ (u64::from(self.stamp) << 32) ^ (position / SECTOR_BYTES as u64)) as u32
    }

    /// Returns the CRC-32 of a sector's content, seeded with [`Seal::start`].
    fn crc(&self, position: u64, content: &[u8]) -> u32 {
        thread_local! {
            /// Cloned for each sector: `Hasher::new` detects CPU features, which took a third of
            /// the time.
            static FRESH: crc32fast::Hasher = crc32fast::Hasher::new();
        }
        let mut hasher = FRESH.with(Clone::clone);
        hasher.update(content);
        // CRC is linear, so the seed's contribution can be computed separately.
        hasher.finalize() ^ crc_seed::contribution(self.start(position))
    }

    /// Writes the trailer of a sector whose content is in place.
    pub fn close(&self, position: u64, sector: &mut [u8]) {
        let crc = self.crc(position, &sector[..CONTENT_BYTES]);
        sector[CONTENT_BYTES..CONTENT_BYTES + 4].copy_from_slice(&crc.to_le_bytes());
        sector[CONTENT_BYTES + 4..SECTOR_BYTES].copy_from_slice(&self.stamp.to_le_bytes());
    }

    /// Checks a sector of the commit.
    #[must_use]
    pub fn check(&self, position: u64, sector: &[u8]) -> State {
        let (crc, stamp) = trailer(sector);
        if self.crc(position, &sector[..CONTENT_BYTES]) == crc {
            State::Good
        } else if stamp == self.stamp {
            State::Corrupt
        } else {
            State::Unwritten
        }
    }
}

/// Contribution of a CRC-32 seed to the final checksum.
mod crc_seed {
    use super::CONTENT_BYTES;

    /// CRC-32's polynomial (IEEE 802.3), reflected.
    const POLYNOMIAL: u32 = 0xedb8_8320;

    /// Contribution of each value of each seed byte after [`CONTENT_BYTES`] bytes.
    static SUMS: [[u32; 256]; 4] = sums();

    const fn sums() -> [[u32; 256]; 4] {
        let mut bits = [0; 32];
        let mut bit = 0;
        while bit < 32 {
            let (mut crc, mut step) = (1_u32 << bit, 0);
            while step < CONTENT_BYTES * 8 {
                crc = if crc & 1 == 1 { (crc >> 1) ^ POLYNOMIAL } else { crc >> 1 };
                step += 1;
            }
            bits[bit] = crc;
            bit += 1;
        }
        let mut sums = [[0; 256]; 4];
        let mut at = 0;
        while at < 4 * 256 {
            let (byte, value, mut bit) = (at / 256, at % 256, 0);
            while bit < 8 {
                if value & (1 << bit) != 0 {
                    sums[byte][value] ^= bits[8 * byte + bit];
                }
                bit += 1;
            }
            at += 1;
        }
        sums
    }

    /// Returns the XOR difference, after [`CONTENT_BYTES`] bytes, between seeds `start` and 0.
    pub(super) fn contribution(start: u32) -> u32 {
        let [a, b, c, d] = start.to_le_bytes();
        SUMS[0][usize::from(a)]
            ^ SUMS[1][usize::from(b)]
            ^ SUMS[2][usize::from(c)]
            ^ SUMS[3][usize::from(d)]
    }
}

/// Returns a sector's `crc` and `stamp`.
fn trailer(sector: &[u8]) -> (u32, u32) {
    let number = |at: usize| {
        u32::from_le_bytes([sector[at], sector[at + 1], sector[at + 2], sector[at + 3]])
    };
    (number(CONTENT_BYTES), number(CONTENT_BYTES + 4))
}

/// Whether the undecodable first sector of a commit was fully written: it has the stamp of a valid
/// later sector in the same block.
#[must_use]
pub fn head_is_corrupt(nonce: u64, position: u64, commit: &[u8]) -> bool {
    // Only the first block: later blocks may belong to an older torn commit.
    let block = &commit[..commit.len().min(BLOCK_BYTES)];
    let mut sectors = block.chunks_exact(SECTOR_BYTES).zip((position..).step_by(SECTOR_BYTES));
    let Some(ours) = sectors.next().map(|(first, _)| trailer(first).1) else { return false };
    let seal = Seal { nonce, stamp: ours & !HEAD };
    ours & HEAD != 0
        && sectors.any(|(sector, at)| {
            trailer(sector).1 == seal.stamp && seal.check(at, sector) == State::Good
        })
}

/// Zeroes the seal's stamp in each sector of `commit` that has it.
pub fn clear_stamps(seal: &Seal, commit: &mut [u8]) {
    for sector in commit.chunks_exact_mut(SECTOR_BYTES) {
        if trailer(sector).1 & !HEAD == seal.stamp {
            sector[CONTENT_BYTES + 4..].fill(0);
        }
    }
}

/// Bytes of whole sectors that `content` bytes take.
#[must_use]
pub fn sectors_len(content: usize) -> usize {
    content.div_ceil(CONTENT_BYTES) * SECTOR_BYTES
}

/// Maps content offset `at` to the byte offset within the commit.
#[must_use]
pub fn disk_offset(at: usize) -> usize {
    at / CONTENT_BYTES * SECTOR_BYTES + at % CONTENT_BYTES
}

/// Appends the content in `range` to `out`, stopping early if `commit` is too short.
pub fn copy_content(commit: &[u8], range: Range<usize>, out: &mut Vec<u8>) {
    let (mut at, end) = (range.start, range.end);
    while at < end {
        let n = (CONTENT_BYTES - at % CONTENT_BYTES).min(end - at);
        let Some(piece) = commit.get(disk_offset(at)..disk_offset(at) + n) else { return };
        out.extend_from_slice(piece);
        at += n;
    }
}

#[cfg(test)]
mod tests;
