//! What the task of a replicated partition shares with the calls that reach its leader.
//!
//! A [`State`] lives for one role and one term, so nothing in it is ever outdated.

use crate::messages::{Backlog, Cut, Receipt, Result, unavailable};
use millpond_metadata::catalog::regions::RegionId;
use millpond_partition::regional::Role;
use millpond_runtime::{Nanos, Offset, Term};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};
use tokio::sync::Notify;

/// The cuts that a [`Ledger`] tells apart. Older ones are added up.
const LEDGER_CUTS_MAX: usize = 256;

/// The state of one worker.
pub(crate) struct State {
    pub(crate) role: Rc<Role>,
    pub(crate) term: Term,
    /// Whether the leader has found its role to be current. No call is served before.
    pub(crate) is_ready: Cell<bool>,
    /// Whether it has finished the stage of copying the history that its role names.
    pub(crate) has_history: Cell<bool>,
    /// For a shard in active mode: the [`Pull::complete`](crate::messages::Pull) of each region.
    pub(crate) complete: RefCell<BTreeMap<RegionId, Offset>>,
    /// For a journal: the offset before which it is known to be on a majority.
    pub(crate) committed: Cell<Offset>,
    pub(crate) copy: Copy,
    pub(crate) own: Own,
    has_ended: Cell<bool>,
    changed: Notify,
}

/// The state of the copy of another region's journal.
#[derive(Default)]
pub(crate) struct Copy {
    /// All cuts that end up to here are applied.
    pub(crate) examined: Cell<Offset>,
    /// As in a [`Receipt`].
    pub(crate) applied: Cell<Offset>,
    pub(crate) saved: Cell<Offset>,
    /// For the heir of that region: the end of the journal, once it has all of it.
    pub(crate) drained: Cell<Option<Offset>>,
}

/// The state of the region's own journal.
#[derive(Default)]
pub(crate) struct Own {
    /// Whether the ledger has the cuts of earlier leaders.
    pub(crate) is_loaded: Cell<bool>,
    /// Whether a log has grown, and whether a caller waits, since the last cut began.
    pub(crate) is_due: Cell<bool>,
    pub(crate) is_awaited: Cell<bool>,
    /// The number of cuts that have begun, and the last that has ended, with its number.
    pub(crate) begun: Cell<u64>,
    pub(crate) last: RefCell<(u64, Cut)>,
    /// Since when a partition without a leader prevents cuts.
    pub(crate) leaderless_since: Cell<Option<Nanos>>,
    pub(crate) receipts: RefCell<BTreeMap<RegionId, Receipt>>,
    pub(crate) ledger: RefCell<Ledger>,
}

impl State {
    pub(crate) fn new(role: Rc<Role>, term: Term) -> Self {
        Self {
            role,
            term,
            is_ready: Cell::new(false),
            has_history: Cell::new(false),
            complete: RefCell::default(),
            committed: Cell::default(),
            copy: Copy::default(),
            own: Own::default(),
            has_ended: Cell::new(false),
            changed: Notify::new(),
        }
    }

    /// Wakes the callers of [`State::until`].
    pub(crate) fn notify(&self) {
        self.changed.notify_waiters();
    }

    /// Waits until a condition on this state holds. Fails once the worker has ended.
    pub(crate) async fn until(&self, holds: impl Fn() -> bool) -> Result<()> {
        while !self.has_ended.get() {
            if holds() {
                return Ok(());
            }
            self.changed.notified().await;
        }
        Err(unavailable("its leader or its home has moved"))
    }

    /// Waits for the next [`State::notify`].
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    pub(crate) fn end(&self) {
        self.has_ended.set(true);
        self.notify();
    }
}

/// The number of records that each stream has in the recent cuts of a journal.
#[derive(Default)]
pub(crate) struct Ledger {
    cuts: VecDeque<Entry>,
}

struct Entry {
    end: Offset,
    at: Nanos,
    records: BTreeMap<u64, u64>,
}

impl Ledger {
    /// Adds a cut that ends at `end`.
    pub(crate) fn add(&mut self, end: Offset, at: Nanos, records: BTreeMap<u64, u64>) {
        self.cuts.push_back(Entry { end, at, records });
        if self.cuts.len() > LEDGER_CUTS_MAX
            && let (Some(oldest), Some(next)) = (self.cuts.pop_front(), self.cuts.front_mut())
        {
            next.at = oldest.at;
            oldest
                .records
                .into_iter()
                .for_each(|(id, n)| *next.records.entry(id).or_default() += n);
        }
    }

    /// Forgets the cuts that end up to `applied`.
    pub(crate) fn release(&mut self, applied: Offset) {
        while self.cuts.pop_front_if(|it| it.end <= applied).is_some() {}
    }

    /// Returns the number of records that each stream has in all its cuts.
    pub(crate) fn totals(&self) -> Vec<(u64, u64)> {
        let all = self.backlogs(0, Offset(0), Nanos::MAX);
        all.into_iter().map(|it| (it.stream, it.records)).collect()
    }

    /// Returns what a region lacks that has applied the journal up to an offset.
    pub(crate) fn backlogs(&self, region: RegionId, applied: Offset, now: Nanos) -> Vec<Backlog> {
        let mut all = BTreeMap::new();
        for Entry { at, records, .. } in self.cuts.iter().filter(|it| it.end > applied) {
            for (&stream, count) in records.iter().filter(|(_, count)| **count > 0) {
                let first = Backlog { stream, region, records: 0, ms: (now - at) / 1_000_000 };
                all.entry(stream).or_insert(first).records += count;
            }
        }
        all.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ledger_counts_all_records_of_a_region_that_is_far_behind() {
        let mut ledger = Ledger::default();
        (1..=1_000).for_each(|n| ledger.add(Offset(n), n * 1_000_000, [(7, 2)].into()));
        let lag = |applied| {
            let all = ledger.backlogs(1, Offset(applied), 1_000_000_000);
            all.first().map(|it| (it.records, it.ms))
        };
        assert_eq!([0, 990, 1_000].map(lag), [Some((2_000, 999)), Some((20, 9)), None]);
    }
}
