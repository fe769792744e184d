//! The suffix of the tokens that a region issues, with which another region continues the stream.
//!
//! ```text
//!   | set u64 | region u8 | flags u8 | entries u16 | (shard u64, author u8, time u64) ... | filter |
//! ```
//!
//! The flag 1 means that the entries of single shards are left out. With the flag 2, the 32 bytes of
//! [`Progress::moved`] follow.

use std::collections::BTreeMap;

use super::hex::{Reader, push};

const LACKS_SHARDS: u8 = 1;
const HAS_MOVED: u8 = 2;

/// How far a change stream has come, in terms that all regions share.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The id of the set of regions.
    pub set: u64,
    /// The region that has issued the token. The token's own time covers that region's changes.
    pub region: u8,
    /// By shard and author: the time in the author's log up to which the stream has the changes.
    pub seen: BTreeMap<(u64, u8), u64>,
    /// Whether the token was issued without the entries of single shards, because of their number.
    pub lacks_shards: bool,
    /// Set once the stream has moved between regions: a Bloom filter of the documents that it has
    /// reported since the last move.
    pub moved: Option<[u64; 4]>,
}

impl Progress {
    /// The shard of an entry that holds for all shards.
    pub const ALL_SHARDS: u64 = 0;
    /// The number of entries up to which a token has those of single shards.
    pub const ENTRIES_MAX: usize = 256;

    pub(super) fn encode(&self, text: &mut String) {
        let lacks_shards = self.lacks_shards || self.seen.len() > Self::ENTRIES_MAX;
        let last_shard = if lacks_shards { Self::ALL_SHARDS } else { u64::MAX };
        let entries = self.seen.range(..=(last_shard, u8::MAX));
        let flags =
            u8::from(lacks_shards) * LACKS_SHARDS + u8::from(self.moved.is_some()) * HAS_MOVED;
        push(text, &self.set.to_be_bytes());
        push(text, &[self.region, flags]);
        push(text, &(entries.clone().count() as u16).to_be_bytes());
        for (&(shard, author), time) in entries {
            push(text, &shard.to_be_bytes());
            push(text, &[author]);
            push(text, &time.to_be_bytes());
        }
        self.moved.iter().flatten().for_each(|word| push(text, &word.to_be_bytes()));
    }

    pub(super) fn decode(input: &mut Reader<'_>) -> Option<Self> {
        let (set, region) = (input.take(8)? as u64, input.take(1)? as u8);
        let flags = Some(input.take(1)? as u8).filter(|it| *it <= LACKS_SHARDS | HAS_MOVED)?;
        let count = Some(input.take(2)? as usize).filter(|it| *it <= Self::ENTRIES_MAX)?;
        let entry =
            |_| Some(((input.take(8)? as u64, input.take(1)? as u8), input.take(8)? as u64));
        let seen = (0..count).map(entry).collect::<Option<_>>()?;
        let mut moved = (flags & HAS_MOVED != 0).then_some([0; 4]);
        for word in moved.iter_mut().flatten() {
            *word = input.take(8)? as u64;
        }
        Some(Self { set, region, seen, lacks_shards: flags & LACKS_SHARDS != 0, moved })
    }
}
