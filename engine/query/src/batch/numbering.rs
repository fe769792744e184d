//! Numbers the different values among the rows of a batch.

use super::Row;

const FREE: Row = Row::MAX;

/// A hash table with linear probing. The caller keeps the values, by their numbers.
pub(super) struct Numbering {
    slots: Vec<Row>,
    count: usize,
}

impl Numbering {
    /// Creates a table for at most so many values.
    pub(super) fn new(values_max: usize) -> Self {
        Self { slots: vec![FREE; (2 * values_max).next_power_of_two()], count: 0 }
    }

    /// Returns the number of the value that `is_same`; for a new one, that of the values before it.
    #[inline]
    pub(super) fn number(&mut self, hash: u64, is_same: impl Fn(usize) -> bool) -> usize {
        let (mut place, mask) = ((hash >> 48) as usize, self.slots.len() - 1);
        loop {
            let slot = &mut self.slots[place & mask];
            if *slot == FREE {
                *slot = self.count as Row;
                self.count += 1;
                return self.count - 1;
            } else if is_same(usize::from(*slot)) {
                return usize::from(*slot);
            }
            place += 1;
        }
    }
}
