//! How the documents of a shard at an earlier time differ from the stored ones. No I/O;
//! [`super::time_travel`] reads the log into it.

use crate::cursors::{Activity, Charge};
use bytes::Bytes;
use millpond_bson::key::{self, Direction};
use millpond_query::{KeyRange, Result};
use millpond_runtime::Offset;
use millpond_shard::{Changed, CommitTime, record::ChangeKind};
use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    ops::Bound,
    rc::Rc,
};

/// Memory of a changed document besides its key.
const OVERHEAD_BYTES: usize = 96;
/// The times that a shard keeps, and for how many maintenance ticks after their last use.
const KEPT_MAX: usize = 4;
const UNUSED_TICKS_MAX: u8 = 8;

/// The first change of a document after the time.
#[derive(Clone, Copy)]
struct FirstChange {
    offset: Offset,
    /// The record of the version at the time; `None` if the change is an insert.
    replaced: Option<Offset>,
}

/// The documents that have changed since a time.
pub(super) struct Past {
    time: CommitTime,
    /// The offset of the next record to read; `None` until the first one has been found.
    pub(super) next: Option<Offset>,
    changed: BTreeMap<Bytes, FirstChange>,
    bytes: usize,
    memory: Charge,
    unused_ticks: u8,
}

impl Past {
    /// Takes in the next record. Fails if the memory of queries is used up.
    pub(super) fn add(&mut self, record: &Changed) -> Result<()> {
        let id = record.document.get("_id").filter(|_| record.kind.changes_document());
        if let Some(key) = id.filter(|_| record.time > self.time).map(key::encode)
            && !self.changed.contains_key(&key[..])
        {
            self.memory.resize(self.bytes + OVERHEAD_BYTES + key.len(), Activity::Idle)?;
            self.bytes += OVERHEAD_BYTES + key.len();
            let replaced = record.previous.filter(|_| record.kind != ChangeKind::Insert);
            self.changed.insert(key.into(), FirstChange { offset: record.offset, replaced });
        }
        self.next = self.next.max(Some(record.offset.plus(1)));
        Ok(())
    }
}

/// A scan of the versions that the records before `end` have replaced.
pub(super) struct Replaced {
    past: Rc<RefCell<Past>>,
    /// Another request may add later records meanwhile, which the store of this scan lacks.
    end: Offset,
    /// The keys that remain, ascending.
    ranges: VecDeque<KeyRange>,
    direction: Direction,
}

impl Replaced {
    pub(super) fn new(
        past: Rc<RefCell<Past>>,
        end: Offset,
        ranges: &[KeyRange],
        direction: Direction,
    ) -> Self {
        Self { past, end, ranges: ranges.iter().cloned().collect(), direction }
    }

    /// Returns the record that a changed document had at the time, if it existed.
    pub(super) fn record(&self, key: &[u8]) -> Option<Offset> {
        self.past.borrow().changed.get(key)?.replaced
    }

    pub(super) fn is_finished(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns the key of the next changed document.
    pub(super) fn next_key(&mut self) -> Option<Bytes> {
        let (is_ascending, past) = (self.direction == Direction::Ascending, self.past.borrow());
        loop {
            let at = if is_ascending { 0 } else { self.ranges.len().checked_sub(1)? };
            let range = self.ranges.get_mut(at)?;
            let end = &std::cmp::max(&range.end, &range.start)[..];
            let bounds = (Bound::Included(&range.start[..]), Bound::Excluded(end));
            let within = past.changed.range::<[u8], _>(bounds);
            let mut keys =
                within.filter(|(_, it)| it.offset < self.end).map(|(key, _)| key.clone());
            let next = if is_ascending { keys.next() } else { keys.next_back() };
            match &next {
                Some(key) if is_ascending => range.start = [key, &[0][..]].concat(),
                Some(key) => range.end = key.to_vec(),
                None => drop(self.ranges.remove(at)),
            }
            if next.is_some() {
                return next;
            }
        }
    }
}

/// The times that were read recently, so that each page of a query does not read the log again.
#[derive(Default)]
pub(super) struct Pasts(VecDeque<Rc<RefCell<Past>>>);

impl Pasts {
    /// Returns what is known of a time. That may displace the oldest entry.
    pub(super) fn at(&mut self, time: CommitTime, memory: Charge) -> Rc<RefCell<Past>> {
        if let Some(known) = self.0.iter().find(|past| past.borrow().time == time) {
            known.borrow_mut().unused_ticks = 0;
            return Rc::clone(known);
        }
        let past =
            Past { time, next: None, changed: BTreeMap::new(), bytes: 0, memory, unused_ticks: 0 };
        let past = Rc::new(RefCell::new(past));
        self.0.truncate(KEPT_MAX - 1);
        self.0.push_front(Rc::clone(&past));
        past
    }

    /// Releases the memory of a time.
    pub(super) fn forget(&mut self, time: CommitTime) {
        self.0.retain(|past| past.borrow().time != time);
    }

    /// Counts a maintenance tick, and forgets the times that are no longer read.
    pub(super) fn tick(&mut self) {
        self.0.retain(|past| {
            let ticks = &mut past.borrow_mut().unused_ticks;
            *ticks = if Rc::strong_count(past) > 1 { 0 } else { *ticks + 1 };
            *ticks < UNUSED_TICKS_MAX
        });
    }
}
