//! Decides a cut: what to upload, whether it is complete, and what expires. No I/O.

use crate::messages::{Encoded, Mark, Upload, Uploaded};
use millpond_metadata::catalog::Backup;
use millpond_repository::{Cut, Generation, Manifest, Merged, Point};
use millpond_runtime::{GroupId, Offset};
use std::collections::{BTreeMap, BTreeSet};

/// A compacted log gets a new generation when the present one has twice its size and this much more,
/// and is a day old, or half as old as backups are kept.
const REBASE_BYTES_MIN: u64 = 4 << 10;
const REBASE_MS: i64 = 24 * 3_600_000;
/// A generation whose time is further ahead has that from a wrong clock.
const AHEAD_MS_MAX: i64 = 60_000;

/// What the rounds of a cut have found.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// The time of the cut.
    pub(crate) time_ms: i64,
    /// The logs that a complete cut must cover.
    pub(crate) required: BTreeSet<GroupId>,
    /// The mark of each log's latest leader.
    pub(crate) marks: BTreeMap<GroupId, Mark>,
    /// The logs whose marks cover all transactions up to the time.
    pub(crate) covered: BTreeSet<GroupId>,
    /// The group after all that existed.
    pub(crate) groups_end: u64,
}

/// The next cut.
pub(crate) struct Draft<'a> {
    manifest: &'a Manifest,
    survey: &'a Survey,
    settings: &'a Backup,
    /// By group and number.
    changes: BTreeMap<(u64, u64), Generation>,
}

impl<'a> Draft<'a> {
    /// Ends the generations that cannot grow, and begins those that are due.
    pub(crate) fn new(manifest: &'a Manifest, survey: &'a Survey, settings: &'a Backup) -> Self {
        let mut draft = Self { manifest, survey, settings, changes: BTreeMap::new() };
        for old in manifest.generations().filter(|it| it.until_ms.is_none()) {
            let group = GroupId(old.group);
            let is_lost = |mark: &Mark| {
                let went_back = mark.end < old.end && survey.covered.contains(&group);
                went_back || mark.start > old.end || mark.gaps != old.gaps
            };
            if !survey.required.contains(&group) || survey.marks.get(&group).is_some_and(is_lost) {
                draft.close(old.head());
            } else if old.since_ms > survey.time_ms + AHEAD_MS_MAX {
                draft.change(old).since_ms = survey.time_ms;
            }
        }
        for mark in survey.marks.values() {
            let is_bloated = |old: &Generation| {
                survey.time_ms - old.began_ms >= REBASE_MS.min(settings.keep_ms / 2)
                    && old.first_point > 0
                    && mark
                        .compacted_bytes
                        .is_some_and(|it| old.stored_bytes() > 2 * it + REBASE_BYTES_MIN)
            };
            let growing = draft.growing(mark.group);
            if growing
                .iter()
                .all(|it| manifest.generation(it.group, it.number).is_some_and(is_bloated))
            {
                draft.begin(mark);
            }
        }
        draft
    }

    fn number(&self) -> u64 {
        self.manifest.cut + 1
    }

    fn begin(&mut self, mark: &Mark) {
        let new = Generation {
            group: mark.group.0,
            number: self.number(),
            began_ms: self.survey.time_ms,
            since_ms: if mark.start > 0 { mark.time_ms } else { 0 },
            base: mark.start,
            start: mark.start,
            end: mark.start,
            gaps: mark.gaps,
            ..Generation::default()
        };
        self.put(new);
    }

    fn put(&mut self, change: Generation) {
        self.changes.insert((change.group, change.number), change);
    }

    fn change(&mut self, of: &Generation) -> &mut Generation {
        self.changes.entry((of.group, of.number)).or_insert_with(|| of.head())
    }

    fn close(&mut self, change: Generation) {
        let until_ms = Some(self.manifest.last_point().map_or(0, |point| point.time_ms));
        let ended_ms = self.survey.time_ms;
        self.put(Generation { until_ms, ended_ms, is_removed: change.first_point == 0, ..change });
    }

    /// Returns the heads of the generations of a log that still grow, the oldest first.
    fn growing(&self, GroupId(group): GroupId) -> Vec<Generation> {
        let old = self.manifest.generations_of(group);
        let old = old.map(|it| self.changes.get(&(group, it.number)).unwrap_or(it));
        let all = old.chain(self.changes.get(&(group, self.number())));
        all.filter(|it| it.until_ms.is_none()).map(Generation::head).collect()
    }

    /// Returns the uploads that bring each generation to its mark.
    pub(crate) fn uploads(&self) -> Vec<Upload> {
        let (last, mut all) = (self.manifest.last_point(), Vec::new());
        for mark in self.survey.marks.values() {
            for head in self.growing(mark.group).into_iter().filter(|it| is_behind(it, mark)) {
                let is_later = |it: &Point| head.first_point > 0 || head.group >= it.groups_end;
                let after_ms = last.filter(is_later).map(|point| point.time_ms + 1);
                all.push(Upload { head: Encoded(head), mark: *mark, after_ms });
            }
        }
        all
    }

