//! How the documents of a shard at an earlier time differ from the stored ones. No I/O;
//! [`crate::time_travel`] reads the log into it.
//!
//! If the changed documents do not fit in memory, a [`Past`] narrows to a *window* of keys, which
//! begins where its scan stands. At the end of the window, the scan reads the log again.

use bytes::Bytes;
use millpond_bson::key::{self, Direction};
use millpond_query::{KeyRange, Result};
use millpond_resources::{Activity, Charge};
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
/// A read fails with less memory, because it would read the log too often.
const WINDOW_BYTES_MIN: usize = 256 << 10;
/// The windows that a shard keeps, and for how many maintenance ticks after their last use.
const KEPT_MAX: usize = 4;
const UNUSED_TICKS_MAX: u8 = 8;

/// The first change of a document after the time.
#[derive(Clone, Copy)]
struct FirstChange {
    offset: Offset,
    /// The record of the version at the time; `None` if the change is an insert.
    replaced: Option<Offset>,
}

/// Where a scan stands: at the start of its next range or, if it is descending, at the end.
#[derive(Clone)]
struct Front {
    key: Vec<u8>,
    direction: Direction,
}

impl Front {
    fn is_in(&self, window: &KeyRange) -> bool {
        match self.direction {
            Direction::Ascending => window.contains(&self.key),
            Direction::Descending => window.start < self.key && self.key <= window.end,
        }
    }
}

/// The documents that have changed since a time.
pub(crate) struct Past {
    time: CommitTime,
    /// The offset of the next record to read; `None` until the first one has been found.
    pub(crate) next: Option<Offset>,
    /// The keys that `changed` covers. It narrows towards `front`, and never widens.
    window: KeyRange,
    front: Front,
    changed: BTreeMap<Bytes, FirstChange>,
    bytes: usize,
    bytes_max: usize,
    memory: Charge,
    unused_ticks: u8,
}

impl Past {
    /// Takes in the next record. Fails if the memory of queries is used up.
    pub(crate) fn add(&mut self, record: &Changed) -> Result<()> {
        let id = record.document.get("_id").filter(|_| record.kind.changes_document());
        if let Some(key) = id.filter(|_| record.time > self.time).map(key::encode)
            && self.window.contains(&key)
            && !self.changed.contains_key(&key[..])
        {
            self.bytes += OVERHEAD_BYTES + key.len();
            let replaced = record.previous.filter(|_| record.kind != ChangeKind::Insert);
            self.changed.insert(key.into(), FirstChange { offset: record.offset, replaced });
            let bytes_max = self.bytes_max.min(self.memory.limit(Activity::Idle));
            while self.bytes > bytes_max.max(WINDOW_BYTES_MIN) && self.changed.len() > 1 {
                self.narrow();
            }
            self.memory.resize(self.bytes, Activity::Idle)?;
        }
        self.next = self.next.max(Some(record.offset.plus(1)));
        Ok(())
    }

    /// Drops a key that the scan has passed or, if there is none, the one that it reaches last.
    fn narrow(&mut self) {
        let (front, changed) = (&self.front.key[..], &mut self.changed);
        let drops_first = match self.front.direction {
            Direction::Ascending => changed.keys().next().is_some_and(|first| *first < front),
            Direction::Descending => changed.keys().next_back().is_some_and(|last| *last < front),
        };
        let dropped = if drops_first { changed.pop_first() } else { changed.pop_last() };
        let Some((key, _)) = dropped else { return };
        self.bytes -= OVERHEAD_BYTES + key.len();
        match drops_first {
            true => self.window.start = after(&key),
            false => self.window.end = key.to_vec(),
        }
    }
}

/// Returns the smallest key after `key`.
fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// The result of [`Replaced::advance`].
pub(crate) enum Advance {
    /// The key of the next changed document.
    Key(Bytes),
    /// The scan needs [another window](Replaced::enter_window).
    OutsideWindow,
    Finished,
}

/// A scan of the versions that the records before `end` have replaced.
pub(crate) struct Replaced {
    pub(crate) time: CommitTime,
    /// Another request may add later records meanwhile, which the store of this scan lacks.
    pub(crate) end: Offset,
    past: Option<Rc<RefCell<Past>>>,
    /// The keys that remain, ascending.
    ranges: VecDeque<KeyRange>,
    direction: Direction,
    /// The last key, and the record that its document had at the time. The window may lose it.
    current: Option<(Bytes, Offset)>,
}

