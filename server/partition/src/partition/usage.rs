//! What a replica costs its core, for the balancer.
//!
//! Work is counted, and weighted by its usual CPU time. The balancer then divides the measured busy
//! time of the core in proportion.

use bytes::Bytes;
use millpond_runtime::Nanos;
use std::cell::{Cell, RefCell};

/// The weights of a request, of a record that a replica stores, and of a kibibyte.
pub const REQUEST_NS: Nanos = 20_000;
const CHANGE_NS: Nanos = 4_000;
const RECORD_NS: Nanos = 100;
const KIB_NS: Nanos = 500;
/// The weights of a document that a scan examines, and of one that a write evaluates.
pub const EXAMINED_NS: Nanos = 400;
const WRITTEN_NS: Nanos = 5_000;
/// The size of a sample of keys, and the longest key in it.
const KEYS_MAX: usize = 128;
const KEY_BYTES_MAX: usize = 256;

/// The work of a replica since the last [`Usage::take`].
#[derive(Clone, Debug, Default)]
pub struct Used {
    /// The weight of all of it.
    pub all_ns: Nanos,
    /// That of the lookups in secondary indexes, which each further shard would repeat.
    pub scattered_ns: Nanos,
    /// That of the writes of a key above all earlier ones, which no split would spread.
    pub sequential_ns: Nanos,
    /// What its log has gained.
    pub written_bytes: u64,
    /// A uniform sample of the keys of `_id` that were read or written.
    pub keys: Vec<Bytes>,
}

/// The extent of a log.
#[derive(Clone, Copy, Debug)]
pub struct LogSize {
    /// Its first offset.
    pub start: u64,
    /// Its end offset; 0 if its offsets do not count its records.
    pub offsets: u64,
    /// Its size.
    pub bytes: u64,
}

#[derive(Default)]
struct Detail {
    used: Used,
    keys_seen: u64,
    highest_written: Vec<u8>,
}

/// The counters of a replica.
#[derive(Default)]
pub struct Usage {
    all_ns: Cell<Nanos>,
    /// The log at the last [`Usage::take`].
    log: Cell<Option<LogSize>>,
    /// The highest size since its start has last moved, and the last [`Used::written_bytes`].
    growth: Cell<(u64, u64)>,
    /// Only shards that are in use have it.
    detail: RefCell<Option<Box<Detail>>>,
}

impl Usage {
    /// Counts work.
    #[inline]
    pub fn add(&self, ns: Nanos) {
        self.all_ns.update(|sum| sum.saturating_add(ns));
    }

    /// Counts a request that has transferred so many bytes.
    #[inline]
    pub fn add_transfer(&self, bytes: usize) {
        self.add(REQUEST_NS + bytes as u64 * KIB_NS / 1024);
    }

    /// Counts a lookup in a secondary index.
    pub fn add_scattered(&self, ns: Nanos) {
        self.add(ns);
        self.detail.borrow_mut().get_or_insert_default().used.scattered_ns += ns;
    }

    /// Counts the write of a document, with its key if that is the one of the shard map.
    pub fn add_written(&self, key: Option<&[u8]>) {
        self.add(WRITTEN_NS);
        let Some(key) = key else { return };
        self.note_key(key);
        if let Some(detail) =
            self.detail.borrow_mut().as_mut().filter(|it| *it.highest_written < *key)
        {
            detail.used.sequential_ns += WRITTEN_NS + CHANGE_NS + REQUEST_NS;
            key[..key.len().min(KEY_BYTES_MAX)].clone_into(&mut detail.highest_written);
        }
    }

    /// Offers a key to the sample (Vitter's algorithm R).
    pub fn note_key(&self, key: &[u8]) {
        let mut detail = self.detail.borrow_mut();
        let Detail { used, keys_seen, .. } = &mut **detail.get_or_insert_default();
        *keys_seen += 1;
        let random = keys_seen.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let place = (random ^ random >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 16;
        let copy = || Bytes::copy_from_slice(&key[..key.len().min(KEY_BYTES_MAX)]);
        if used.keys.len() < KEYS_MAX {
            used.keys.push(copy());
        } else if let Some(replaced) = used.keys.get_mut((place % *keys_seen) as usize) {
            *replaced = copy();
        }
    }

    /// Returns the work since the last call, with that of storing what the log has gained since.
    pub fn take(&self, log: LogSize, is_collection: bool) -> Used {
        let before = self.log.replace(Some(log)).unwrap_or(log);
        let stored_ns = log.offsets.saturating_sub(before.offsets)
            * if is_collection { CHANGE_NS } else { RECORD_NS }
            + log.bytes.saturating_sub(before.bytes) / 1024 * KIB_NS;
        // A deletion hides what was written, and compression takes some of it back later.
        let (highest, last_written) = self.growth.get();
        let highest = highest.max(before.bytes);
        let (highest, written_bytes) = match log.start == before.start {
            true => (highest, log.bytes.saturating_sub(highest)),
            false => (0, if log.offsets > before.offsets { last_written } else { 0 }),
        };
        self.growth.set((highest, written_bytes));
        let used = self.detail.take().map(|detail| detail.used).unwrap_or_default();
        Used { all_ns: self.all_ns.take().saturating_add(stored_ns), written_bytes, ..used }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_bytes_allow_for_deletion_and_compression() {
        let (usage, mut offsets) = (Usage::default(), 0);
        let sizes = [(0, 0), (0, 10), (5, 4), (5, 14), (5, 9), (5, 19)];
        let written = sizes.map(|(start, bytes)| {
            offsets += 10;
            usage.take(LogSize { start, offsets, bytes }, false).written_bytes
        });
        assert_eq!(written, [0, 10, 10, 10, 0, 5]);
    }
}
