//! What one index can do for a query: the keys to read, and their order.

use millpond_bson::{
    Document, Str, StrRef, Type,
    key::{self, Direction},
};

use super::{
    access::Available,
    bounds::{Bounds, Constraint, Subject, prefix_range, successor},
    partial::Implication,
};
use crate::{
    Context, KeyRange, Result, Sort,
    error::fail,
    filter::{Node, Predicate, ranges::union},
    index::{Field, Form, Wildcard},
    path::array_index,
};

/// The most ranges that combinations of the values of several fields may give.
const COMBINATIONS_MAX: usize = 4096;
/// The most conditions that are tried for the wildcard field.
const WILDCARD_PATHS_MAX: usize = 16;

/// The keys to read in an index.
pub(super) struct Scan {
    pub(super) ranges: Vec<KeyRange>,
    /// The leading fields that have one value.
    pub(super) fixed: usize,
    /// The leading fields that narrow the ranges.
    pub(super) bounded: usize,
    /// Whether the index has every match. A sparse or a partial one may not.
    pub(super) is_complete: bool,
    /// Whether a document can have several keys in the ranges.
    pub(super) repeats: bool,
}

/// The bounds of one field, with the bytes that precede its value in a key.
type FieldBounds = (Vec<u8>, Bounds);

/// An index together with a query.
pub(super) struct Scanner<'a> {
    available: &'a Available,
    query: &'a Context,
    index: Context,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(available: &'a Available, query: &'a Context) -> Self {
        Self { available, query, index: available.index.context() }
    }

    /// Returns the keys that hold all documents of the index which satisfy `conditions`.
    pub(super) fn scan(&self, conditions: &[&Node]) -> Result<Scan> {
        let (index, arrays) = (&self.available.index, self.available.arrays);
        let (mut all, mut is_present, mut array_roots) = (Vec::new(), false, Vec::new());
        for (position, field) in index.fields.iter().enumerate() {
            if let (Form::Wildcard, Some(wildcard)) = (field.form, &index.wildcard) {
                let bounds = self.wildcard_bounds(wildcard, conditions)?;
                is_present |= bounds.is_some() || position > 0;
                all.push(bounds);
                continue;
            }
            let (path, has_arrays) = (field.path.parts(), arrays.contains(position));
            let mut found = self.subject(path, has_arrays).constrain(conditions)?;
            is_present |= index.wildcard.is_none() && found.as_ref().is_some_and(|c| c.is_present);
            if has_arrays && found.is_some() {
                // Two conditions below one array may hold for different items, which no key joins.
                found = found.filter(|_| !array_roots.contains(&&path[0]));
                array_roots.push(&path[0]);
            }
            let is_usable = |found: &Constraint| {
                field.form == Form::Value || matches!(found.bounds, Bounds::Points(_))
            };
            all.push(found.filter(is_usable).map(|found| (Vec::new(), found.bounds)));
        }
        let is_implied = match &index.partial {
            Some(partial) => Implication { query: self.query, index: &self.index }
                .holds(conditions, partial.root())?,
            None => true,
        };
        let needs_value = index.is_sparse || index.wildcard.is_some();
        Ok(Scan { is_complete: is_implied && (is_present || !needs_value), ..self.join(all)? })
    }

    fn subject<'s>(&'s self, path: &'s [Str], has_arrays: bool) -> Subject<'s> {
        Subject { path, has_arrays, query: self.query, index: &self.index }
    }

    /// Returns the bounds of the best path that a wildcard field holds.
    fn wildcard_bounds(
        &self,
        wildcard: &Wildcard,
        conditions: &[&Node],
    ) -> Result<Option<FieldBounds>> {
        let mut paths = Vec::new();
        for condition in conditions.iter().take(WILDCARD_PATHS_MAX) {
            match condition {
                Node::Field(outer, Predicate::AnyDocument(inner)) => {
                    for node in inner.conjuncts().iter().take(WILDCARD_PATHS_MAX) {
                        if let Node::Field(path, _) = node {
                            paths.push([outer.parts(), path.parts()].concat());
                        }
                    }
                }
                Node::Field(path, _) => paths.push(path.parts().to_vec()),
                _ => {}
            }
        }
        paths.retain(|path| wildcard.holds(path) && path.iter().all(|n| array_index(n).is_none()));
        let mut all = Vec::new();
        for path in paths {
            // Missing fields, documents and whole arrays have no keys at their path.
            let has_keys = |found: &Constraint| {
                ![Type::Null, Type::Document, Type::Array].iter().any(|t| found.bounds.has_type(*t))
            };
            let found = self.subject(&path, true).constrain(conditions)?.filter(has_keys);
            let name = key::encode(StrRef::from(&path.join(&b'.')[..]));
            all.extend(found.map(|found| (name, found.bounds)));
        }
        Ok(all.into_iter().min_by_key(|(_, bounds)| matches!(bounds, Bounds::Ranges(_))))
    }

    /// Joins the bounds of the leading fields, up to the first that has a range.
    fn join(&self, all: Vec<Option<FieldBounds>>) -> Result<Scan> {
        let fields = &self.available.index.fields;
        let (mut prefixes, mut ranges, mut fixed, mut bounded) = (vec![Vec::new()], None, 0, 0);
        for (field, bounds) in fields.iter().zip(all) {
            let Some((name, bounds)) = bounds else { break };
            let count = match &bounds {
                Bounds::Points(keys) => keys.len(),
                Bounds::Ranges(ranges) => ranges.len(),
            };
            if prefixes.len() > 1 && count > 1 && prefixes.len() * count > COMBINATIONS_MAX {
                break;
            }
            bounded += 1;
            let join = |prefix: &[u8], tail: &[u8]| {
                // The parsed filter does not account for these copies of its values.
                self.query.allocate(prefix.len() + name.len() + tail.len())?;
                self.query.charge(10).map(|()| [prefix, &name[..], tail].concat())
            };
            match bounds {
                Bounds::Points(keys) => {
                    fixed += usize::from(count == 1 && fixed + 1 == bounded);
                    let keys: Vec<_> = keys.into_iter().map(|key| field.encode(key)).collect();
                    let pairs = prefixes.iter().flat_map(|p| keys.iter().map(move |key| (p, key)));
                    prefixes = pairs.map(|(p, key)| join(p, key)).collect::<Result<_>>()?;
                }
                Bounds::Ranges(tails) => {
                    let tails: Vec<_> = tails.into_iter().map(|tail| orient(field, tail)).collect();
                    let pairs = prefixes.iter().flat_map(|p| tails.iter().map(move |t| (p, t)));
                    let join = |(prefix, tail): (&Vec<u8>, &KeyRange)| {
                        let (start, end) = (join(prefix, &tail.start)?, join(prefix, &tail.end)?);
                        Ok(KeyRange { start, end })
                    };
                    ranges = Some(pairs.map(join).collect::<Result<_>>()?);
                    break;
                }
            }
        }
        let ranges = ranges.unwrap_or_else(|| prefixes.into_iter().map(prefix_range).collect());
        let repeats = (fixed..fields.len()).any(|at| self.available.arrays.contains(at));
        Ok(Scan { ranges: union(ranges), fixed, bounded, is_complete: true, repeats })
    }

    /// Returns the keys from `min` up to `max`, which have the fields of the key pattern.
    pub(super) fn between(&self, min: Option<&Document>, max: Option<&Document>) -> Result<Scan> {
        let index = &self.available.index;
        let key_of = |limit: &Document| {
            let names = limit.iter().map(|(name, _)| name);
            if index.wildcard.is_some() || !names.eq(index.pattern().iter().map(|(name, _)| name)) {
                fail!(51174, "min and max must have the fields of the index {}", index.name());
            }
            let parts =
                index.fields.iter().zip(limit).map(|(field, (_, value))| match field.form {
                    Form::Hash => key::encode(value),
                    _ => field.encode(self.index.key(value)),
                });
            Ok(parts.flatten().collect::<Vec<u8>>())
        };
        let range = limited(min.map(key_of).transpose()?, max.map(key_of).transpose()?)?;
        let repeats = self.available.arrays.0 != 0;
        Ok(Scan { ranges: vec![range], fixed: 0, bounded: 1, is_complete: true, repeats })
    }

    /// Returns the direction in which a scan with `fixed` fields yields the order of `sort`.
    pub(super) fn order(&self, sort: &Sort, fixed: usize) -> Option<Direction> {
        let Available { index, arrays, .. } = self.available;
        if self.query.collation() != self.index.collation() || index.wildcard.is_some() {
            return None;
        }
        let is_ordered = |at: usize| index.fields[at].form == Form::Value && !arrays.contains(at);
        let (mut next, mut is_reversed) = (fixed, None);
        for (path, wanted) in sort.fields() {
            if (0..fixed).any(|at| index.fields[at].path == *path && is_ordered(at)) {
                continue;
            }
            let given = match index.fields.get(next) {
                Some(field) if field.path == *path && is_ordered(next) => field.direction,
                // Entries with equal keys are in the order of `_id`.
                None if path.is_id() && self.query.collation().is_none() => Direction::Ascending,
                _ => return None,
            };
            if *is_reversed.get_or_insert(given != *wanted) != (given != *wanted) {
                return None;
            }
            next += 1;
        }
        Some(if is_reversed == Some(true) { Direction::Descending } else { Direction::Ascending })
    }
}

/// Returns the range between the keys of `min` and `max`.
pub(super) fn limited(min: Option<Vec<u8>>, max: Option<Vec<u8>>) -> Result<KeyRange> {
    let all = KeyRange::all();
    let range = KeyRange { start: min.unwrap_or(all.start), end: max.unwrap_or(all.end) };
    if range.start >= range.end {
        fail!(51175, "min must come before max in the order of the index");
    }
    Ok(range)
}

/// Turns a range of ascending keys into one of the field's keys.
fn orient(field: &Field, range: KeyRange) -> KeyRange {
    let after = |key: Vec<u8>| successor(&field.encode(key));
    match field.direction {
        Direction::Ascending => range,
        Direction::Descending => KeyRange { start: after(range.end), end: after(range.start) },
    }
}
