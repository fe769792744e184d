//! Blocked Bloom filters: all bits of a key are in one line of 64 bytes.

const LINE_BYTES: usize = 64;
/// Gives about 1 % of false positives.
const BITS_PER_KEY: usize = 10;
const PROBES: usize = 6;

/// The hash of a key, computed once for all filters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyHash(u64);

impl KeyHash {
    pub(crate) fn of(key: &[u8]) -> Self {
        Self(xxhash_rust::xxh3::xxh3_64(key))
    }

    /// Adds the key to a filter that [`empty`] has created.
    pub(crate) fn add_to(self, filter: &mut [u8]) {
        for bit in self.bits(filter.len()) {
            filter[bit / 8] |= 1 << (bit % 8);
        }
    }

    /// Returns false only if the key was not added to `filter`.
    pub(crate) fn may_be_in(self, filter: &[u8]) -> bool {
        filter.len() < LINE_BYTES
            || self.bits(filter.len()).all(|bit| filter[bit / 8] & (1 << (bit % 8)) != 0)
    }

    /// The upper half of the hash selects the line, and the lower half the bits in it.
    fn bits(self, filter_bytes: usize) -> impl Iterator<Item = usize> {
        let line = ((self.0 >> 32) * (filter_bytes / LINE_BYTES) as u64) >> 32;
        let mut state = self.0 as u32;
        (0..PROBES).map(move |_| {
            state = state.wrapping_mul(0x9e37_79b9);
            line as usize * LINE_BYTES * 8 + (state >> 23) as usize
        })
    }
}

/// Returns an empty filter for this number of keys.
pub(crate) fn empty(keys: usize) -> Vec<u8> {
    vec![0; (keys.max(1) * BITS_PER_KEY / 8).next_multiple_of(LINE_BYTES)]
}
