//! The winners of a shard's recent trials, by the shape of their queries.

use millpond_query::{index::IndexId, plan::Access};
use std::collections::VecDeque;

/// The shapes that a shard remembers. A further one replaces the oldest.
const SHAPES_MAX: usize = 64;

/// The plan that won a trial.
#[derive(Clone, Debug)]
pub(super) struct Winner {
    indexes: Vec<Option<IndexId>>,
    /// The keys that it read.
    pub(super) keys: usize,
}

impl Winner {
    pub(super) fn new(access: &Access, keys: usize) -> Self {
        Self { indexes: access.legs.iter().map(|leg| leg.index).collect(), keys }
    }

    /// Whether `access` reads the same indexes.
    pub(super) fn is(&self, access: &Access) -> bool {
        access.legs.iter().map(|leg| leg.index).eq(self.indexes.iter().copied())
    }
}

#[derive(Debug, Default)]
pub(super) struct PlanCache {
    winners: VecDeque<(u64, Winner)>,
}

impl PlanCache {
    pub(super) fn get(&self, shape: u64) -> Option<Winner> {
        self.winners.iter().find(|(other, _)| *other == shape).map(|(_, winner)| winner.clone())
    }

    pub(super) fn insert(&mut self, shape: u64, winner: Winner) {
        self.winners.retain(|(other, _)| *other != shape);
        if self.winners.len() == SHAPES_MAX {
            self.winners.pop_front();
        }
        self.winners.push_back((shape, winner));
    }

    pub(super) fn clear(&mut self) {
        self.winners.clear();
    }
}
