//! Finds the newest record of each key in bounded memory, for [`super::compact`].
//!
//! Keys are identified by a 128-bit hash with a random seed per run, to keep clients from choosing
//! colliding keys.
//!
//! Earlier versions let transactional records supersede nothing, so a clean segment may still hold
//! values that a transaction deleted. Such segments look like any others. Each run therefore
//! applies the transactional tombstones of clean segments again, and only those it applies expire.

use super::{
    chunk::entries,
    group::{GroupSegments, Sealed},
    outcomes::{Outcome, Outcomes},
    readahead::run_len,
};
use crate::{entry::EntryKind, error::Result};
use bytes::Bytes;
use millpond_batch::{DecompressLimits, Header, records};
use millpond_runtime::{Offset, Rt};
use std::slice;

/// Maximum keys in memory per run, about 64 MiB.
pub(super) const KEYS_MAX: usize = 2_500_000;
/// Capacity of the key table relative to that of the table of transactional tombstones.
const KEYS_PER_TOMBSTONE: usize = 4;
/// Raw bytes that are read at a time.
pub(super) const READ_BYTES: usize = 1024 * 1024;

/// Seeded hash function for keys.
#[derive(Clone, Copy)]
struct Digest {
    basis: u128,
}

impl Digest {
    /// Returns the 128-bit FNV-1a hash with the random basis.
    fn of(self, key: &[u8]) -> u128 {
        let step = |hash: u128, byte: &u8| {
            (hash ^ u128::from(*byte)).wrapping_mul(0x0000_0000_0100_0000_0000_0000_0000_013b)
        };
        key.iter().fold(self.basis, step)
    }
}

/// A table of keys and offsets that never grows: open addressing, at most nine tenths full.
struct Keys {
    /// Hash halves and the offset plus one; 0 marks a free slot.
    slots: Vec<(u64, u64, u64)>,
    len: usize,
    keys_max: usize,
}

impl Keys {
    fn new(keys_max: usize) -> Self {
        let keys_max = keys_max.max(1);
        Self { slots: vec![(0, 0, 0); keys_max + keys_max / 9 + 1], len: 0, keys_max }
    }

    /// Returns the key's slot, or the free slot it would take.
    fn slot_of(&self, digest: u128) -> usize {
        let (high, low) = ((digest >> 64) as u64, digest as u64);
        let n = self.slots.len() as u64;
        let mut at =
            ((u128::from(high.wrapping_mul(0x9e37_79b9_7f4a_7c15)) * u128::from(n)) >> 64) as usize;
        while self.slots[at].2 != 0 && (self.slots[at].0, self.slots[at].1) != (high, low) {
            at = (at + 1) % self.slots.len();
        }
        at
    }

    /// Records a key at `offset`. Returns false if the key is new and the table is full.
    fn insert(&mut self, digest: u128, offset: u64) -> bool {
        let at = self.slot_of(digest);
        if self.slots[at].2 == 0 {
            if self.len == self.keys_max {
                return false;
            }
            self.len += 1;
        }
        self.slots[at] = ((digest >> 64) as u64, digest as u64, self.slots[at].2.max(offset + 1));
        true
    }

    /// Whether a key has a record after `offset`.
    fn supersedes(&self, digest: u128, offset: u64) -> bool {
        self.slots[self.slot_of(digest)].2 > offset + 1
    }

    /// Whether a key has a record at or after `offset`.
    fn reaches(&self, digest: u128, offset: u64) -> bool {
        self.slots[self.slot_of(digest)].2 > offset
    }
}

/// Result of scanning the segments.
enum Found {
    /// The newest offset of every key of the dirty segments.
    Keys(Keys),
    /// One bit per keyed record in log order, set if the record is superseded.
    Marks(Vec<u64>),
}

/// Determines which records are superseded by a later record with the same key.
pub(super) struct KeyOffsetMap {
    digest: Digest,
    found: Found,
    /// The oldest committed transactional tombstones of the clean segments, if there are any.
    tombstones: Option<Keys>,
}

/// A record with a key.
struct Keyed {
    digest: u128,
    offset: u64,
    /// Only committed records supersede others.
    committed: bool,
    tombstone: bool,
}

