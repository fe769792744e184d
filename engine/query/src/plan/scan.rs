//! What one index can do for a query: the keys to read, and their order.

use millpond_bson::{
    Document, Str, StrRef, Type, ValueRef,
    key::{self, Direction},
};

use super::{
    access::Available,
    bounds::{Bounds, Constraint, Subject, prefix_range, successor},
    partial::Implication,
    seek::{FieldKeys, Seeks},
};
use crate::{
    Context, KeyRange, Path, Result, Sort,
    error::fail,
    fallible::any,
    filter::{
        Node, Predicate,
        ranges::{intersection, union},
    },
    geo::Grid,
    index::{Field, Form, Wildcard},
    path::array_index,
};

/// The most ranges that combinations of the values of several fields may give.
const COMBINATIONS_MAX: usize = 4096;
/// The most conditions that are tried for the wildcard field.
const WILDCARD_PATHS_MAX: usize = 16;
/// The most ranges of one field that a scan seeks to. They are sent with each request for a page.
const SEEK_RANGES_MAX: usize = 256;

/// The keys to read in an index.
#[derive(Default)]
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
    /// The number of conditions on an array from which the bounds were chosen.
    pub(super) choices: usize,
    /// The bounds of each field.
    fields: Vec<Option<FieldBounds>>,
    /// The path that the wildcard field is bounded to, if it has no arrays.
    wildcard_path: Option<Vec<Str>>,
}

/// The condition from which the fields below one array have their bounds, and these fields.
struct ArrayUse<'a> {
    condition: &'a Node,
    paths: Vec<&'a [Str]>,
}

impl ArrayUse<'_> {
    /// Returns whether the condition holds for this path in the same item as for the others. Only
    /// then does a key have all of its values.
    fn extends_to(&self, path: &[Str]) -> bool {
        let Node::Field(array, Predicate::AnyDocument(_)) = self.condition else { return false };
        let Some([name, ..]) = path.strip_prefix(array.parts()) else { return false };
        self.paths.iter().all(|other| other.get(array.parts().len()) != Some(name))
    }
}

/// The bounds of one field, with the bytes that precede its value in a key.
type FieldBounds = (Vec<u8>, Bounds);

/// The parts of a scan that each have the order of a sort.
pub(super) struct Parts {
    pub(super) direction: Direction,
    /// The directions of the sort's fields in the index.
    pub(super) fields: Vec<Direction>,
    /// For each part, the length of its prefix, and its ranges.
    pub(super) parts: Vec<(u32, Vec<KeyRange>)>,
}

