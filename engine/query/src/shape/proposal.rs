//! Proposes the index for a shape: first the fields that it compares for equality, then those of
//! its sort, then those with ranges.

use crate::geo::Near;
use millpond_bson::{Document, DocumentRef, ValueRef, doc};

use super::has_operators;

/// The most fields of a proposed index.
const FIELDS_MAX: usize = 8;

/// Returns the key pattern of an index for queries of this shape, unless no index would help or one
/// of the `existing` specifications serves them.
pub fn propose_index(shape: &Document, existing: &[&Document]) -> Option<Document> {
    let needs = Needs::of(shape)?;
    let id = doc! {"key": {"_id": 1}, "unique": true};
    let key = needs.key_pattern();
    let proposed = doc! {"key": &key};
    // An index that was created from a proposal serves it, even if that was cut to `FIELDS_MAX`.
    let serves = |spec: &&Document| spec.get("key") == proposed.get("key") || needs.is_met_by(spec);
    (!key.is_empty() && !existing.iter().chain([&&id]).any(serves)).then_some(key)
}

/// The paths by which an index can narrow or order a query. Each list has a path at most once.
#[derive(Default)]
struct Needs {
    equal: Vec<String>,
    /// With the direction, 1 or -1. None of them is among `equal`.
    sorted: Vec<(String, i32)>,
    ranged: Vec<String>,
    /// The paths that have a list of values, until they are moved to `equal` or `ranged`.
    listed: Vec<String>,
    /// Whether an operator needs a text index or a geospatial one.
    has_search: bool,
}

impl Needs {
    /// Returns `None` if the query would not use a plain index.
    fn of(shape: &Document) -> Option<Self> {
        let mut needs = Self::default();
        let filter = ["filter", "query", "q"].into_iter().find_map(|name| shape.get(name));
        let mut stages = documents_in(shape.get("pipeline").unwrap_or_default()).peekable();
        let matches = std::iter::from_fn(|| stages.next_if(|it| it.contains_key("$match")));
        for filter in filter.into_iter().chain(matches.filter_map(|it| it.get("$match"))) {
            needs.add_filter("", filter.as_document()?);
        }
        let sort = shape.get("sort").or_else(|| stages.next()?.get("$sort"));
        for (path, direction) in sort.and_then(ValueRef::as_document).unwrap_or_default() {
            let path = path.as_str().filter(|path| !path.starts_with('$'));
            let (path, direction) = (path?.to_owned(), direction.as_i32()?);
            if !needs.equal.contains(&path) {
                needs.sorted.push((path, direction));
            }
        }
        for path in std::mem::take(&mut needs.listed) {
            let is_sorted = needs.is_sorted_by(&path);
            add(if is_sorted { &mut needs.ranged } else { &mut needs.equal }, &path);
        }
        needs.ranged.retain(|path| !needs.equal.contains(path));
        let is_prescribed = shape.contains_key("hint") || shape.contains_key("collation");
        (!is_prescribed && !needs.has_search).then_some(needs)
    }

    /// Adds the conditions that every match fulfils. `prefix` is empty, or a path and a dot.
    fn add_filter(&mut self, prefix: &str, filter: DocumentRef<'_>) {
        for (name, value) in filter {
            match name.as_str() {
                Some("$and") => documents_in(value).for_each(|it| self.add_filter(prefix, it)),
                Some("$expr") => self.add_expression(value.as_document().unwrap_or_default()),
                Some("$text") => self.has_search = true,
                Some(name) if !name.starts_with('$') => {
                    self.add_condition(&format!("{prefix}{name}"), value);
                }
                _ => {}
            }
        }
    }

    fn add_condition(&mut self, path: &str, condition: ValueRef<'_>) {
        let Some(operators) = condition.as_document() else {
            // The shape does not show whether a pattern has a prefix, without which it is no range.
            if condition.as_str() != Some("?regex") {
                add(&mut self.equal, path);
            }
            return;
        };
        for (operator, argument) in operators {
            self.has_search |= Near::is_operator(&operator);
            match argument.as_document().filter(|_| operator == "$elemMatch") {
                Some(inner) if has_operators(inner) => self.add_condition(path, argument),
                Some(inner) => self.add_filter(&format!("{path}."), inner),
                None => self.add_comparison(path, operator.as_bytes()),
            }
        }
    }

    /// Adds the comparisons of a path with a constant.
    fn add_expression(&mut self, expression: DocumentRef<'_>) {
        let Some((operator, arguments)) = expression.first() else { return };
        if operator == "$and" {
            return documents_in(arguments).for_each(|it| self.add_expression(it));
        }
        let arguments = arguments.as_array().unwrap_or_default();
        let path = arguments.get(0).and_then(|it| it.as_str()?.strip_prefix('$'));
        let is_constant = arguments.get(1).is_some_and(|it| match it.as_document() {
            Some(inner) => inner.contains_key("$literal"),
            None => it.as_str().is_some_and(|text| text.starts_with('?')),
        });
        if let Some(path) = path.filter(|path| is_constant && !path.starts_with('$')) {
            self.add_comparison(path, operator.as_bytes());
        }
    }

    fn add_comparison(&mut self, path: &str, operator: &[u8]) {
        match operator {
            b"$eq" | b"$all" => add(&mut self.equal, path),
            b"$in" => add(&mut self.listed, path),
            b"$gt" | b"$gte" | b"$lt" | b"$lte" => add(&mut self.ranged, path),
            _ => {}
        }
    }

    fn is_sorted_by(&self, path: &str) -> bool {
        self.sorted.iter().any(|(sorted, _)| sorted == path)
    }

    fn key_pattern(&self) -> Document {
        let equal = self.equal.iter().map(|path| (path, 1));
        let sorted = self.sorted.iter().map(|(path, direction)| (path, *direction));
        let ranged = self.ranged.iter().filter(|it| !self.is_sorted_by(it)).map(|path| (path, 1));
        equal.chain(sorted).chain(ranged).take(FIELDS_MAX).collect()
    }

    /// Whether an index finds single documents, or has the equalities, the sort and one range.
    fn is_met_by(&self, spec: &Document) -> bool {
        let key = spec.get("key").and_then(ValueRef::as_document).unwrap_or_default();
        let fields = key.iter().map(|(path, it)| (path.to_str_lossy().into_owned(), it.as_f64()));
        let fields = Vec::from_iter(fields);
        let fixed = fields.iter().take_while(|(path, _)| self.equal.contains(path)).count();
        if fixed == fields.len() && spec.get("unique").is_some_and(ValueRef::is_truthy) {
            return true;
        }
        let Some((ordered, rest)) = fields[fixed..].split_at_checked(self.sorted.len()) else {
            return false;
        };
        let has_order = |sign: f64| {
            ordered.iter().zip(&self.sorted).all(|((path, own), (sorted, direction))| {
                path == sorted && own.is_some_and(|own| own * sign * f64::from(*direction) > 0.0)
            })
        };
        let mut bounded = ordered.iter().chain(rest.first());
        fixed == self.equal.len()
            && (has_order(1.0) || has_order(-1.0))
            && (self.ranged.is_empty() || bounded.any(|(path, _)| self.ranged.contains(path)))
    }
}

fn add(paths: &mut Vec<String>, path: &str) {
    if !paths.iter().any(|known| known == path) {
        paths.push(path.to_owned());
    }
}

fn documents_in(array: ValueRef<'_>) -> impl Iterator<Item = DocumentRef<'_>> {
    array.as_array().unwrap_or_default().iter().filter_map(ValueRef::as_document)
}