impl Replaced {
    pub(crate) fn new(
        time: CommitTime,
        end: Offset,
        ranges: &[KeyRange],
        direction: Direction,
    ) -> Self {
        let ranges = ranges.iter().filter(|range| range.start < range.end).cloned().collect();
        Self { time, end, past: None, ranges, direction, current: None }
    }

    /// Returns the record that the document of the last key had at the time, if it existed.
    pub(crate) fn record(&self, key: &[u8]) -> Option<Offset> {
        self.current.as_ref().filter(|(last, _)| last == key).map(|(_, offset)| *offset)
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.ranges.is_empty()
    }

    fn front(&self) -> Option<Front> {
        let key = match self.direction {
            Direction::Ascending => &self.ranges.front()?.start,
            Direction::Descending => &self.ranges.back()?.end,
        };
        Some(Front { key: key.clone(), direction: self.direction })
    }

    /// Leaves the present window, and returns that of the next keys. The caller reads the log into
    /// it, up to `end`.
    pub(crate) fn enter_window(
        &mut self,
        pasts: &mut Pasts,
        memory: Charge,
    ) -> Option<Rc<RefCell<Past>>> {
        self.past.take().iter().for_each(|left| pasts.forget(left));
        self.past = Some(pasts.at(self.time, self.front()?, memory));
        self.past.clone()
    }

    /// Moves to the next changed document.
    pub(crate) fn advance(&mut self) -> Advance {
        let is_ascending = self.direction == Direction::Ascending;
        while let Some(front) = self.front() {
            let past = self.past.as_ref().map(|past| past.borrow());
            let Some(past) = past.filter(|past| front.is_in(&past.window)) else {
                return Advance::OutsideWindow;
            };
            let at = if is_ascending { 0 } else { self.ranges.len() - 1 };
            let range = &mut self.ranges[at];
            let bounds = (Bound::Included(&range.start[..]), Bound::Excluded(&range.end[..]));
            let mut within =
                past.changed.range::<[u8], _>(bounds).filter(|(_, it)| it.offset < self.end);
            let next = if is_ascending { within.next() } else { within.next_back() };
            match (next, is_ascending) {
                (Some((key, _)), true) => range.start = after(key),
                (Some((key, _)), false) => range.end = key.to_vec(),
                (None, true) => range.start.clone_from(&past.window.end),
                (None, false) => range.end.clone_from(&past.window.start),
            }
            if range.start >= range.end {
                self.ranges.remove(at);
            }
            if let Some((key, change)) = next {
                self.current = change.replaced.map(|offset| (key.clone(), offset));
                return Advance::Key(key.clone());
            }
        }
        Advance::Finished
    }
}

/// The windows that were read recently, so that each page of a query does not read the log again.
#[derive(Default)]
pub(crate) struct Pasts(VecDeque<Rc<RefCell<Past>>>);

impl Pasts {
    /// Returns what is known of a time at `front`. That may displace the oldest entry.
    fn at(&mut self, time: CommitTime, front: Front, memory: Charge) -> Rc<RefCell<Past>> {
        let fits = |past: &Past| past.time == time && front.is_in(&past.window);
        if let Some(known) = self.0.iter().find(|past| fits(&past.borrow())) {
            known.borrow_mut().unused_ticks = 0;
            return Rc::clone(known);
        }
        self.0.truncate(KEPT_MAX - 1);
        let mut window = KeyRange::all();
        // A request may name keys beyond those of all values.
        window.start = window.start.min(front.key.clone());
        window.end = window.end.max(after(&front.key));
        let past = Rc::new(RefCell::new(Past {
            time,
            next: None,
            window,
            front,
            changed: BTreeMap::new(),
            bytes: 0,
            bytes_max: memory.limit(Activity::Idle) / 2,
            memory,
            unused_ticks: 0,
        }));
        self.0.push_front(Rc::clone(&past));
        past
    }

    /// Releases the memory of a window, once no scan is in it.
    pub(crate) fn forget(&mut self, past: &Rc<RefCell<Past>>) {
        self.0.retain(|known| !Rc::ptr_eq(known, past));
    }

    /// Counts a maintenance tick, and forgets the times that are no longer read.
    pub(crate) fn tick(&mut self) {
        self.0.retain(|past| {
            let ticks = &mut past.borrow_mut().unused_ticks;
            *ticks = if Rc::strong_count(past) > 1 { 0 } else { *ticks + 1 };
            *ticks < UNUSED_TICKS_MAX
        });
    }
}