/// An index together with a query.
pub(super) struct Scanner<'a> {
    available: &'a Available,
    query: &'a Context,
    index: Context,
    /// The distance beyond which the matches of a `$near` do not matter.
    pub(super) reach: f64,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(available: &'a Available, query: &'a Context) -> Self {
        Self { available, query, index: available.index.context(), reach: f64::INFINITY }
    }

    /// Returns the keys that hold all documents of the index which satisfy `conditions`. Of several
    /// conditions on an array, the one with the number `choice` gives the bounds.
    pub(super) fn scan(&self, conditions: &[&Node], choice: usize) -> Result<Scan> {
        let (index, arrays) = (&self.available.index, self.available.arrays);
        let (mut scan, mut is_present, mut uses) =
            (Scan::default(), false, Vec::<ArrayUse<'_>>::new());
        let mut has_location = false;
        for (position, field) in index.fields.iter().enumerate() {
            if let (Form::Wildcard, Some(wildcard)) = (field.form, &index.wildcard) {
                let (bounds, path) = self.wildcard_bounds(field, wildcard, conditions)?.unzip();
                is_present |= bounds.is_some() || position > 0;
                scan.fields.push(bounds);
                scan.wildcard_path = path.flatten();
                continue;
            }
            let (path, has_arrays) = (field.path.parts(), arrays.contains(position));
            if let Form::Geo(grid) = field.form {
                // Two conditions below one array may hold for different items, which no key joins.
                let is_taken = has_arrays && uses.iter().any(|it| it.paths[0][0] == path[0]);
                let found = self.cell_bounds(field, grid, conditions)?;
                has_location |= found.is_some();
                let (condition, bounds) = found.filter(|_| !is_taken).unzip();
                uses.extend(condition.map(|condition| ArrayUse { condition, paths: vec![path] }));
                scan.fields.push(bounds.map(|bounds| (Vec::new(), bounds)));
                continue;
            }
            let subject = self.subject(path, has_arrays);
            let found = match uses.iter_mut().find(|it| has_arrays && it.paths[0][0] == path[0]) {
                Some(shared) if shared.extends_to(path) => {
                    shared.paths.push(path);
                    subject.constrain(&[shared.condition])?
                }
                // Two conditions below one array may hold for different items, which no key joins.
                Some(_) => None,
                None if has_arrays => {
                    let all = subject.of_each(conditions)?;
                    let chosen = if scan.choices == 0 { choice } else { 0 };
                    scan.choices = if scan.choices == 0 { all.len() } else { scan.choices };
                    let (condition, found) = all.into_iter().nth(chosen).unzip();
                    uses.extend(
                        condition.map(|condition| ArrayUse { condition, paths: vec![path] }),
                    );
                    found
                }
                None => subject.constrain(conditions)?,
            };
            is_present |= index.wildcard.is_none() && found.as_ref().is_some_and(|c| c.is_present);
            let is_usable = |found: &Constraint| {
                field.form == Form::Value || matches!(found.bounds, Bounds::Points(_))
            };
            scan.fields.push(found.filter(is_usable).map(|found| (Vec::new(), found.bounds)));
        }
        let is_implied = match &index.partial {
            Some(partial) => Implication { query: self.query, index: &self.index }
                .holds(conditions, partial.root())?,
            None => true,
        };
        let needs_value = index.is_sparse || index.wildcard.is_some();
        scan.is_complete = is_implied
            && if index.is_geospatial() { has_location } else { is_present || !needs_value };
        (scan.ranges, scan.bounded) =
            self.join(&scan.fields).map(|(ranges, count)| (union(ranges), count))?;
        let is_fixed = |it: &&Option<FieldBounds>| matches!(it, Some((_, Bounds::Points(keys))) if keys.len() == 1);
        scan.fixed = scan.fields.iter().take_while(is_fixed).count();
        scan.repeats = (scan.fixed..index.fields.len()).any(|at| arrays.contains(at));
        Ok(scan)
    }

    /// Returns a geospatial condition on a field, and the cells in which its matches are. A `$near`
    /// comes first.
    fn cell_bounds<'n>(
        &self,
        field: &Field,
        grid: Grid,
        conditions: &[&'n Node],
    ) -> Result<Option<(&'n Node, Bounds)>> {
        let nearest = conditions.iter().filter(|it| it.as_near().is_some());
        for condition in nearest.chain(conditions) {
            if let Node::Field(path, Predicate::Geo(test)) = condition
                && *path == field.path
                && let Some(cells) = test.cells(grid, self.reach, self.query)?
            {
                let key = |cell: &i64| key::encode(ValueRef::Int64(*cell));
                let keys = cells
                    .iter()
                    .map(|it| KeyRange { start: key(it.start()), end: successor(&key(it.end())) });
                return Ok(Some((condition, Bounds::Ranges(union(keys.collect())))));
            }
        }
        Ok(None)
    }

    /// Returns whether the index has the locations that a `$near` measures.
    pub(super) fn serves(&self, near: &Node) -> Result<bool> {
        any(&self.available.index.fields, |field| match field.form {
            Form::Geo(grid) => Ok(self.cell_bounds(field, grid, &[near])?.is_some()),
            _ => Ok(false),
        })
    }

    fn subject<'s>(&'s self, path: &'s [Str], has_arrays: bool) -> Subject<'s> {
        Subject { path, has_arrays, query: self.query, index: &self.index }
    }

    /// Returns the bounds of the best path that a wildcard field holds, and the path if a match has
    /// exactly one key in them.
    fn wildcard_bounds(
        &self,
        field: &Field,
        wildcard: &Wildcard,
        conditions: &[&Node],
    ) -> Result<Option<(FieldBounds, Option<Vec<Str>>)>> {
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
                Node::Field(path, _) | Node::Bound(path, ..) => paths.push(path.parts().to_vec()),
                _ => {}
            }
        }
        paths.retain(|path| wildcard.holds(path) && path.iter().all(|n| array_index(n).is_none()));
        let mut all = Vec::new();
        let Available { index, arrays, .. } = self.available;
        for path in paths {
            // Missing fields, documents and whole arrays have no keys at their path.
            let has_keys = |bounds: &Bounds| {
                ![Type::Null, Type::Document, Type::Array].iter().any(|t| bounds.has_type(*t))
            };
            let has_arrays = arrays.may_contain_path(&path, index.fields.len());
            let Some(found) = self.subject(&path, has_arrays).constrain(conditions)? else {
                continue;
            };
            let name =
                |end: &[u8]| key::encode(StrRef::from(&[&path.join(&b'.'), end].concat()[..]));
            if has_keys(&found.bounds) {
                all.push(((name(b""), found.bounds), (!has_arrays).then_some(path)));
            } else if found.is_present
                && field.direction == Direction::Ascending
                && wildcard.holds_all_below(&path)
            {
                let (at, below) =
                    (prefix_range(name(b"")), KeyRange { start: name(b"."), end: name(b"/") });
                all.push(((Vec::new(), Bounds::Ranges(vec![at, below])), None));
            }
        }
        Ok(all.into_iter().min_by_key(|((name, bounds), _)| {
            (name.is_empty(), matches!(bounds, Bounds::Ranges(_)))
        }))
    }

    /// Joins the bounds of the leading fields, up to the first that has a range. Returns the ranges
    /// in any order, and the number of these fields.
    fn join(&self, all: &[Option<FieldBounds>]) -> Result<(Vec<KeyRange>, usize)> {
        let (mut prefixes, mut bounded) = (vec![Vec::new()], 0);
        for (field, bounds) in self.available.index.fields.iter().zip(all) {
            let Some((name, bounds)) = bounds else { break };
            let count = bounds.count();
            if prefixes.len() > 1 && count > 1 && prefixes.len() * count > COMBINATIONS_MAX {
                break;
            }
            bounded += 1;
            let join = |prefix: &[u8], tail: &[u8]| {
                // The parsed filter does not account for these copies of its values.
                self.query.allocate(prefix.len() + name.len() + tail.len())?;
                self.query.charge(10).map(|()| [prefix, &name[..], tail].concat())
            };
            if let Bounds::Points(keys) = bounds {
                let keys: Vec<_> = keys.iter().map(|key| field.encode(key.clone())).collect();
                let pairs = prefixes.iter().flat_map(|p| keys.iter().map(move |key| (p, key)));
                prefixes = pairs.map(|(p, key)| join(p, key)).collect::<Result<_>>()?;
                continue;
            }
            let tails = stored_ranges(field, bounds);
            let pairs = prefixes.iter().flat_map(|p| tails.iter().map(move |t| (p, t)));
            let join = |(prefix, tail): (&Vec<u8>, &KeyRange)| {
                Ok(KeyRange { start: join(prefix, &tail.start)?, end: join(prefix, &tail.end)? })
            };
            return Ok((pairs.map(join).collect::<Result<_>>()?, bounded));
        }
        Ok((prefixes.into_iter().map(prefix_range).collect(), bounded))
    }

    /// Returns what a scan may skip: the keys whose later fields are out of their bounds and, with
    /// `distinct`, those that repeat the value at that path.
    pub(super) fn seeks(&self, scan: &Scan, distinct: Option<&Path>) -> Seeks {
        let index = &self.available.index;
        let later = |at: usize| {
            let (_, bounds) = scan.fields.get(at).filter(|_| at >= scan.bounded)?.as_ref()?;
            (!bounds.is_all() && bounds.count() <= SEEK_RANGES_MAX).then_some(bounds)
        };
        let is_distinct = |field: &Field| {
            let is_alike =
                field.form == Form::Value && self.query.collation() == self.index.collation();
            is_alike && Some(&field.path) == distinct && self.available.arrays.0 == 0
        };
        let distinct_fields = index.fields.iter().position(is_distinct).map_or(0, |at| at + 1);
        let count = (0..index.fields.len()).rfind(|at| later(*at).is_some()).map_or(0, |at| at + 1);
        if index.wildcard.is_some() {
            return Seeks::default();
        }
        let keys = |(at, field): (usize, &Field)| FieldKeys {
            direction: field.direction,
            ranges: later(at).map_or_else(|| vec![KeyRange::all()], |it| stored_ranges(field, it)),
        };
        let fields = index.fields.iter().enumerate().take(count.max(distinct_fields)).map(keys);
        Seeks { fields: fields.collect(), distinct_fields: distinct_fields as u32 }
    }

    /// Divides a scan by the values of the fields before those of `sort`, if that gives at most
    /// `count_max` parts which each have its order.
    pub(super) fn split(
        &self,
        scan: &Scan,
        sort: &Sort,
        count_max: usize,
    ) -> Result<Option<Parts>> {
        let Available { index, arrays, .. } = self.available;
        let Some((first, _)) = sort.fields().first() else { return Ok(None) };
        let start = index
            .fields
            .iter()
            .position(|field| field.path == *first)
            .unwrap_or(index.fields.len());
        let count = |count: usize, bounds: &Option<FieldBounds>| match bounds {
            Some((_, Bounds::Points(keys))) => {
                count.checked_mul(keys.len()).filter(|it| *it <= count_max)
            }
            _ => None,
        };
        let sorted = start..start + sort.fields().len();
        let is_possible = index.wildcard.is_none()
            && scan.fields[..start].iter().try_fold(1, count).is_some()
            && !sorted.clone().any(|at| at < index.fields.len() && arrays.contains(at));
        let Some(direction) = self.order_from(sort, scan, (0, start)).filter(|_| is_possible)
        else {
            return Ok(None);
        };
        let fields =
            sorted.map(|at| index.fields.get(at).map_or(Direction::Ascending, |it| it.direction));
        let part = |all: KeyRange| (all.start.len() as u32, intersection(&scan.ranges, &[all]));
        let parts = self.join(&scan.fields[..start])?.0.into_iter().map(part).collect();
        Ok(Some(Parts { direction, fields: fields.collect(), parts }))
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
        Ok(Scan { ranges: vec![range], bounded: 1, is_complete: true, repeats, ..Scan::default() })
    }

    /// Returns the direction in which a scan yields the order of `sort`.
    pub(super) fn order(&self, sort: &Sort, scan: &Scan) -> Option<Direction> {
        self.order_from(sort, scan, (scan.fixed, scan.fixed))
    }

    /// The same among the keys that agree in the fields before `next`. The sort may name the first
    /// `fixed` fields anywhere.
    fn order_from(
        &self,
        sort: &Sort,
        scan: &Scan,
        (fixed, mut next): (usize, usize),
    ) -> Option<Direction> {
        let Available { index, arrays, .. } = self.available;
        if self.query.collation() != self.index.collation() {
            return None;
        }
        // A document sorts by its first key, so the scan must not leave out any of an array.
        let has_all_items = |path: &Path| {
            let is_free = |(field, bounds): (&Field, &Option<FieldBounds>)| {
                field.path.top() != path.top()
                    || bounds.is_none() && !self.subject(field.path.parts(), true).has_positions()
            };
            !index.is_sparse
                && !index.is_geospatial()
                && !scan.fields.is_empty()
                && index.fields.iter().zip(&scan.fields).all(is_free)
        };
        let orders = |at: usize, path: &Path| match &index.fields[at] {
            Field { form: Form::Wildcard, .. } => {
                at < scan.bounded && scan.wildcard_path.as_deref() == Some(path.parts())
            }
            field => {
                field.form == Form::Value
                    && field.path == *path
                    && (!arrays.contains(at) || has_all_items(path))
            }
        };
        let mut is_reversed = None;
        for (path, wanted) in sort.fields() {
            if (0..fixed).any(|at| orders(at, path)) {
                continue;
            }
            let given = match index.fields.get(next) {
                Some(field) if orders(next, path) => field.direction,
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

/// Returns the bounds of a field as ascending ranges of its keys in the index.
fn stored_ranges(field: &Field, bounds: &Bounds) -> Vec<KeyRange> {
    union(match bounds.clone() {
        Bounds::Points(keys) => {
            keys.into_iter().map(|key| prefix_range(field.encode(key))).collect()
        }
        Bounds::Ranges(ranges) => ranges.into_iter().map(|range| orient(field, range)).collect(),
    })
}

/// Turns a range of ascending keys into one of the field's keys.
fn orient(field: &Field, range: KeyRange) -> KeyRange {
    let after = |key: Vec<u8>| successor(&field.encode(key));
    match field.direction {
        Direction::Ascending => range,
        Direction::Descending => KeyRange { start: after(range.end), end: after(range.start) },
    }
}
