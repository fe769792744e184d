//! When a shard's log has received changes from each region.
//!
//! A change stream that resumes in another region knows up to which time of each author it has the
//! changes. [`Authors`] translates that into a local time, so that an author that has been idle for
//! a month does not make the stream read a month of the log.
//!
//! One author's changes are in the log in the order of their *author times*: the times at which the
//! author has logged them.

use crate::{
    codec::wire_struct,
    time::{CommitTime, FUTURE_MS_MAX},
};

/// The authors of one shard. The one that has been idle for the longest time makes room.
const AUTHORS_MAX: usize = 9;
/// The pauses of one author. The one that is the shortest for its age makes room.
const PAUSES_MAX: usize = 3;
/// The time without a change that counts as a pause.
const PAUSE_MS_MIN: i64 = 10_000;

/// A summary of a shard's log. It is small enough to be stored with the shard's progress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Authors {
    all: Vec<Author>,
    /// For the changes that commit long before their author times, such as those of a transaction
    /// that was resolved late: their latest author time, and their earliest commit time.
    early: Option<Times>,
    /// The summary may lack changes up to this commit time.
    incomplete_until: Option<CommitTime>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Author {
    /// `None` for the local region.
    region: Option<u8>,
    latest: Times,
    pauses: Vec<Pause>,
}

/// The author time and the local commit time of a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Times {
    authored: CommitTime,
    committed: CommitTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pause {
    /// The last change before the pause; the default if there is none.
    last: Times,
    /// The earliest commit time of the author's changes after the pause.
    end: CommitTime,
}

wire_struct!(Authors { all, early, incomplete_until });
wire_struct!(Author { region, latest, pauses });
wire_struct!(Times { authored, committed });
wire_struct!(Pause { last, end });

impl Authors {
    /// Returns the summary of a log that has only local changes, none of them after `time`.
    #[must_use]
    pub fn local_until(time: CommitTime) -> Self {
        let latest = Times { authored: time, committed: time };
        Self { all: vec![Author { region: None, latest, pauses: Vec::new() }], ..Self::default() }
    }

    /// Extends the summary by the next change of a document. `region` is `None` for a local one.
    pub fn add(&mut self, region: Option<u8>, authored: CommitTime, committed: CommitTime) {
        let times = Times { authored, committed };
        if committed <= earlier_than_copies_of(authored) {
            let early = self.early.get_or_insert(times);
            early.authored = early.authored.max(authored);
            early.committed = early.committed.min(committed);
        }
        if let Some(author) = self.all.iter_mut().find(|author| author.region == region) {
            return author.add(times);
        }
        if self.all.len() >= AUTHORS_MAX {
            self.all.sort_by_key(|author| author.latest.committed);
            let forgotten = self.all.remove(0);
            self.note_incomplete(forgotten.latest.committed);
        }
        // A forgotten author can return, and then this is not its first change.
        let is_first = self.all.len() + 1 < AUTHORS_MAX;
        let first = is_first.then_some(Pause { last: Times::default(), end: committed });
        self.all.push(Author { region, latest: times, pauses: first.into_iter().collect() });
    }

    /// Notes that log compaction may have removed changes up to `time` before they were added.
    pub fn note_incomplete(&mut self, time: CommitTime) {
        self.incomplete_until = self.incomplete_until.max(Some(time));
    }

    /// Returns other regions, each with an author time up to which all of its changes in this log
    /// have committed by `time`. That is exact unless the region was writing at and after `time`.
    pub fn copied_by(&self, time: CommitTime) -> impl Iterator<Item = (u8, CommitTime)> {
        self.all.iter().filter_map(move |author| {
            let known = author.pauses.iter().map(|pause| pause.last).chain([author.latest]);
            let passed = known.filter(|it| it.committed <= time && *it != Times::default());
            Some((author.region?, passed.map(|it| it.authored).max()?))
        })
    }

