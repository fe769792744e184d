//! Where a scan of an index continues, if the fields of a key show that the next keys do not matter.
//!
//! A *boundary* separates the keys that a scan has passed from the others: an ascending scan
//! continues at it, and a descending one before it.

use millpond_bson::{
    Type,
    key::{self, Direction},
};

use super::bounds::successor;
use crate::KeyRange;

/// The keys that one field of an index may have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldKeys {
    /// The direction of the field in the index.
    pub direction: Direction,
    /// Ascending and disjoint, in the form that the index stores.
    pub ranges: Vec<KeyRange>,
}

/// The keys that a scan may skip within its ranges. A scan that skips none is right too.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seeks {
    /// The leading fields of the index.
    pub fields: Vec<FieldKeys>,
    /// If not 0: of the keys that agree in so many fields, only the first match matters.
    pub distinct_fields: u32,
}

impl Seeks {
    /// Returns the boundary before the next key that may match, if `key` does not.
    pub fn after_mismatch(&self, key: &[u8], scan: Direction) -> Option<Vec<u8>> {
        let mut at = 0;
        for FieldKeys { direction, ranges } in &self.fields {
            let (prefix, rest) = key.split_at(at);
            let next = ranges.partition_point(|range| *range.end <= *rest);
            if !ranges.get(next).is_some_and(|range| range.contains(rest)) {
                let nearest = match scan {
                    Direction::Ascending => ranges.get(next).map(|range| &range.start),
                    Direction::Descending => ranges[..next].last().map(|range| &range.end),
                };
                return Some(
                    nearest.map_or_else(|| beyond(prefix, scan), |it| [prefix, it].concat()),
                );
            }
            at += key::length(rest, *direction)?;
        }
        None
    }

    /// Returns the boundary after the keys that repeat the distinct fields of a match. Null also
    /// stands for a missing value, which is another result, so nothing follows from it.
    pub fn after_match(&self, key: &[u8], scan: Direction) -> Option<Vec<u8>> {
        let (last, others) = self.fields.get(..self.distinct_fields as usize)?.split_last()?;
        let start = length_of(key, others.iter().map(|field| field.direction))?;
        let end = start + key::length(&key[start..], last.direction)?;
        let [null] = key::type_range(Type::Null).start;
        let is_null =
            key[start] == if last.direction == Direction::Ascending { null } else { !null };
        (!is_null).then(|| beyond(&key[..end], scan))
    }
}

/// Returns the length of the first fields of a key, which have these directions.
pub(super) fn length_of(key: &[u8], fields: impl IntoIterator<Item = Direction>) -> Option<usize> {
    fields.into_iter().try_fold(0, |at, direction| Some(at + key::length(&key[at..], direction)?))
}

/// Returns the boundary after all keys with a prefix.
fn beyond(prefix: &[u8], scan: Direction) -> Vec<u8> {
    if scan == Direction::Ascending { successor(prefix) } else { prefix.to_vec() }
}

/// Returns the boundary after a key.
pub fn boundary_after(key: &[u8], scan: Direction) -> Vec<u8> {
    if scan == Direction::Ascending { [key, &[0]].concat() } else { key.to_vec() }
}

impl KeyRange {
    /// Removes the keys that a scan has passed at a boundary. Returns whether any may remain.
    pub fn skip_to(&mut self, boundary: &[u8], scan: Direction) -> bool {
        match scan {
            Direction::Ascending if *self.start < *boundary => boundary.clone_into(&mut self.start),
            Direction::Descending if *self.end > *boundary => boundary.clone_into(&mut self.end),
            _ => {}
        }
        self.start < self.end
    }
}
