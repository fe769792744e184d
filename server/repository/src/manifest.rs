//! The state of a repository after all its cuts, and the times that it can restore. No I/O.

use crate::{
    error::{Error, Result, show_time},
    format::{Cut, Drill, Extent, Generation, ObjectId, Point},
};
use std::collections::BTreeMap;

/// Points older than this are thinned out to one per [`THINNED_MS`]. A later point restores the
/// same times; it only reads more.
const DENSE_MS: i64 = 3_600_000;
const THINNED_MS: i64 = 60_000;
/// By how much the commit time of a record in a cut can exceed the time of that cut: the duration
/// of its rounds, and the lead of a hybrid clock.
const SETTLED_MS: i64 = 15_000;
/// A time that is further beyond that of its block comes from a wrong clock.
const PLAUSIBLE_MS: i64 = 60_000;

/// All that a repository holds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Manifest {
    /// The number of the last cut; 0 if there is none.
    pub cut: u64,
    /// The last cut that lists everything.
    pub checkpoint: u64,
    /// The time of the last cut.
    pub time_ms: i64,
    /// The earliest restorable time; 0 before the first point.
    pub first_ms: i64,
    /// The latest drill.
    pub drill: Option<Drill>,
    /// How long a time stays restorable; 0 before the first cut.
    pub keep_ms: i64,
    /// See [`Cut::is_copy`].
    pub is_copy: bool,
    /// Ascending by cut and by time.
    points: Vec<Point>,
    /// By group and number.
    generations: BTreeMap<(u64, u64), Generation>,
}

/// A time to restore, and the cuts that have its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    /// The last millisecond to restore.
    pub time_ms: i64,
    /// The last cut to read.
    pub cut: u64,
    /// The time of that cut.
    pub cut_ms: i64,
    /// The cuts up to this one have only earlier records.
    pub settled_cut: u64,
    /// The logs from this group on had no records yet.
    pub groups_end: u64,
}

impl Moment {
    /// Whether something with the time `ms` is too late, if it is in a block of this cut and time.
    ///
    /// A clock that was far ahead must not hide for years what was written by it.
    #[must_use]
    pub fn excludes(&self, (cut, block_ms): (u64, i64), ms: i64) -> bool {
        ms > self.time_ms && cut > self.settled_cut && self.is_plausible(block_ms, ms)
    }

    /// Whether a block with this time can have something with the time `ms`, if all clocks are right.
    #[must_use]
    pub fn is_plausible(&self, block_ms: i64, ms: i64) -> bool {
        ms <= block_ms.min(self.cut_ms).saturating_add(PLAUSIBLE_MS)
    }
}

impl Manifest {
    /// Takes the next step.
    pub fn apply(&mut self, cut: Cut) {
        if cut.checkpoint == cut.number {
            *self = Self::default();
        }
        (self.cut, self.checkpoint, self.drill) = (cut.number, cut.checkpoint, cut.drill);
        (self.time_ms, self.first_ms) = (cut.time_ms, cut.first_ms);
        (self.keep_ms, self.is_copy) = (cut.keep_ms, cut.is_copy);
        for point in cut.points {
            // After a clock was set back, the new point serves these times.
            while self.points.pop_if(|last| last.time_ms >= point.time_ms).is_some() {}
            self.points.push(point);
        }
        cut.generations.into_iter().for_each(|change| self.change(change));
    }

    fn change(&mut self, mut new: Generation) {
        let key = (new.group, new.number);
        let mut all = self.generations.remove(&key).map(|old| old.extents).unwrap_or_default();
        for extent in std::mem::take(&mut new.extents) {
            let from = all.partition_point(|it| it.end_block <= extent.first_block);
            let to = all.partition_point(|it| it.first_block < extent.end_block);
            all.splice(from..to.max(from), [extent]);
        }
        all.drain(..all.partition_point(|it| it.end_block <= new.first_block));
        if !new.is_removed {
            self.generations.insert(key, Generation { extents: all, ..new });
        }
    }

    /// Returns the last cut as a checkpoint, with fewer old points.
    #[must_use]
    pub fn to_checkpoint(&self) -> Cut {
        let is_needed = |(at, point): &(usize, &Point)| {
            let Some(next) = self.points.get(at + 1) else { return true };
            let is_dense = point.time_ms > self.time_ms - DENSE_MS;
            let around = &self.points[at.saturating_sub(1)..=at + 1];
            let is_at_pause = around.iter().any(|it| it.session != point.session);
            next.time_ms >= self.first_ms - SETTLED_MS
                && (is_dense
                    || is_at_pause
                    || point.time_ms / THINNED_MS != next.time_ms / THINNED_MS)
        };
        Cut {
            number: self.cut,
            checkpoint: self.cut,
            time_ms: self.time_ms,
            first_ms: self.first_ms,
            points: self.points.iter().enumerate().filter(is_needed).map(|(_, it)| *it).collect(),
            generations: self.generations.values().cloned().collect(),
            drill: self.drill.clone(),
            keep_ms: self.keep_ms,
            is_copy: false,
        }
    }

