//! Unflushed writes, in sorted order.
//!
//! Entries are copied into large chunks. A B+tree of two levels holds their places, so a write
//! rarely allocates, and dropping a memtable frees few allocations.

use crate::{
    block::Block,
    entry::{Entry, HEADER_BYTES, SortKey},
    filter::{self, KeyHash},
    types::{Direction, Incarnation, Progress},
};
use std::{collections::BTreeMap, rc::Rc};

const CHUNK_BYTES_MAX: usize = 256 << 10;
/// The entry size that the filter is dimensioned for.
const SMALL_ENTRY_BYTES: usize = 64;
/// Estimated memory of an incarnation's progress without its state.
const PROGRESS_BYTES: usize = 112;
/// Sizes at which a copy for a cursor ends: after a seek, which often needs one entry, and after a step.
pub(crate) const SEEK_COPY_BYTES: usize = if cfg!(test) { 64 } else { 256 };
pub(crate) const STEP_COPY_BYTES: usize = if cfg!(test) { 256 } else { 4 << 10 };
/// A search in a leaf first finds a part of so many slots.
const PART_SLOTS: usize = if cfg!(test) { 4 } else { 16 };

/// The place of an entry.
#[derive(Clone, Copy)]
struct Slot {
    chunk: u32,
    start: u32,
}

pub(crate) struct Memtable {
    chunks: Vec<Vec<u8>>,
    /// All slots in the order of their entries. No leaf is empty.
    leaves: Vec<Vec<Slot>>,
    /// The leaf and index of the last insert. A split may have moved its entry since.
    last_insert: (usize, usize),
    filter: Vec<u8>,
    /// The last progress of each incarnation that was created or written.
    progress: BTreeMap<Incarnation, Rc<Progress>>,
    bytes: usize,
    bytes_max: usize,
}

impl Memtable {
    /// Creates a memtable that is full at `bytes_max`, but accepts writes beyond that.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            chunks: Vec::new(),
            leaves: Vec::new(),
            last_insert: (0, 0),
            filter: Vec::new(),
            progress: BTreeMap::new(),
            bytes: 0,
            bytes_max,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    pub(crate) fn progress(&self) -> &BTreeMap<Incarnation, Rc<Progress>> {
        &self.progress
    }

    pub(crate) fn take_progress(&mut self) -> BTreeMap<Incarnation, Rc<Progress>> {
        std::mem::take(&mut self.progress)
    }

    pub(crate) fn set_progress(&mut self, incarnation: Incarnation, progress: Rc<Progress>) {
        self.bytes += PROGRESS_BYTES + progress.state.len();
        if let Some(replaced) = self.progress.insert(incarnation, progress) {
            self.bytes -= PROGRESS_BYTES + replaced.state.len();
        }
    }

    /// Adds an encoded entry, or replaces the one with the same key and time.
    pub(crate) fn insert(&mut self, encoded: &[u8]) {
        let new = Entry::trusted(encoded).sort_key();
        let search = || self.partition_point(|other| other < new);
        let (leaf, index) = self.after_last_insert(new).unwrap_or_else(search);
        self.last_insert = (leaf, index);
        match self.slot(leaf, index).filter(|slot| self.entry(*slot).sort_key() == new) {
            Some(old) if self.entry(old).encoded_len() == encoded.len() => {
                let bytes = &mut self.chunks[old.chunk as usize][old.start as usize..];
                bytes[..encoded.len()].copy_from_slice(encoded);
            }
            Some(_) => self.leaves[leaf][index] = self.allocate(encoded),
            None => {
                let slot = self.allocate(encoded);
                self.link(leaf, index, slot);
                KeyHash::of(new.key).add_to(&mut self.filter);
            }
        }
    }

    /// Returns the place that follows the last insert, if `new` belongs there.
    fn after_last_insert(&self, new: SortKey<'_>) -> Option<(usize, usize)> {
        let (leaf, index) = self.last_insert;
        let follows = self.entry(self.slot(leaf, index)?).sort_key() < new;
        let precedes = |next| new <= self.entry(next).sort_key();
        let fits = || self.slot(leaf, index + 1).map_or(leaf + 1 == self.leaves.len(), precedes);
        (follows && fits()).then_some((leaf, index + 1))
    }

