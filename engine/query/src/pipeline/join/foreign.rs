//! Finds the foreign documents for one search after another.
//!
//! A search is a subquery whose conditions lead as a `$match`, so that the caller can use an index.
//! If the caller scans the collection instead, the next search loads it into a [`Table`]. A pipeline
//! whose results never change is loaded at once. A table that outgrows its memory is given up.
//!
//! With an index and without stages, one subquery loads a table for the values of many searches.

use std::{collections::BTreeSet, mem, ops::Range};

use millpond_bson::{Array, ArrayRef, Document, DocumentRef, Value, doc};

use super::{
    condition::Condition,
    subquery::{Nested, Results},
    table::Table,
};
use crate::{
    Context, Path, Result,
    dependencies::Uses,
    expression::writer::{COPY_BYTES_PER_STEP, ENTRY_BYTES, entry_key},
    fallible,
    request::Subquery,
};

/// A table may take one part in this many of the memory that is available to its stage.
const TABLE_SHARE: usize = 3;
/// The size up to which documents of the table are copied into a subquery.
const INLINE_BYTES_MAX: usize = 1 << 20;
/// With more matches for each value, searching ahead saves little, and may read many in vain.
const AHEAD_MATCHES_MAX: usize = 32;

/// What one document requires of the foreign ones.
#[derive(Debug)]
pub(super) struct Search {
    /// The stages must imply all conditions but the first.
    pub(super) conditions: Vec<Condition>,
    pub(super) variables: Document,
}

#[derive(Debug)]
pub(super) struct Foreign {
    nested: Nested,
    /// The field by which the table is searched. Without one, it holds the results of the stages.
    key: Option<Path>,
    cache: Cache,
    cache_bytes_max: usize,
    /// The values that later searches will probably have, until a table is loaded for them.
    expected: Vec<Value>,
    /// The keys of the values for which the table has all matches; `None` if it has all documents.
    loaded_keys: Option<BTreeSet<Vec<u8>>>,
    loaded_keys_bytes: usize,
    /// The further matches that a table for `loaded_keys` may take. `None` once one had too many.
    matches_left: Option<usize>,
    /// The search that has not begun.
    search: Option<Search>,
    /// Whether the last search had a condition on `key`.
    was_keyed: bool,
    results: Results,
}

#[derive(Debug)]
enum Cache {
    /// No search has scanned the collection.
    Unneeded,
    Wanted,
    Loading(Table),
    Loaded(Table),
    /// Too large, or of no use to these stages.
    Never,
}

impl Foreign {
    /// Prepares for searches that differ. Their first condition is usually on `key`.
    pub(super) fn correlated(nested: Nested, key: Option<Path>, context: &Context) -> Self {
        let may_cache =
            key.is_some() && nested.reads_collection && !nested.uses.has_any(Uses::TEXT);
        Self::new(nested, key, if may_cache { Cache::Unneeded } else { Cache::Never }, context)
    }

    /// Prepares for searches that are all the same.
    pub(super) fn uncorrelated(nested: Nested, context: &Context) -> Self {
        let is_random = nested.uses.has_any(Uses::RANDOM);
        Self::new(nested, None, if is_random { Cache::Never } else { Cache::Wanted }, context)
    }

    fn new(nested: Nested, key: Option<Path>, cache: Cache, context: &Context) -> Self {
        let results = Results::new(context);
        let (expected, loaded_keys, loaded_keys_bytes, cache_bytes_max) = Default::default();
        Self {
            nested,
            key,
            cache,
            cache_bytes_max,
            expected,
            loaded_keys,
            loaded_keys_bytes,
            matches_left: Some(0),
            search: None,
            was_keyed: false,
            results,
        }
    }

    /// Returns whether the next search would use [expected](Self::expect) values.
    pub(super) fn searches_ahead(&self) -> bool {
        !self.has_stages()
            && !self.results.is_scan()
            && self.matches_left.is_some()
            && self.lacks_full_table()
    }

