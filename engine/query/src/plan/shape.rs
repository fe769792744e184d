//! Shapes of queries, and the index filters that operators attach to them.

use std::hash::Hasher;

use millpond_bson::{Document, DocumentRef, ValueRef};
use xxhash_rust::xxh3::Xxh3Default;

use super::{Access, Available, Hint, Hints, Query};
use crate::{Collator, Context, Filter, Result, Sort, pipeline::Find};

/// Restricts the indexes that queries of one shape may use. It overrides their hints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexFilter {
    /// [`Query::shape`].
    pub shape: u64,
    /// The allowed indexes.
    pub indexes: Vec<Hint>,
    /// What `planCacheListFilters` reports.
    pub description: Document,
}

impl Query<'_> {
    /// Like [`Self::candidates`], with only the indexes that the filter of the query's shape allows.
    pub fn candidates_within(
        &self,
        indexes: &[Available],
        filters: &[IndexFilter],
    ) -> Result<Vec<Access>> {
        let shape = (!filters.is_empty() && !self.has_limits()).then(|| self.shape());
        let Some(filter) = filters.iter().find(|filter| Some(filter.shape) == shape) else {
            return self.candidates(indexes);
        };
        let is_allowed = |it: &&Available| filter.indexes.iter().any(|hint| hint.names(&it.index));
        let allowed = Vec::from_iter(indexes.iter().filter(is_allowed).cloned());
        Query { hints: &Hints::default(), ..*self }.candidates(&allowed)
    }
}

/// Returns the [shape](Query::shape) of a query, if that is valid and needs no variables.
pub fn shape_of(find: &Find, collation: Option<&Document>) -> Result<u64> {
    let collator = collation.map(Collator::parse).transpose()?.flatten();
    let context = &Context::default().with_collator(collator);
    let (filter, sort) = (&Filter::parse(&find.filter, context)?, Sort::parse_find(&find.sort)?);
    let hints = &Hints::default();
    Ok(Query::new(filter, sort.as_ref(), hints, context).shape())
}

/// Returns a hash of a command that ignores the constants in its filters and expressions.
pub fn hash_without_constants(command: DocumentRef<'_>) -> u128 {
    let mut hasher = Xxh3Default::new();
    hash_fields(command, false, &mut hasher);
    hasher.digest128()
}

fn hash_fields(fields: DocumentRef<'_>, has_constants: bool, hasher: &mut Xxh3Default) {
    for (name, value) in fields {
        hasher.write(name.as_bytes());
        let has_constants = match name.as_bytes() {
            b"filter" | b"query" | b"q" | b"u" | b"update" | b"limit" | b"skip" => true,
            b"$sort" | b"$project" | b"$exists" | b"$type" => false,
            name => has_constants || name.starts_with(b"$"),
        };
        hash_value(value, has_constants, hasher);
    }
    hasher.write_u8(0);
}

fn hash_value(value: ValueRef<'_>, has_constants: bool, hasher: &mut Xxh3Default) {
    match value {
        ValueRef::Document(fields) => hash_fields(fields, has_constants, hasher),
        ValueRef::Array(items) => {
            items.iter().for_each(|item| hash_value(item, has_constants, hasher));
        }
        ValueRef::String(path) if path.starts_with(b"$") => hasher.write(path.as_bytes()),
        _ if has_constants => {}
        _ => hasher.write(&millpond_bson::key::encode(value)),
    }
}

#[cfg(test)]
mod tests {
    use millpond_bson::doc;

    use super::*;

    #[test]
    fn shapes_ignore_values_and_the_order_of_conditions() {
        let shape =
            |filter| shape_of(&Find { filter, ..Find::default() }, None).expect("it is valid");
        assert_eq!(shape(doc! {"a": 1, "b": 2}), shape(doc! {"b": 3, "a": {"$eq": 4}}));
        assert_ne!(shape(doc! {"a": 1}), shape(doc! {"b": 1}));
        assert_ne!(shape(doc! {"a": {"$gt": 1}}), shape(doc! {"a": {"$lt": 1}}));
    }

    #[test]
    fn hashes_of_commands_ignore_only_constants() {
        let hash = |value: i32, direction: i32| {
            hash_without_constants(doc! {"filter": {"a": value}, "sort": {"a": direction}}.view())
        };
        assert_eq!(hash(1, 1), hash(2, 1));
        assert_ne!(hash(1, 1), hash(1, -1));
    }
}
