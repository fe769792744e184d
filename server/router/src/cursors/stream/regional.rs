//! Lets a change stream continue in another region.
//!
//! Regions share no offsets and no commit times. But each shard receives the changes of an author in
//! the order of that author's log, so one time per shard and author describes what a stream has
//! reported. The stream's own region needs no entries: the time of the token stands for them.
//!
//! A region reports only the changes that it has stored, not those that lost a conflict there. After
//! a move, a stream can therefore report a change that is older than one which it has reported
//! before. It then reports the newer one again, so that the last event of a document is its state.

use millpond_bson::key;
use millpond_query::{Code, Error, Progress, ResumeToken, TokenKind};
use millpond_shard::{Changed, CommitTime, authors::Authors};
use std::collections::{BTreeMap, BTreeSet};

/// Memory of an entry of [`Progress::seen`], in bytes.
const ENTRY_BYTES: usize = 48;

/// The name that a shard has in all regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SharedShard(u64);

impl SharedShard {
    /// Derives the name from the collection's random UUID.
    pub(crate) fn new(uuid: [u8; 16], number: u32) -> Self {
        let uuid = u128::from_be_bytes(uuid);
        Self(((uuid >> 64) as u64 ^ uuid as u64).wrapping_add(number.into()) | 1 << 63)
    }
}

/// The progress of a stream in a cluster that is a region.
pub(crate) struct Tracker {
    progress: Progress,
    /// For a stream that has moved: [`Progress::seen`] when it was opened.
    skipped: BTreeMap<(u64, u8), u64>,
}

impl Tracker {
    /// Returns the tracker of a stream that has reported nothing, in a region of a set.
    pub(crate) fn new(set: u64, region: u8) -> Self {
        Self { progress: Progress { set, region, ..Progress::default() }, skipped: BTreeMap::new() }
    }

    /// Returns the tracker of a stream that resumes in the region that has issued its token.
    pub(crate) fn resumed(progress: Progress) -> Self {
        let skipped = progress.moved.map(|_| progress.seen.clone()).unwrap_or_default();
        Self { progress: Progress { lacks_shards: false, ..progress }, skipped }
    }

    /// Returns the tracker of a stream that moves to `region` with the token of another one.
    pub(crate) fn moved(token: &ResumeToken, from: Progress, region: u8) -> Result<Self, Error> {
        if from.lacks_shards {
            let message = format!(
                "the change stream cannot resume in another region: it has changes from other \
                 regions on too many shards (the limit is {} pairs of a shard and a region); \
                 watch fewer collections",
                Progress::ENTRIES_MAX
            );
            return Err(Error::new(Code::CHANGE_STREAM_HISTORY_LOST, message));
        }
        let (issuer, time) = (from.region, CommitTime(token.time));
        let mut this = Self::resumed(Progress { region, moved: Some([0; 4]), ..from });
        let passed = CommitTime(token.passed_time());
        this.raise(SharedShard(Progress::ALL_SHARDS), issuer, passed);
        this.progress.seen.retain(|&(shard, author), seen| {
            shard == Progress::ALL_SHARDS || author != issuer || *seen > passed.0
        });
        if token.kind == TokenKind::Record {
            this.raise(SharedShard::new(token.collection, token.shard), issuer, time);
        }
        Ok(Self::resumed(this.progress))
    }

    pub(crate) fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Notes that the stream begins after the changes that a shard has committed by `time`.
    pub(crate) fn begin_after(&mut self, shard: SharedShard, authors: &Authors, time: CommitTime) {
        authors.copied_by(time).for_each(|(author, seen)| self.raise(shard, author, seen));
    }

    /// Returns a local time before every change of a shard that the moved stream lacks, if any.
    pub(crate) fn before_unseen(
        &self,
        shard: SharedShard,
        authors: &Authors,
        token: &ResumeToken,
    ) -> Option<CommitTime> {
        let seen = |author: Option<u8>| {
            seen_until(&self.skipped, shard, author.unwrap_or(self.progress.region))
        };
        authors.before_unseen(seen, CommitTime(token.time))
    }

    /// Decides whether the stream reports the next change of a shard's log.
    pub(super) fn admits(&mut self, shard: SharedShard, changed: &Changed) -> bool {
        let Some(reported) = self.progress.moved.as_mut() else { return true };
        let Some(id) = changed.document.get("_id").filter(|_| changed.kind.changes_document())
        else {
            return true;
        };
        let bit = crc32c::crc32c(&key::encode(id)) as usize % 256;
        let (word, mask) = (&mut reported[bit / 64], 1 << (bit % 64));
        let local = (self.progress.region, changed.logged);
        let (author, time) = changed.copied.map_or(local, |it| (it.author, it.time));
        if time > seen_until(&self.skipped, shard, author) {
            *word |= mask;
            return true;
        }
        // Only a document with several writers can have had a conflict.
        changed.has_several_writers && *word & mask != 0
    }

    /// Notes that the client receives a change.
    pub(super) fn note_reported(&mut self, shard: SharedShard, changed: &Changed) {
        if let Some(copied) = changed.copied {
            self.raise(shard, copied.author, copied.time);
        }
    }

    /// Forgets the shards that the stream no longer reads.
    pub(super) fn retain(&mut self, shards: &BTreeSet<SharedShard>) {
        let is_kept = |id| id == Progress::ALL_SHARDS || shards.contains(&SharedShard(id));
        self.progress.seen.retain(|&(shard, _), _| is_kept(shard));
    }

    pub(super) fn memory_bytes(&self) -> usize {
        (self.progress.seen.len() + self.skipped.len()) * ENTRY_BYTES
    }

    fn raise(&mut self, shard: SharedShard, author: u8, time: CommitTime) {
        if time > seen_until(&self.progress.seen, shard, author) {
            self.progress.seen.insert((shard.0, author), time.0);
        }
    }
}

fn seen_until(seen: &BTreeMap<(u64, u8), u64>, shard: SharedShard, author: u8) -> CommitTime {
    let times = [Progress::ALL_SHARDS, shard.0].map(|shard| seen.get(&(shard, author)));
    CommitTime(times.into_iter().flatten().max().copied().unwrap_or(0))
}

#[cfg(test)]
mod tests;
