//! What a store must contain: every write is kept, and nothing is optimised.

use crate::{
    Direction, Expiry, Incarnation, IncarnationInfo, Progress, Row, Scan, Time, Tree, Version,
};
use bytes::Bytes;
use millpond_runtime::Offset;
use std::{collections::BTreeMap, ops::RangeBounds};

pub(super) const EXPIRY: Expiry = Expiry { tree: Tree(1), after: 60 };

pub(super) struct Change {
    pub(super) applied: Offset,
    pub(super) time: Time,
    pub(super) value: Option<Bytes>,
}

/// An incarnation. Offsets count the operations of the whole store.
#[derive(Default)]
pub(super) struct Shard {
    pub(super) owner: Bytes,
    pub(super) created: Offset,
    pub(super) dropped: Option<Offset>,
    pub(super) writes: Vec<Progress>,
    pub(super) keys: BTreeMap<(Tree, Bytes), Vec<Change>>,
}

impl Shard {
    pub(super) fn progress(&self) -> Progress {
        self.writes.last().cloned().unwrap_or_default()
    }

    pub(super) fn get(&self, tree: Tree, key: &Bytes, at: Time) -> Option<Version> {
        let change = self.keys.get(&(tree, key.clone()))?.iter().rfind(|c| c.time <= at)?;
        if tree == EXPIRY.tree && change.time.0 + EXPIRY.after < self.progress().horizon.0 {
            return None;
        }
        Some(Version { time: change.time, value: change.value.clone()? })
    }

    pub(super) fn scan(&self, scan: &Scan) -> Vec<Row> {
        let range = (scan.lower.clone(), scan.upper.clone());
        let keys = self.keys.keys().filter(|(tree, key)| *tree == scan.tree && range.contains(key));
        let row = |(tree, key): &(Tree, Bytes)| {
            let Version { time, value } = self.get(*tree, key, scan.at)?;
            Some(Row { key: key.clone(), time, value })
        };
        match scan.direction {
            Direction::Forward => keys.filter_map(row).collect(),
            Direction::Reverse => keys.rev().filter_map(row).collect(),
        }
    }
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) shards: BTreeMap<Incarnation, Shard>,
    /// The last operation.
    pub(super) offset: Offset,
    /// The last write that the store has reported as flushed.
    pub(super) durable: Offset,
}

impl Model {
    pub(super) fn next_offset(&mut self) -> Offset {
        self.offset.0 += 1;
        self.offset
    }

    pub(super) fn live(&self) -> Vec<Incarnation> {
        self.shards.iter().filter(|(_, shard)| shard.dropped.is_none()).map(|(i, _)| *i).collect()
    }

    pub(super) fn shard(&mut self, incarnation: Incarnation) -> &mut Shard {
        self.shards.get_mut(&incarnation).expect("the incarnation was created")
    }

    /// Checks that a prefix of all operations has survived, and forgets the others.
    pub(super) fn recover(&mut self, found: &[IncarnationInfo]) {
        for info in found {
            let created = self.shard(info.incarnation).created;
            self.durable = self.durable.max(created).max(info.progress.applied);
        }
        let durable = self.durable;
        self.shards.retain(|incarnation, shard| {
            let Some(info) = found.iter().find(|info| info.incarnation == *incarnation) else {
                assert!(shard.dropped.is_some() || shard.created > durable, "lost {incarnation:?}");
                return false;
            };
            assert!(shard.dropped.take().is_none_or(|at| at > durable), "lost a drop");
            shard.writes.retain(|progress| progress.applied <= durable);
            shard.keys.values_mut().for_each(|all| all.retain(|change| change.applied <= durable));
            assert_eq!((&info.owner, &info.progress), (&shard.owner, &shard.progress()));
            assert_eq!(info.flushed, Some(shard.progress()));
            true
        });
    }
}