    /// Adds the result of an upload.
    pub(crate) fn record(&mut self, Uploaded { change: Encoded(change), is_broken }: Uploaded) {
        if is_broken { self.close(change) } else { self.put(change) }
    }

    /// Adds the result of a merge, as far as it has not expired meanwhile.
    pub(crate) fn record_merge(&mut self, Merged { group, generation, extents }: Merged) {
        if let Some(old) = self.manifest.generation(group, generation) {
            self.change(old).extents.splice(..0, extents);
        }
    }

    /// Whether a generation has less than its mark.
    pub(crate) fn is_behind(&self) -> bool {
        let lags = |mark: &Mark| self.growing(mark.group).iter().any(|it| is_behind(it, mark));
        self.survey.marks.values().any(lags)
    }

    /// Returns the newest generation that has all of a log at the time of the cut.
    fn whole(&self, group: GroupId) -> Option<Generation> {
        let mark =
            self.survey.marks.get(&group).filter(|_| self.survey.covered.contains(&group))?;
        let is_whole = |it: &Generation| !is_behind(it, mark) && it.since_ms <= self.survey.time_ms;
        self.growing(group).into_iter().rfind(is_whole)
    }

    /// Returns a log that keeps the cut from being complete.
    pub(crate) fn obstacle(&self) -> Option<GroupId> {
        self.survey.required.iter().copied().find(|group| self.whole(*group).is_none())
    }

    /// Returns the earliest time that is kept at `now_ms`. The last complete cut always is.
    pub(crate) fn first_ms(&self, now_ms: Option<i64>) -> i64 {
        let last_ms = self.manifest.last_point().map_or(0, |point| point.time_ms);
        let last_ms = if self.obstacle().is_none() { self.survey.time_ms } else { last_ms };
        let horizon_ms = now_ms.map_or(0, |ms| ms.saturating_sub(self.settings.keep_ms));
        match self.manifest.first_ms {
            0 => last_ms,
            first_ms => first_ms.max(horizon_ms).min(last_ms),
        }
    }

    /// Returns the cut, without what has expired at `now_ms`.
    pub(crate) fn finish(mut self, now_ms: Option<i64>) -> Cut {
        let Backup { keep_ms, session, .. } = *self.settings;
        let (number, &Survey { time_ms, groups_end, .. }) = (self.number(), self.survey);
        let (first_ms, mut points) = (self.first_ms(now_ms), Vec::new());
        if self.obstacle().is_none() {
            self.hand_over();
            points.push(Point { cut: number, time_ms, groups_end, session });
        }
        self.expire(first_ms);
        Cut {
            number,
            checkpoint: self.manifest.checkpoint,
            time_ms,
            first_ms,
            points,
            generations: self.changes.into_values().collect(),
            drill: self.manifest.drill.clone(),
            keep_ms,
            is_copy: false,
        }
    }

    /// Puts the generations that have caught up in the place of their predecessors.
    fn hand_over(&mut self) {
        let (survey, number) = (self.survey, self.number());
        for group in &survey.required {
            let Some(new) = self.whole(*group).filter(|it| it.first_point == 0) else { continue };
            for old in self.growing(*group).iter().filter(|it| it.number < new.number) {
                // One that has fallen behind does not reach to this cut.
                let is_whole = survey.marks.get(group).is_some_and(|mark| !is_behind(old, mark));
                let last_ms = self.manifest.last_point().map(|point| point.time_ms);
                self.change(old).until_ms = if is_whole { Some(survey.time_ms) } else { last_ms };
            }
            self.change(&new).first_point = number;
        }
    }

    /// Removes the generations that end before a time, and what their logs had deleted by then.
    fn expire(&mut self, first_ms: i64) {
        for old in self.manifest.generations() {
            let known = &old.extents[..old.extents.partition_point(|it| it.time_ms <= first_ms)];
            let start = known.last().map_or(0, |extent| extent.start);
            if old.until_ms.is_some_and(|until_ms| until_ms < first_ms) {
                self.change(old).is_removed = true;
            } else if let Some(last) = known.iter().take_while(|it| it.end <= start).last() {
                let change = self.change(old);
                (change.first_block, change.base) = (last.end_block, start);
            }
        }
    }
}

fn is_behind(head: &Generation, mark: &Mark) -> bool {
    head.end < mark.end || (head.start < mark.start && head.end == mark.end)
}

/// Returns for each log the offset from which a generation still needs it.
pub(crate) fn pins(manifest: &Manifest) -> Vec<(GroupId, Offset)> {
    let mut pins = BTreeMap::new();
    for growing in manifest.generations().filter(|it| it.until_ms.is_none()) {
        let pin = pins.entry(GroupId(growing.group)).or_insert(Offset(growing.end));
        *pin = Offset(growing.end.min(pin.0));
    }
    pins.into_iter().collect()
}
