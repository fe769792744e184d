//! The winners of a shard's recent trials and its index filters, by the shape of their queries.
//!
//! Both are only in the memory of one replica, as in MongoDB.

use millpond_query::{
    Error, Result,
    index::IndexId,
    plan::{Access, IndexFilter},
};
use std::collections::{BTreeSet, VecDeque};

/// The shapes that a shard remembers. A further one replaces the oldest.
const SHAPES_MAX: usize = 64;
const FILTERS_MAX: usize = 16;

/// The plan that won a trial.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Winner {
    indexes: BTreeSet<Option<IndexId>>,
    is_sorted: bool,
    /// The keys that it read.
    pub(crate) keys: usize,
}

impl Winner {
    pub(crate) fn new(access: &Access, keys: usize) -> Self {
        Self {
            indexes: access.legs.iter().map(|leg| leg.index).collect(),
            is_sorted: access.is_sorted,
            keys,
        }
    }

    /// Whether `access` reads the same indexes, for the same purpose.
    pub(crate) fn is(&self, access: &Access) -> bool {
        *self == Self::new(access, self.keys)
    }
}

#[derive(Debug, Default)]
pub(crate) struct PlanCache {
    winners: VecDeque<(u64, Winner)>,
    filters: Vec<IndexFilter>,
}

impl PlanCache {
    pub(crate) fn get(&self, shape: u64) -> Option<Winner> {
        self.winners.iter().find(|(other, _)| *other == shape).map(|(_, winner)| winner.clone())
    }

    pub(crate) fn insert(&mut self, shape: u64, winner: Winner) {
        self.winners.retain(|(other, _)| *other != shape);
        if self.winners.len() == SHAPES_MAX {
            self.winners.pop_front();
        }
        self.winners.push_back((shape, winner));
    }

    /// Forgets the winner of one shape, or all.
    pub(crate) fn clear(&mut self, shape: Option<u64>) {
        self.winners.retain(|(other, _)| shape.is_some_and(|shape| shape != *other));
    }

    pub(crate) fn filters(&self) -> &[IndexFilter] {
        &self.filters
    }

    pub(crate) fn set_filter(&mut self, filter: IndexFilter) -> Result<()> {
        self.clear_filters(Some(filter.shape));
        if self.filters.len() == FILTERS_MAX {
            return Err(Error::bad_value(format!(
                "a collection can have {FILTERS_MAX} index filters"
            )));
        }
        self.filters.push(filter);
        Ok(())
    }

    /// Removes the filter of one shape, or all.
    pub(crate) fn clear_filters(&mut self, shape: Option<u64>) {
        self.filters.retain(|filter| shape.is_some_and(|shape| shape != filter.shape));
        self.clear(shape);
    }
}
