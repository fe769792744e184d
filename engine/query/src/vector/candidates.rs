//! The documents with the highest scores so far, by the keys of their `_id`.

use std::collections::BTreeSet;

use crate::{Code, KeyRange, Result, error::fail};

/// The size of all keys: 100 bytes for each of the most candidates.
const KEYS_BYTES_MAX: usize = 1 << 20;

/// A bounded number of documents. Among equal scores, the lowest `_id` is the best.
#[derive(Debug)]
pub struct Candidates {
    /// Pairs of [`rank`] and key, the best first.
    best: BTreeSet<(u64, Vec<u8>)>,
    count_max: usize,
    keys_bytes: usize,
}

impl Candidates {
    pub(super) fn new(count_max: usize) -> Self {
        Self { best: BTreeSet::new(), count_max, keys_bytes: 0 }
    }

    /// Adds a document, and drops the worst if there are too many. Fails beyond 1 MiB of keys.
    pub fn offer(&mut self, score: f64, key: &[u8]) -> Result<()> {
        let rank = rank(score);
        if self.best.len() >= self.count_max {
            if self.best.last().is_none_or(|(worst, other)| (*worst, &other[..]) < (rank, key)) {
                return Ok(());
            }
            self.keys_bytes -= self.best.pop_last().map_or(0, |(_, key)| key.len());
        }
        self.best.insert((rank, key.to_vec()));
        self.keys_bytes += key.len();
        if self.keys_bytes > KEYS_BYTES_MAX {
            fail!(Code::EXCEEDED_MEMORY_LIMIT, "the ids of the candidates exceed 1 MiB");
        }
        Ok(())
    }

    /// Returns the ranges for a scan of the documents.
    pub fn into_ranges(self) -> Vec<KeyRange> {
        let keys: BTreeSet<_> = self.best.into_iter().map(|(_, key)| key).collect();
        keys.into_iter().map(KeyRange::point).collect()
    }
}

/// Returns a number that is smaller for a higher score.
fn rank(score: f64) -> u64 {
    let bits = score.to_bits();
    if score.is_sign_negative() { bits } else { !bits & (u64::MAX >> 1) }
}

#[cfg(test)]
mod tests {
    #[test]
    fn ranks_reverse_the_order_of_scores() {
        assert!([2.0, 0.5, 0.0, -0.5, -2.0].map(super::rank).is_sorted());
    }
}
