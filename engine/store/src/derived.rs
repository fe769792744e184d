//! Values that the owner has derived from the rows of a range of keys, such as their columns.
//!
//! Any write into a range removes its value. So this always holds: a read at or after the time of a
//! value finds exactly the rows that the value was derived from. Flushes and compactions change no
//! row, and leave the values alone. They are only in memory, and any may be forgotten.

use crate::{
    entry::incarnation_of,
    types::{Incarnation, Time},
};
use std::{
    any::Any,
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ops::{Bound, Range},
    rc::{Rc, Weak},
};

/// Estimated memory of a slot without its keys and its value.
const SLOT_BYTES: usize = 192;
/// The most small ranges that a new one replaces.
const MERGED_MAX: usize = 64;

struct Slot {
    /// The end of the range, whose start is the key of the slot.
    end: Vec<u8>,
    /// The earliest time at which a read may use the value.
    since: Time,
    value: Rc<dyn Any>,
    bytes: usize,
    /// The value of [`Derived::uses`] when the slot was last added or found.
    used: Cell<u64>,
    /// Whether the range had less than half a page of rows.
    is_small: bool,
}

/// Notes the writes that a value may have missed since its rows began to be read.
pub(crate) struct Watch {
    start: Vec<u8>,
    /// The smallest key from `start` on that was written.
    written: RefCell<Option<Vec<u8>>>,
}

#[derive(Default)]
pub(crate) struct Derived {
    /// Disjoint ranges of prefixed keys, by their start.
    slots: BTreeMap<Vec<u8>, Slot>,
    watches: Vec<Weak<Watch>>,
    uses: Cell<u64>,
    bytes: usize,
    bytes_max: usize,
}

impl Derived {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Sets the memory beyond which the less recently used quarter of the values is forgotten.
    pub(crate) fn resize(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        while self.bytes > bytes_max {
            let mut uses = Vec::from_iter(self.slots.values().map(|slot| slot.used.get()));
            let last = *uses.select_nth_unstable(self.slots.len() / 4).1;
            self.retain(|_, slot| slot.used.get() > last);
        }
    }

    /// Returns the value whose range contains `key`, if a read at `at` may use it.
    pub(crate) fn get(&self, key: &[u8], at: Time) -> Option<Rc<dyn Any>> {
        let (_, slot) = self.containing(key).filter(|(_, slot)| slot.since <= at)?;
        slot.used.set(self.next_use());
        Some(Rc::clone(&slot.value))
    }

    /// Returns the key at which a new range from `key` should end, so that it replaces no large one.
    pub(crate) fn next_edge(&self, key: &[u8]) -> Option<&[u8]> {
        if let Some((_, slot)) = self.containing(key).filter(|(_, slot)| !slot.is_small) {
            return Some(&slot.end);
        }
        let later = self.slots.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded));
        let mut later = later.enumerate();
        let (_, (start, _)) = later.find(|(n, (_, slot))| !slot.is_small || *n == MERGED_MAX)?;
        Some(start)
    }

    /// Notes the writes from `start` on, until the result is dropped.
    pub(crate) fn watch(&mut self, start: Vec<u8>) -> Rc<Watch> {
        let watch = Rc::new(Watch { start, written: RefCell::default() });
        self.watches.retain(|watch| watch.strong_count() > 0);
        self.watches.push(Rc::downgrade(&watch));
        watch
    }

    /// Adds a value for the keys from the start of `watch` to `end`, in place of those that it
    /// overlaps. Does nothing if one of these keys was written meanwhile.
    ///
    /// Of two small neighbours the first is removed, so that the next scan makes one of both.
    pub(crate) fn insert(
        &mut self,
        (watch, end): (&Watch, Vec<u8>),
        (since, is_small): (Time, bool),
        value: Rc<dyn Any>,
        value_bytes: usize,
    ) {
        let bytes = SLOT_BYTES + watch.start.len() + end.len() + value_bytes;
        let is_stale = watch.written.borrow().as_ref().is_some_and(|key| *key < end);
        if is_stale || end <= watch.start || bytes > self.bytes_max {
            return;
        }
        self.remove_at(&watch.start);
        let before = (Bound::Unbounded, Bound::Excluded(&watch.start[..]));
        if let Some((start, previous)) = self.slots.range::<[u8], _>(before).next_back()
            && (is_small && previous.is_small && previous.end == watch.start)
        {
            self.remove_at(&start.clone());
        }
        let covered: Range<Vec<u8>> = watch.start.clone()..end.clone();
        let removed = self.slots.extract_if(covered, |_, _| true).map(|(_, slot)| slot.bytes);
        self.bytes = self.bytes + bytes - removed.sum::<usize>();
        let used = Cell::new(self.next_use());
        self.slots.insert(watch.start.clone(), Slot { end, since, is_small, value, bytes, used });
        self.resize(self.bytes_max);
    }

    /// Removes the value that a put or a delete makes wrong.
    #[inline]
    pub(crate) fn note_write(&mut self, key: &[u8]) {
        self.watches.retain(|watch| {
            let Some(watch) = watch.upgrade() else { return false };
            let mut written = watch.written.borrow_mut();
            if *watch.start <= *key && written.as_deref().is_none_or(|first| key < first) {
                *written = Some(key.to_vec());
            }
            true
        });
        self.remove_at(key);
    }

    /// Removes the values of the incarnations that are gone.
    pub(crate) fn keep_only(&mut self, is_live: impl Fn(Incarnation) -> bool) {
        self.retain(|start, _| is_live(incarnation_of(start)));
    }

    fn containing(&self, key: &[u8]) -> Option<(&Vec<u8>, &Slot)> {
        let mut earlier = self.slots.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        earlier.next_back().filter(|(_, slot)| *key < *slot.end)
    }

    fn remove_at(&mut self, key: &[u8]) {
        let start = self.containing(key).map(|(start, _)| start.clone());
        self.bytes -= start.and_then(|start| self.slots.remove(&start)).map_or(0, |it| it.bytes);
    }

    fn retain(&mut self, keeps: impl Fn(&[u8], &Slot) -> bool) {
        let removed = self.slots.extract_if(.., |start, slot| !keeps(start, slot));
        self.bytes -= removed.map(|(_, slot)| slot.bytes).sum::<usize>();
    }

    fn next_use(&self) -> u64 {
        self.uses.replace(self.uses.get() + 1)
    }
}