    /// Returns a commit time before that of every change that a stream lacks; `None` if it has all.
    ///
    /// `seen` returns the author time up to which the stream has the changes of a region, or of the
    /// local one. `stopped` is the time at which the stream stopped to read in its former region.
    pub fn before_unseen(
        &self,
        seen: impl Fn(Option<u8>) -> CommitTime,
        stopped: CommitTime,
    ) -> Option<CommitTime> {
        let of_author = |author: &Author| {
            let seen = Some(seen(author.region)).filter(|seen| *seen < author.latest.authored)?;
            let early = self.early.filter(|early| seen < early.authored);
            let by_clock = earlier_than_copies_of(seen)
                .min(early.map_or(CommitTime::END, |early| early.committed.previous()));
            let passed = author.pauses.iter().filter(|pause| pause.last.authored <= seen);
            Some(passed.map(|pause| pause.end.previous()).fold(by_clock, CommitTime::max))
        };
        // From there, the stream finds the gap in the log and fails.
        let unknown = Some(earlier_than_copies_of(stopped));
        let unknown = unknown.filter(|_| unknown < self.incomplete_until);
        self.all.iter().filter_map(of_author).chain(unknown).min()
    }
}

impl Author {
    fn add(&mut self, times: Times) {
        self.pauses.iter_mut().for_each(|pause| pause.end = pause.end.min(times.committed));
        if times.authored.ms() - self.latest.authored.ms() >= PAUSE_MS_MIN {
            self.pauses.push(Pause { last: self.latest, end: times.committed });
        }
        if self.pauses.len() > PAUSES_MAX {
            let worth = |pause: &Pause| {
                let age_ms = times.committed.ms() - pause.end.ms();
                (pause.end.ms() - pause.last.authored.ms()) * 1000 / (age_ms + 1)
            };
            self.pauses.sort_by_key(worth);
            self.pauses.remove(0);
        }
        self.latest.authored = self.latest.authored.max(times.authored);
        self.latest.committed = self.latest.committed.max(times.committed);
    }
}

/// Returns a time before the commit of a change with this author time, in any region.
fn earlier_than_copies_of(authored: CommitTime) -> CommitTime {
    CommitTime::from_ms(authored.ms() - FUTURE_MS_MAX - 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Wire;
    use proptest::prelude::*;

    const DAY: i64 = 86_400;

    fn at(seconds: i64) -> CommitTime {
        CommitTime::from_ms((1_800_000_000 + seconds) * 1000)
    }

    #[test]
    fn idle_author_does_not_move_the_start_back() {
        let mut authors = Authors::default();
        authors.add(Some(1), at(0), at(1));
        assert_eq!(authors.before_unseen(|_| at(0), at(30 * DAY)), None);
        authors.add(Some(1), at(31 * DAY), at(31 * DAY + 1));
        authors.add(None, at(32 * DAY), at(32 * DAY));
        let seen = |region: Option<u8>| region.map_or(CommitTime(0), |_| at(0));
        assert_eq!(authors.before_unseen(seen, at(30 * DAY)), Some(at(31 * DAY + 1).previous()));
        assert_eq!(Vec::from_iter(authors.copied_by(at(DAY))), [(1, at(0))]);
        assert_eq!(authors.copied_by(at(0)).count(), 0);
    }

    #[test]
    fn stream_reads_across_what_the_summary_lacks() {
        let mut authors = Authors::default();
        authors.note_incomplete(at(100));
        assert!(authors.before_unseen(|_| at(0), at(50)).is_some_and(|start| start < at(50)));
        assert_eq!(authors.before_unseen(|_| at(0), at(200)), None);
    }

    #[test]
    fn largest_summary_fits_into_the_progress_of_a_store() {
        let mut authors = Authors::default();
        for step in 0..400 {
            authors.add(Some((step / 10) as u8), at(step * 100), at(step * 100 - 50));
        }
        assert!(authors.encode().len() <= 900);
        assert_eq!(Authors::decode(authors.encode()), Ok(authors));
    }

    proptest! {
        #[test]
        fn start_precedes_every_unseen_change(
            steps in prop::collection::vec((0..3u8, 1..30i64, -20..20i64), 0..60),
            seen in prop::array::uniform3(0..900i64),
        ) {
            let (mut authors, mut now, mut unseen) = (Authors::default(), 0, Vec::new());
            for (region, pause, lag) in steps {
                now += pause;
                authors.add(Some(region).filter(|region| *region > 0), at(now), at(now + lag));
                unseen.extend((now > seen[usize::from(region)]).then_some(at(now + lag)));
            }
            let start = authors.before_unseen(|it| at(seen[usize::from(it.unwrap_or(0))]), at(0));
            prop_assert_eq!(start.is_none(), unseen.is_empty());
            prop_assert!(unseen.into_iter().all(|time| start < Some(time)));
        }
    }
}
