//! What a migration from MongoDB needs to continue.

use super::{changes::Position, documents::Key, shape::Transfer};
use bson::{Binary, Timestamp};
use millpond_migration::Selection;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    /// The collections of the target that the migration owns, by their full names.
    pub(super) collections: BTreeMap<String, Collection>,
    /// The events up to here are applied.
    pub(super) position: Option<Position>,
    /// The time of a recent entry in the oplog of the source.
    pub(super) anchor: Option<Timestamp>,
    pub(super) cutover: CutoverStep,
    /// For the way back: the selection of the migration that it reverses.
    pub(super) selection: Option<Selection>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Collection {
    /// Its UUID at the source, once that is known.
    pub(super) uuid: Option<Binary>,
    /// Views and time series have no UUID.
    pub(super) transfer: Transfer,
    pub(super) step: Step,
    /// Where the next page of the step begins; `None` for the first.
    pub(super) next: Option<Key>,
    /// The documents before that.
    pub(super) done: i64,
    /// The keys that are still to be refreshed.
    pub(super) stale: BTreeSet<Key>,
}

/// What is next for a collection.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Step {
    /// What the target has under its name is of no use.
    #[default]
    Create,
    Copy,
    Verify,
    Follow,
}

impl Collection {
    pub(super) fn begin(&mut self, step: Step) {
        (self.step, self.next, self.done) = (step, None, 0);
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum CutoverStep {
    #[default]
    None,
    /// The source may block writes because of this migration.
    Blocked,
    /// The copy was complete at this time of the target. Applications may write to it since.
    Opening(Timestamp),
}

impl Checkpoint {
    /// Forgets what was copied, unless applications may use the copy.
    pub(super) fn restart(&mut self) {
        if !matches!(self.cutover, CutoverStep::Opening(_)) {
            self.collections.values_mut().for_each(|it| *it = Collection::default());
            (self.position, self.anchor) = (None, None);
        }
    }

    /// Turns the last checkpoint of a migration into the first of the way back.
    pub(super) fn reversed(self, selection: Selection) -> Self {
        let equal = |(name, Collection { transfer, .. })| {
            (name, Collection { transfer, step: Step::Follow, ..Collection::default() })
        };
        let position = match self.cutover {
            CutoverStep::Opening(time) => Some(Position::At(time)),
            _ => None,
        };
        let collections = self.collections.into_iter().map(equal).collect();
        Self { collections, position, selection: Some(selection), ..Self::default() }
    }
}