/// Parameters shared by the scans of one run.
struct Scan<'a> {
    group: &'a GroupSegments,
    outcomes: &'a Outcomes,
    digest: Digest,
}

impl KeyOffsetMap {
    /// Scans the dirty segments of `chosen`. Also returns the length of the prefix of `chosen` that
    /// the map covers, which depends on `keys_max` but includes at least one dirty segment.
    pub(super) async fn build(
        group: &GroupSegments,
        chosen: &[Sealed],
        outcomes: &Outcomes,
        keys_max: usize,
    ) -> Result<(Self, usize)> {
        let rt = group.cache().rt();
        let digest = Digest { basis: u128::from(rt.rand()) << 64 | u128::from(rt.rand()) };
        let scan = &Scan { group, outcomes, digest };
        let tombstones = clean_tombstones(scan, chosen, keys_max / KEYS_PER_TOMBSTONE).await?;
        let mut keys = Keys::new(keys_max);
        let dirty = chosen.iter().enumerate().filter(|(_, s)| !s.is_clean());
        for (done, (n, sealed)) in dirty.enumerate() {
            let fits = match walk(
                scan,
                sealed,
                |_| true,
                |k| !k.committed || keys.insert(k.digest, k.offset),
            )
            .await
            {
                // Trimmed away meanwhile: it supersedes nothing that is left.
                Err(_) if !group.has(slice::from_ref(sealed)) => continue,
                walked => walked?,
            };
            if !fits {
                if done > 0 {
                    // The keys collected from this partly scanned segment are still valid.
                    return Ok((Self { digest, tombstones, found: Found::Keys(keys) }, n));
                }
                drop(keys);
                let found = Found::Marks(in_rounds(scan, &chosen[..=n], keys_max).await?);
                return Ok((Self { digest, tombstones, found }, n + 1));
            }
        }
        Ok((Self { digest, tombstones, found: Found::Keys(keys) }, chosen.len()))
    }

    /// Whether the map stays valid if segments are trimmed. The bitmap does not, since it numbers
    /// the records of all segments.
    pub(super) fn survives_trim(&self) -> bool {
        matches!(self.found, Found::Keys(_))
    }

    /// Whether to keep the record with `key` at `offset`; `ordinal` is its position among the keyed
    /// records.
    pub(super) fn keeps(&self, ordinal: u64, key: &[u8], offset: Offset) -> bool {
        let digest = self.digest.of(key);
        if self.tombstones.as_ref().is_some_and(|keys| keys.supersedes(digest, offset.0)) {
            return false;
        }
        match &self.found {
            Found::Keys(keys) => !keys.supersedes(digest, offset.0),
            Found::Marks(marks) => marks
                .get((ordinal / 64) as usize)
                .is_none_or(|bits| bits >> (ordinal % 64) & 1 == 0),
        }
    }

    /// Whether a transactional tombstone of a clean segment removes all records with `key` before
    /// `offset` in this run.
    pub(super) fn deletes_before(&self, key: &[u8], offset: Offset) -> bool {
        self.tombstones.as_ref().is_some_and(|keys| keys.reaches(self.digest.of(key), offset.0))
    }
}

/// Collects the committed transactional tombstones of the clean segments, oldest first. Those
/// beyond `keys_max` wait for a later run.
async fn clean_tombstones(
    scan: &Scan<'_>,
    chosen: &[Sealed],
    keys_max: usize,
) -> Result<Option<Keys>> {
    let wanted = |header: &Header| header.is_transactional() && header.delete_horizon().is_some();
    let mut keys = None;
    for sealed in chosen.iter().filter(|s| s.is_clean()) {
        let collect = |k: &Keyed| {
            !(k.committed && k.tombstone)
                || keys.get_or_insert_with(|| Keys::new(keys_max)).insert(k.digest, k.offset)
        };
        match walk(scan, sealed, wanted, collect).await {
            Ok(false) => break,
            Err(error) if scan.group.has(slice::from_ref(sealed)) => return Err(error),
            // A segment that was trimmed meanwhile deletes nothing that is left.
            Ok(true) | Err(_) => {}
        }
    }
    Ok(keys)
}