    /// Whether all foreign documents are neither loaded, nor being loaded, nor known not to fit.
    fn lacks_full_table(&self) -> bool {
        matches!(self.cache, Cache::Unneeded) || self.loaded_keys.is_some()
    }

    /// Drops the table, and all values that were expected.
    fn reset_cache(&mut self, cache: Cache) {
        (self.cache, self.expected) = (cache, Vec::new());
        (self.loaded_keys, self.loaded_keys_bytes) = (None, 0);
    }

    /// Announces the values of the searches after the next one.
    pub(super) fn expect(&mut self, values: Vec<Value>) {
        self.expected = values;
    }

    /// Returns whether the searches need variables.
    pub(super) fn has_stages(&self) -> bool {
        !self.nested.stages.is_empty()
    }

    /// Begins a search, for a stage that may hold `bytes_max`. The previous one must have ended.
    pub(super) fn start(&mut self, search: Search, bytes_max: usize) {
        if self.lacks_full_table() && self.was_keyed && self.results.is_scan() {
            self.reset_cache(Cache::Wanted);
        }
        self.was_keyed = search.conditions.first().map(|first| &first.path) == self.key.as_ref();
        (self.search, self.cache_bytes_max) = (Some(search), bytes_max / TABLE_SHARE);
    }

    /// Returns the next result of the search, and keeps it until [`advance`](Self::advance).
    pub(super) fn peek(&mut self, context: &Context) -> Result<Option<Document>> {
        if self.search.is_some() {
            self.load(context)?;
            self.begin(context)?;
        }
        self.results.peek(context)
    }

    pub(super) fn advance(&mut self) {
        self.results.advance();
    }

    /// Begins to load the matches of the search and of the expected values.
    fn load_expected(&mut self, context: &Context) -> Result<()> {
        let first = self.search.as_ref().and_then(|search| search.conditions.first());
        let (Some(first), Cache::Unneeded | Cache::Loaded(_)) = (first, &self.cache) else {
            return Ok(());
        };
        let (mut keys, mut values, mut bytes) = (BTreeSet::new(), Vec::new(), 0);
        for value in first.values.iter().chain(&self.expected) {
            let key = entry_key(value.view(), context)?;
            bytes += ENTRY_BYTES + key.len();
            values.extend(keys.insert(key).then(|| value.clone()));
        }
        let conditions = vec![Condition { path: first.path.clone(), values }];
        self.results.open(self.subquery_for(&Search { conditions, variables: doc! {} }, context)?);
        self.reset_cache(Cache::Loading(Table::default()));
        self.matches_left = Some(AHEAD_MATCHES_MAX * keys.len());
        (self.loaded_keys, self.loaded_keys_bytes) = (Some(keys), bytes);
        Ok(())
    }

    /// Returns whether the table has all matches of these values.
    fn is_loaded_for(&self, values: &[Value], context: &Context) -> Result<bool> {
        let Some(keys) = &self.loaded_keys else { return Ok(true) };
        fallible::all(values, |value| Ok(keys.contains(&entry_key(value.view(), context)?)))
    }

    fn load(&mut self, context: &Context) -> Result<()> {
        if !self.expected.is_empty() {
            self.load_expected(context)?;
        }
        if let (Cache::Wanted, Some(search)) = (&self.cache, &self.search) {
            let subquery = match self.key {
                Some(_) => Subquery { stages: Array::new(), ..self.nested.subquery(doc! {}) },
                None => self.subquery_for(search, context)?,
            };
            self.results.open(subquery);
            self.cache = Cache::Loading(Table::default());
        }
        while let Cache::Loading(table) = &mut self.cache {
            let Some(document) = self.results.peek(context)? else {
                self.cache = Cache::Loaded(mem::take(table));
                break;
            };
            table.insert(document, self.key.as_ref(), context)?;
            self.results.advance();
            if table.memory_bytes() > self.cache_bytes_max {
                self.reset_cache(Cache::Never);
            } else if self.loaded_keys.is_some() {
                self.matches_left = self.matches_left.and_then(|left| left.checked_sub(1));
                if self.matches_left.is_none() {
                    self.reset_cache(Cache::Unneeded);
                }
            }
        }
        Ok(())
    }

