//! The moments in which it was uncertain whether a rename to a vacant name had taken place.
//!
//! A rename has the commit time at which its collection was closed, and reaches the catalog later. A
//! vacant name has no shard that could make a snapshot in between wait, so that finds it empty. The
//! rename would change this snapshot afterwards, so from then on it cannot read either name.

use millpond_metadata::catalog::{Namespace, Topic};
use millpond_shard::CommitTime;
use std::{cell::RefCell, collections::VecDeque};

/// Renames that a core remembers. When it is full, it forgets the oldest.
const RENAMES_MAX: usize = 1024;
/// A rename that takes longer to reach a core is one that the core replays after its start.
const DELAY_MS_MAX: i64 = 60_000;

struct Rename {
    names: [Namespace; 2],
    closed: CommitTime,
    applied: CommitTime,
}

/// The renames to vacant names that this core has applied.
#[derive(Default)]
pub(crate) struct Renames(RefCell<VecDeque<Rename>>);

impl Renames {
    /// Notes that a topic has got a vacant name. No snapshot so far has a time after `now`. Returns
    /// whether that was a rename, after which new snapshots need a later time.
    pub(crate) fn add(&self, topic: &Topic, now: CommitTime) -> bool {
        let (Some(renamed), Some(collection)) = (&topic.renamed, &topic.collection) else {
            return false;
        };
        let closed = CommitTime(renamed.time);
        if now.ms() - closed.ms() > DELAY_MS_MAX {
            return false;
        }
        let (names, mut all) =
            ([renamed.from.clone(), collection.namespace.clone()], self.0.borrow_mut());
        all.truncate(RENAMES_MAX - 1);
        all.push_front(Rename { names, closed, applied: now });
        true
    }

    /// Whether a snapshot at `time` must not read `name`.
    pub(crate) fn is_uncertain(&self, name: &Namespace, time: CommitTime) -> bool {
        let all = self.0.borrow();
        let mut later = all.iter().take_while(|it| time <= it.applied);
        later.any(|it| it.closed < time && it.names.contains(name))
    }
}