/// Builds the bitmap of records superseded by the last of `segments`, the only dirty one, one hash
/// partition of the keys at a time.
async fn in_rounds(scan: &Scan<'_>, segments: &[Sealed], keys_max: usize) -> Result<Vec<u64>> {
    let Some(dirty) = segments.last() else { return Ok(Vec::new()) };
    let mut marks: Vec<u64> = Vec::new();
    let (mut shares, mut share) = (2_u128, 0_u128);
    while share < shares {
        let mine = |k: &Keyed| k.digest % shares == share;
        let mut keys = Keys::new(keys_max);
        if !walk(
            scan,
            dirty,
            |_| true,
            |k| !k.committed || !mine(k) || keys.insert(k.digest, k.offset),
        )
        .await?
        {
            // Restart with smaller partitions; the existing marks stay valid.
            (shares, share) = (shares * 2, 0);
            continue;
        }
        let mut ordinal = 0_usize;
        for sealed in segments {
            walk(
                scan,
                sealed,
                |_| true,
                |k| {
                    if mine(k) && keys.supersedes(k.digest, k.offset) {
                        if marks.len() <= ordinal / 64 {
                            marks.resize(ordinal / 64 + 1, 0);
                        }
                        marks[ordinal / 64] |= 1 << (ordinal % 64);
                    }
                    ordinal += 1;
                    true
                },
            )
            .await?;
        }
        share += 1;
    }
    Ok(marks)
}

/// Calls `visit` for each keyed record in the `wanted` batches of a segment. Stops and returns
/// false if `visit` does.
async fn walk(
    scan: &Scan<'_>,
    sealed: &Sealed,
    wanted: fn(&Header) -> bool,
    mut visit: impl FnMut(&Keyed) -> bool,
) -> Result<bool> {
    let Scan { group, outcomes, digest } = *scan;
    let rt = group.cache().rt();
    let limits = group.cache().unpack_limits();
    let opened = group.open_sealed(sealed).await?;
    let mut rest = &opened.index[..];
    while !rest.is_empty() {
        let (run, behind) = rest.split_at(run_len(rest, 0, READ_BYTES));
        group.must_have(slice::from_ref(sealed))?;
        for raw in opened.file.read_blocks(rt, run).await? {
            for (_, batch) in entries(&raw).flatten().filter(|(kind, _)| *kind == EntryKind::Batch)
            {
                if Header::parse(&batch).is_ok_and(|header| wanted(&header))
                    && !keyed(&batch, outcomes, digest, limits).iter().all(&mut visit)
                {
                    return Ok(false);
                }
            }
            rt.yield_now().await;
        }
        rest = behind;
    }
    Ok(true)
}

/// Returns the keyed records of a batch; none for a control batch or an unparsable one.
fn keyed(
    batch: &Bytes,
    outcomes: &Outcomes,
    digest: Digest,
    limits: DecompressLimits,
) -> Vec<Keyed> {
    let Ok(all) = records(batch, limits) else { return Vec::new() };
    if all.header().is_control() {
        return Vec::new();
    }
    let committed = outcomes.of(all.header()) == Outcome::Committed;
    let mut found = Vec::with_capacity(all.header().count.min(4096) as usize);
    for record in all {
        let Ok(record) = record else { return Vec::new() };
        if let Some(key) = &record.key {
            found.push(Keyed {
                digest: digest.of(key),
                offset: record.offset,
                committed,
                tombstone: record.is_tombstone(),
            });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn keys_are_a_map_until_they_are_full(
            rows in proptest::collection::vec((0..60_u64, 0..1000_u64), 0..200),
            keys_max in 1..50_usize,
        ) {
            let digest = Digest { basis: 7 };
            let mut keys = Keys::new(keys_max);
            let mut model: BTreeMap<u64, u64> = BTreeMap::new();
            for (key, offset) in rows {
                let full = model.len() == keys_max && !model.contains_key(&key);
                prop_assert_eq!(keys.insert(digest.of(&key.to_le_bytes()), offset), !full);
                if !full {
                    let newest = model.entry(key).or_insert(offset);
                    *newest = (*newest).max(offset);
                }
                for key in 0..60_u64 {
                    for offset in [0, 500, 999] {
                        let expected = model.get(&key).is_some_and(|newest| *newest > offset);
                        prop_assert_eq!(
                            keys.supersedes(digest.of(&key.to_le_bytes()), offset),
                            expected
                        );
                    }
                }
            }
        }
    }
}