    fn begin(&mut self, context: &Context) -> Result<()> {
        let Some(search) = &self.search else { return Ok(()) };
        let cached = match (&self.cache, search.conditions.first()) {
            (Cache::Loaded(table), _) if self.key.is_none() => Some(table.all(context)?),
            (Cache::Loaded(table), Some(first))
                if self.was_keyed && self.is_loaded_for(&first.values, context)? =>
            {
                Some(table.find(&first.values, context)?)
            }
            _ => None,
        };
        let bytes_of = |found: &[Document]| found.iter().map(Document::byte_len).sum::<usize>();
        match cached {
            Some(found) if self.key.is_none() || !self.has_stages() => self.results.set(found),
            Some(found) if bytes_of(&found) <= INLINE_BYTES_MAX => {
                context.charge(bytes_of(&found) / COPY_BYTES_PER_STEP)?;
                self.results.open(self.subquery_of(found, search));
            }
            _ => self.results.open(self.subquery_for(search, context)?),
        }
        self.search = None;
        Ok(())
    }

    /// Returns the subquery that passes `documents` through the stages.
    fn subquery_of(&self, documents: Vec<Document>, search: &Search) -> Subquery {
        let source = doc! {"$documents": {"$literal": documents}};
        let stages = splice(self.nested.stages.view(), 0..0, &source);
        Subquery { collection: None, stages, variables: search.variables.clone() }
    }

    /// Returns the subquery that applies the conditions as early as the stages allow.
    fn subquery_for(&self, search: &Search, context: &Context) -> Result<Subquery> {
        let mut subquery = self.nested.subquery(search.variables.clone());
        if search.conditions.is_empty() {
            return Ok(subquery);
        }
        let stages = self.nested.stages.view();
        context.charge(stages.byte_len() / COPY_BYTES_PER_STEP)?;
        let filters = search.conditions.iter().map(|condition| condition.to_filter(context));
        let mut filters = filters.collect::<Result<Vec<_>>>()?;
        let replaced = match leading_filter(stages) {
            Some(filter) => {
                filters.push(filter.to_document());
                0..1
            }
            None if self.nested.reads_collection => 0..0,
            None => 1..1,
        };
        let filter: Value = match <[Document; 1]>::try_from(filters) {
            Ok([only]) => only.into(),
            Err(filters) => doc! {"$and": filters}.into(),
        };
        subquery.stages = splice(stages, replaced, &doc! {"$match": filter});
        Ok(subquery)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let table_bytes = match &self.cache {
            Cache::Loading(table) | Cache::Loaded(table) => table.memory_bytes(),
            Cache::Unneeded | Cache::Wanted | Cache::Never => 0,
        };
        let search_bytes = self.search.as_ref().map_or(0, |Search { conditions, variables }| {
            variables.byte_len() + conditions.iter().map(Condition::memory_bytes).sum::<usize>()
        });
        let expected_bytes = size_of_val(&self.expected[..]) + self.loaded_keys_bytes;
        table_bytes + search_bytes + expected_bytes + self.results.memory_bytes()
    }
}

/// Returns the filter of the first stage, if that is a `$match`.
pub(super) fn leading_filter(stages: ArrayRef<'_>) -> Option<DocumentRef<'_>> {
    stages.get(0)?.as_document()?.get("$match")?.as_document()
}

/// Returns `stages` with `stage` in place of those in `replaced`.
fn splice(stages: ArrayRef<'_>, replaced: Range<usize>, stage: &Document) -> Array {
    let (before, after) = (stages.iter().take(replaced.start), stages.iter().skip(replaced.end));
    before.chain([stage.into()]).chain(after).collect()
}
