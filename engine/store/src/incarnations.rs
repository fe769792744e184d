//! The live incarnations of a store, with their progress and snapshots.

use crate::{
    error::{Result, StoreError},
    types::{Incarnation, IncarnationInfo, Progress, Time},
};
use bytes::Bytes;
use std::{
    collections::{BTreeMap, BTreeSet, btree_map},
    ops::RangeInclusive,
    rc::Rc,
};

struct State {
    owner: Bytes,
    progress: Rc<Progress>,
    flushed: Option<Rc<Progress>>,
}

impl State {
    fn info(&self, incarnation: Incarnation) -> IncarnationInfo {
        IncarnationInfo {
            incarnation,
            owner: self.owner.clone(),
            progress: Progress::clone(&self.progress),
            flushed: self.flushed.as_deref().cloned(),
        }
    }
}

#[derive(Default)]
pub(crate) struct Incarnations {
    live: BTreeMap<Incarnation, State>,
    /// Greater than every incarnation in a memtable or table.
    next: Incarnation,
    /// The number of snapshots at each time.
    snapshots: BTreeMap<(Incarnation, Time), usize>,
    /// How often the last snapshot of a time before the horizon was dropped.
    releases: u64,
    /// Dropped, but still in the manifest.
    pending_drops: Vec<Incarnation>,
    /// Flushed, but not yet reported to the owner.
    unreported: BTreeSet<Incarnation>,
}

impl Incarnations {
    pub(crate) fn starting_at(next: Incarnation) -> Self {
        Self { next, ..Self::default() }
    }

    /// Adds an incarnation of the manifest.
    pub(crate) fn restore(&mut self, incarnation: Incarnation, owner: Bytes, progress: Progress) {
        let progress = Rc::new(progress);
        let flushed = Some(Rc::clone(&progress));
        self.live.insert(incarnation, State { owner, progress, flushed });
    }

    pub(crate) fn create(&mut self, owner: Bytes) -> Result<Incarnation> {
        let incarnation = self.next;
        self.next.0 = incarnation.0.checked_add(1).ok_or(StoreError::IncarnationsExhausted)?;
        self.live.insert(incarnation, State { owner, progress: Rc::default(), flushed: None });
        Ok(incarnation)
    }

    pub(crate) fn remove(&mut self, incarnation: Incarnation) {
        self.unreported.remove(&incarnation);
        if self.live.remove(&incarnation).is_some_and(|state| state.flushed.is_some()) {
            self.pending_drops.push(incarnation);
        }
    }

    pub(crate) fn remove_all(&mut self) {
        while let Some((incarnation, _)) = self.live.last_key_value() {
            self.remove(*incarnation);
        }
    }

    pub(crate) fn next(&self) -> Incarnation {
        self.next
    }

    pub(crate) fn is_any_live(&self, range: RangeInclusive<Incarnation>) -> bool {
        self.live.range(range).next().is_some()
    }

    pub(crate) fn info(&self, incarnation: Incarnation) -> Result<IncarnationInfo> {
        Ok(self.state(incarnation)?.info(incarnation))
    }

    pub(crate) fn list_from(&self, first: Incarnation) -> impl Iterator<Item = IncarnationInfo> {
        self.live.range(first..).map(|(incarnation, state)| state.info(*incarnation))
    }

    /// Records a write, and returns its progress with a time and horizon that have not decreased.
    pub(crate) fn advance(
        &mut self,
        incarnation: Incarnation,
        mut progress: Progress,
    ) -> Result<Rc<Progress>> {
        let state = self.live.get_mut(&incarnation);
        let state = state.ok_or(StoreError::UnknownIncarnation { incarnation })?;
        progress.time = progress.time.max(state.progress.time);
        progress.horizon = progress.horizon.max(state.progress.horizon);
        state.progress = Rc::new(progress);
        Ok(Rc::clone(&state.progress))
    }

    /// Records that the manifest may hold `progress`.
    pub(crate) fn set_flushed(&mut self, incarnation: Incarnation, progress: Rc<Progress>) {
        match self.live.get_mut(&incarnation) {
            Some(state) => {
                state.flushed = Some(progress);
                self.unreported.insert(incarnation);
            }
            // It may have been dropped while its first flush was being written.
            None => self.pending_drops.push(incarnation),
        }
    }

    pub(crate) fn pop_unreported(&mut self) -> Option<IncarnationInfo> {
        let incarnation = self.unreported.pop_first()?;
        self.info(incarnation).ok()
    }

    pub(crate) fn has_pending_drops(&self) -> bool {
        !self.pending_drops.is_empty()
    }

    pub(crate) fn take_pending_drops(&mut self) -> Vec<Incarnation> {
        std::mem::take(&mut self.pending_drops)
    }

    /// Checks that the versions of time `at` are kept, and returns the incarnation's horizon and time.
    pub(crate) fn check_readable(
        &self,
        incarnation: Incarnation,
        at: Time,
    ) -> Result<(Time, Time)> {
        let Progress { time, horizon, .. } = *self.state(incarnation)?.progress;
        if at < horizon && !self.snapshots.contains_key(&(incarnation, at)) {
            return Err(StoreError::TooOld { at, horizon });
        }
        Ok((horizon, time))
    }

    /// Adds a snapshot and returns its time.
    pub(crate) fn pin(&mut self, incarnation: Incarnation, at: Time) -> Result<Time> {
        let (_, now) = self.check_readable(incarnation, at)?;
        let at = if at == Time::LATEST { now } else { at };
        *self.snapshots.entry((incarnation, at)).or_default() += 1;
        Ok(at)
    }

    /// Removes a snapshot. Returns whether its time is no longer readable.
    pub(crate) fn unpin(&mut self, incarnation: Incarnation, at: Time) -> bool {
        if let btree_map::Entry::Occupied(mut count) = self.snapshots.entry((incarnation, at)) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        let is_released = self.check_readable(incarnation, at).is_err();
        self.releases += u64::from(is_released);
        is_released
    }

    pub(crate) fn releases(&self) -> u64 {
        self.releases
    }

    /// Returns the earliest time that can be read now or after a crash.
    pub(crate) fn oldest_read(&self, incarnation: Incarnation) -> Time {
        let Ok(state) = self.state(incarnation) else { return Time::LATEST };
        let horizon = state.flushed.as_ref().map_or(Time::ZERO, |flushed| flushed.horizon);
        self.snapshots(incarnation).into_iter().fold(horizon, Time::min)
    }

    /// Returns the times of the snapshots, ascending.
    pub(crate) fn snapshots(&self, incarnation: Incarnation) -> Vec<Time> {
        let all = (incarnation, Time::ZERO)..=(incarnation, Time::LATEST);
        self.snapshots.range(all).map(|((_, at), _)| *at).collect()
    }

    fn state(&self, incarnation: Incarnation) -> Result<&State> {
        self.live.get(&incarnation).ok_or(StoreError::UnknownIncarnation { incarnation })
    }
}