    /// Returns the periods in which the backup was off: the restorable times before and after each.
    pub fn pauses(&self) -> impl Iterator<Item = (i64, i64)> {
        let pauses = self.points.array_windows().filter(|[a, b]| a.session != b.session);
        pauses.map(|[a, b]| (a.time_ms, b.time_ms)).filter(|(_, end)| *end > self.first_ms)
    }

    /// Returns the pause that has this time.
    #[must_use]
    pub fn pause_at(&self, time_ms: i64) -> Option<(i64, i64)> {
        self.pauses().find(|(after_ms, before_ms)| (after_ms + 1..*before_ms).contains(&time_ms))
    }

    /// Returns the latest complete cut.
    #[must_use]
    pub fn last_point(&self) -> Option<Point> {
        self.points.last().copied()
    }

    /// Returns all generations, by group and number.
    pub fn generations(&self) -> impl Iterator<Item = &Generation> {
        self.generations.values()
    }

    /// Returns the generations of a log, the oldest first.
    pub fn generations_of(&self, group: u64) -> impl DoubleEndedIterator<Item = &Generation> {
        self.generations.range((group, 0)..=(group, u64::MAX)).map(|(_, it)| it)
    }

    /// Returns one generation.
    #[must_use]
    pub fn generation(&self, group: u64, number: u64) -> Option<&Generation> {
        self.generations.get(&(group, number))
    }

    /// Returns the objects that hold blocks, each with the size of those that are still needed.
    #[must_use]
    pub fn objects(&self) -> BTreeMap<ObjectId, u64> {
        let mut used = BTreeMap::new();
        for Extent { object, bytes, .. } in self.generations().flat_map(|it| &it.extents) {
            *used.entry(*object).or_default() += bytes;
        }
        used
    }

    /// Returns the cuts that restore a time, or the latest time.
    ///
    /// # Errors
    /// [`Error::Refused`] outside the restorable times. With `allows_incomplete`, these reach to
    /// the last cut, and include the pauses.
    pub fn moment(&self, time_ms: Option<i64>, allows_incomplete: bool) -> Result<Moment> {
        let last_cut =
            Point { cut: self.cut, time_ms: self.time_ms, groups_end: u64::MAX, session: 0 };
        let incomplete = Some(last_cut).filter(|it| allows_incomplete && it.cut > 0);
        let mut all = self.points.iter().copied().chain(incomplete);
        let Some(last_ms) = all.clone().map(|point| point.time_ms).max() else {
            return Err(Error::Refused("the repository has no complete backup yet".into()));
        };
        let time_ms = time_ms.unwrap_or(last_ms);
        let found = all.find(|point| point.time_ms >= time_ms).filter(|_| time_ms >= self.first_ms);
        let Point { cut, groups_end, time_ms: cut_ms, .. } = found.ok_or_else(|| {
            let [asked, first, last] = [time_ms, self.first_ms, last_ms].map(show_time);
            Error::Refused(format!("{asked} is outside the restorable times, {first} to {last}"))
        })?;
        if let Some(pause) = self.pause_at(time_ms).filter(|_| !allows_incomplete) {
            let [asked, after, before] = [time_ms, pause.0, pause.1].map(show_time);
            let why = format!("the backup was off at {asked}: choose {after} or {before}");
            return Err(Error::Refused(why));
        }
        let settled = self.points.iter().rfind(|point| point.time_ms <= time_ms - SETTLED_MS);
        Ok(Moment { time_ms, cut, cut_ms, settled_cut: settled.map_or(0, |it| it.cut), groups_end })
    }

    /// Returns a moment again whose last cut was chosen from an earlier manifest.
    pub fn moment_until(&self, time_ms: i64, cut: u64) -> Result<Moment> {
        let cut_ms =
            self.points.iter().find(|it| it.cut >= cut).map_or(self.time_ms, |it| it.time_ms);
        Ok(Moment { cut, cut_ms, ..self.moment(Some(time_ms), true)? })
    }

    /// Returns the times of the complete cuts before and after a time, unless one has that time.
    #[must_use]
    pub fn points_around(&self, time_ms: i64) -> Option<[i64; 2]> {
        let mut all = self.points.array_windows().map(|[a, b]| [a.time_ms, b.time_ms]);
        all.find(|[a, b]| (a + 1..*b).contains(&time_ms))
    }

    /// Returns the generation that has the whole of a log at a moment.
    #[must_use]
    pub fn generation_at(&self, group: u64, moment: &Moment) -> Option<&Generation> {
        self.generations_of(group).rfind(|it| {
            (1..=moment.cut).contains(&it.first_point)
                && (it.since_ms..=it.until_ms.unwrap_or(i64::MAX)).contains(&moment.time_ms)
        })
    }
}
