//! The tables of a store at one moment.
//!
//! A *run* is a sequence of tables in the order of their entries. Level 0 has one run per flush,
//! and every other level is one run. Of two versions of a key, the newer is in the same or an
//! earlier run. Neighbours in a run can share a bound: the versions of one key, or long keys with a
//! common prefix, may span tables.

use crate::table::{Table, bound};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, Range},
    rc::Rc,
};

/// The level with the oldest data.
pub(crate) const LAST_LEVEL: u8 = 6;

/// The name of a run. Runs with newer data sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RunId {
    /// A run of level 0, named by the number of its first table.
    Flush(Reverse<u64>),
    /// One of the levels from 1 to [`LAST_LEVEL`].
    Level(u8),
}

/// An atomic change of the tables. A table that is removed and added moves to another run.
#[derive(Debug, Default)]
pub(crate) struct TableEdit {
    pub(crate) removed: BTreeSet<u64>,
    pub(crate) added: Vec<(RunId, Rc<Table>)>,
}

/// An immutable set of runs. A table's file exists as long as any reader holds the table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Levels {
    runs: BTreeMap<RunId, Vec<Rc<Table>>>,
}

impl Levels {
    /// Returns the runs, the newest first. None is empty.
    pub(crate) fn runs(&self) -> impl Iterator<Item = (RunId, &[Rc<Table>])> {
        self.runs.iter().map(|(id, run)| (*id, &run[..]))
    }

    /// Returns the runs of level 0, the newest first.
    pub(crate) fn level0(&self) -> impl Iterator<Item = &[Rc<Table>]> {
        self.runs.range(..RunId::Level(1)).map(|(_, run)| &run[..])
    }

    /// Returns the runs with older data than `id`, the newest first.
    pub(crate) fn older_than(&self, id: RunId) -> impl Iterator<Item = &[Rc<Table>]> {
        self.runs.range((Bound::Excluded(id), Bound::Unbounded)).map(|(_, run)| &run[..])
    }

    pub(crate) fn level(&self, level: u8) -> &[Rc<Table>] {
        self.runs.get(&RunId::Level(level)).map_or(&[], |run| run)
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = &Rc<Table>> {
        self.runs.values().flatten()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.tables().map(|table| table.memory_bytes()).sum()
    }

    /// Returns the levels after `edit`.
    pub(crate) fn with(&self, edit: &TableEdit) -> Self {
        let mut runs = self.runs.clone();
        runs.retain(|_, run| {
            run.retain(|table| !edit.removed.contains(&table.number));
            !run.is_empty()
        });
        for (id, table) in &edit.added {
            let run = runs.entry(*id).or_default();
            // Tables with equal bounds were written by one merge, in the order of their numbers.
            let index = run.partition_point(|other| {
                (&other.first, &other.last, other.number)
                    < (&table.first, &table.last, table.number)
            });
            run.insert(index, Rc::clone(table));
        }
        Self { runs }
    }

    /// Whether no two tables of a run overlap by more than a bound.
    pub(crate) fn is_ordered(&self) -> bool {
        self.runs.values().all(|run| run.is_sorted_by(|a, b| a.last <= b.first))
    }
}

/// Returns the tables of a run that may hold keys from `first` to `last`, inclusive.
pub(crate) fn overlapping(run: &[Rc<Table>], first: &[u8], last: &[u8]) -> Range<usize> {
    let start = run.partition_point(|table| *table.last < *bound(first));
    start..start + run[start..].partition_point(|table| *table.first <= *bound(last))
}