    /// Returns the newest version of the target's key at or before the target's time.
    pub(crate) fn get(&self, target: SortKey<'_>, hash: KeyHash) -> Option<Entry<'_>> {
        if !hash.may_be_in(&self.filter) {
            return None;
        }
        let (leaf, index) = self.partition_point(|other| other < target);
        Some(self.entry(self.slot(leaf, index)?)).filter(|entry| entry.key == target.key)
    }

    /// Copies a few entries next to the point where `is_before` becomes false: those after it, or
    /// in reverse those before it. Returns `None` if there are none.
    pub(crate) fn copy(
        &self,
        is_before: impl Fn(SortKey<'_>) -> bool,
        direction: Direction,
        bytes_max: usize,
    ) -> Option<Block> {
        let (leaf, index) = self.partition_point(is_before);
        let (before, after) = self.leaves.get(leaf)?.split_at(index);
        let slots = match direction {
            Direction::Forward => &after[..self.count_to_copy(after.iter(), bytes_max)],
            Direction::Reverse => {
                let before = if index > 0 { before } else { &self.leaves[leaf.checked_sub(1)?] };
                &before[before.len() - self.count_to_copy(before.iter().rev(), bytes_max)..]
            }
        };
        (!slots.is_empty()).then(|| Block::of_entries(slots.iter().map(|slot| self.entry(*slot))))
    }

    fn count_to_copy<'a>(&self, slots: impl Iterator<Item = &'a Slot>, bytes_max: usize) -> usize {
        let mut bytes = 0;
        let has_space = |slot: &&Slot| {
            let before = bytes;
            bytes += self.entry(**slot).encoded_len();
            before < bytes_max
        };
        slots.take_while(has_space).count()
    }

    /// Returns the leaf and index of the first entry that is not before, or the last leaf's end.
    fn partition_point(&self, is_before: impl Fn(SortKey<'_>) -> bool) -> (usize, usize) {
        let Some((_, others)) = self.leaves.split_last() else { return (0, 0) };
        let is_before = |slot: &Slot| is_before(self.entry(*slot).sort_key());
        let leaf = others.partition_point(|leaf| leaf.last().is_some_and(is_before));
        let (parts, rest) = self.leaves[leaf].as_chunks::<PART_SLOTS>();
        self.prefetch(parts.iter().map(|part| &part[PART_SLOTS - 1]));
        let part = parts.partition_point(|part| is_before(&part[PART_SLOTS - 1]));
        let slots = parts.get(part).map_or(rest, |part| part);
        self.prefetch(slots.iter());
        (leaf, part * PART_SLOTS + slots.partition_point(is_before))
    }

    /// Loads the keys of entries into the CPU's cache. These misses overlap, unlike those of a binary
    /// search.
    fn prefetch<'a>(&self, slots: impl Iterator<Item = &'a Slot>) {
        let byte =
            |slot: &Slot| self.chunks[slot.chunk as usize][slot.start as usize + HEADER_BYTES];
        std::hint::black_box(slots.fold(0, |all, slot| all ^ byte(slot)));
    }

    fn slot(&self, leaf: usize, index: usize) -> Option<Slot> {
        self.leaves.get(leaf)?.get(index).copied()
    }

    #[inline]
    fn entry(&self, slot: Slot) -> Entry<'_> {
        Entry::trusted(&self.chunks[slot.chunk as usize][slot.start as usize..])
    }

    fn allocate(&mut self, encoded: &[u8]) -> Slot {
        if self.chunks.last().is_none_or(|chunk| chunk.capacity() - chunk.len() < encoded.len()) {
            let capacity = (self.bytes_max / 32).min(CHUNK_BYTES_MAX).max(encoded.len());
            self.chunks.push(Vec::with_capacity(capacity));
            self.bytes += capacity;
        }
        let chunk = self.chunks.len() - 1;
        let start = self.chunks[chunk].len();
        self.chunks[chunk].extend_from_slice(encoded);
        Slot { chunk: chunk as u32, start: start as u32 }
    }

    /// Inserts a slot into a leaf, and splits the leaf if it is full.
    fn link(&mut self, leaf: usize, index: usize, slot: Slot) {
        if self.leaves.is_empty() {
            self.leaves = vec![self.new_leaf()];
            self.filter = filter::empty(self.bytes_max / SMALL_ENTRY_BYTES);
            self.bytes += self.filter.len();
        }
        self.leaves[leaf].insert(index, slot);
        let len = self.leaves[leaf].len();
        if len == self.leaf_slots() {
            let mut upper = self.new_leaf();
            upper.extend(self.leaves[leaf].drain(len / 2..));
            self.leaves.insert(leaf + 1, upper);
        }
    }

    /// Returns the capacity of a leaf, which is small only in the tiny memtables of simulations.
    fn leaf_slots(&self) -> usize {
        (self.bytes_max >> 10).clamp(16, 256)
    }

    fn new_leaf(&mut self) -> Vec<Slot> {
        self.bytes += self.leaf_slots() * size_of::<Slot>() + size_of::<Vec<Slot>>();
        Vec::with_capacity(self.leaf_slots())
    }
}
