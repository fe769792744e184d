//! The shard map of a collection: which shard owns which keys.
//!
//! The key of a document is the hash of its shard key. The one shard of an unsharded collection owns
//! all keys. A request names the *epoch* of the range that its sender has found, and a shard refuses
//! any other, as a region does in TiKV.

/// A range of keys, with both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keys {
    /// The lowest key.
    pub first: u64,
    /// The highest key.
    pub last: u64,
}

impl Keys {
    /// Every key.
    pub const ALL: Self = Self { first: 0, last: u64::MAX };
}

/// The keys of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardRange {
    /// The number of the shard.
    pub number: u32,
    /// What it owns.
    pub keys: Keys,
    /// Increases whenever any of these keys get another range.
    pub epoch: u64,
    /// The number of the shard that had these keys before any split. The ids of retryable
    /// statements depend on it, so it must not change.
    pub origin: u32,
}

/// The ranges of a collection's shards. They are ascending, and cover each key once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardMap(Vec<ShardRange>);

impl ShardMap {
    /// Divides the keys evenly among at least one shard: `key * shards / 2^64` is the number of the
    /// owner. Stored documents were placed by this formula, so it must not change.
    #[must_use]
    pub fn even(shards: u32) -> Self {
        let shards = shards.max(1);
        let start = |number: u32| (u128::from(number) << 64).div_ceil(shards.into());
        let range = |number| {
            let keys = Keys { first: start(number) as u64, last: (start(number + 1) - 1) as u64 };
            ShardRange { number, keys, epoch: 0, origin: number }
        };
        Self((0..shards).map(range).collect())
    }

    /// Returns all ranges. There is at least one.
    #[must_use]
    pub fn ranges(&self) -> &[ShardRange] {
        &self.0
    }

    /// Returns the range that has a key.
    #[must_use]
    pub fn owner_of(&self, key: u64) -> ShardRange {
        self.0[self.index_of(key)]
    }

    /// Returns the ranges that have any of these keys.
    #[must_use]
    pub fn owners_of(&self, keys: Keys) -> &[ShardRange] {
        self.0.get(self.index_of(keys.first)..=self.index_of(keys.last)).unwrap_or_default()
    }

    /// Whether a shard serves the requests of this epoch.
    #[must_use]
    pub fn is_current(&self, number: u32, epoch: u64) -> bool {
        let is_it = |range: &ShardRange| (range.number, range.epoch) == (number, epoch);
        // Without splits, the number of a shard is its index.
        self.0.get(number as usize).is_some_and(is_it) || self.0.iter().any(is_it)
    }

    /// Gives the keys below `key` in its range to the first of two shards, and the others to the
    /// second. Returns `None` if a range already begins there.
    #[must_use]
    pub fn split(&self, key: u64, [lower, upper]: [u32; 2]) -> Option<Self> {
        let (index, mut ranges) = (self.index_of(key), self.0.clone());
        let ShardRange { keys, epoch, origin, .. } = ranges[index];
        let last = key.checked_sub(1).filter(|last| *last >= keys.first)?;
        let parts = [(lower, Keys { last, ..keys }), (upper, Keys { first: key, ..keys })];
        let parts =
            parts.map(|(number, keys)| ShardRange { number, keys, epoch: epoch + 1, origin });
        ranges.splice(index..=index, parts);
        Some(Self(ranges))
    }

    fn index_of(&self, key: u64) -> usize {
        self.0.partition_point(|range| range.keys.last < key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn even_map_places_the_keys_at_its_borders_by_the_formula() {
        for shards in [1, 2, 3, 7, 64, 1000] {
            let map = ShardMap::even(shards);
            for key in map.ranges().iter().flat_map(|it| [it.keys.first, it.keys.last]) {
                let expected = (u128::from(key) * u128::from(shards)) >> 64;
                assert_eq!(u128::from(map.owner_of(key).number), expected);
            }
            let follows = |pair: &[ShardRange]| pair[0].keys.last + 1 == pair[1].keys.first;
            assert!(map.ranges().windows(2).all(follows));
        }
    }

    #[test]
    fn split_ends_the_epoch_of_one_range() {
        let old = ShardMap::even(2);
        let new = old.split(10, [0, 2]).expect("it is within a range");
        let parts = new.owners_of(old.ranges()[0].keys).iter().map(|it| (it.number, it.keys.first));
        assert_eq!(Vec::from_iter(parts), [(0, 0), (2, 10)]);
        assert!(!new.is_current(0, 0) && new.is_current(0, 1) && new.is_current(1, 0));
        assert_eq!((new.split(0, [3, 4]), new.split(10, [3, 4])), (None, None));
    }
}
