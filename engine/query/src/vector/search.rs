//! A `$vectorSearch` on one index: approximate scores of entries, and exact ones of documents.

use millpond_bson::{Document, DocumentRef, ValueRef};

use super::{
    arguments::{Arguments, CANDIDATES_MAX, ScoreMode, check_filter},
    candidates::Candidates,
    entry::{self, FIELDS, ITEMS},
    index::{VectorField, VectorIndex, invalid},
};
use crate::{Code, Context, Filter, Result, error::fail};

/// A search in a vector index.
#[derive(Debug)]
pub struct VectorSearch {
    spec: Document,
    arguments: Arguments,
    index: VectorIndex,
    field: VectorField,
}

impl VectorSearch {
    /// Parses the argument of `$vectorSearch`.
    ///
    /// Returns `None` if the context has no such index: as in Atlas, the search then finds nothing.
    pub fn parse(spec: ValueRef<'_>, context: &Context) -> Result<Option<Self>> {
        let _evaluation = context.begin();
        let Some(spec) = spec.as_document() else {
            fail!(Code::FAILED_TO_PARSE, "$vectorSearch requires an object, found {spec}")
        };
        let arguments = Arguments::parse(spec, context)?;
        let Some(index) = find_index(&arguments.index, context)? else { return Ok(None) };
        let Arguments { path, query, .. } = &arguments;
        let field = index.vector_at(path).cloned();
        let field = field.ok_or_else(|| invalid(format!("'{path}' is not indexed as a vector")))?;
        if query.values.len() != field.dimensions {
            let (expected, found) = (field.dimensions, query.values.len());
            return Err(invalid(format!("'{path}' has {expected} dimensions, the query {found}")));
        } else if !field.accepts(query) {
            return Err(invalid(format!("the similarity of '{path}' is undefined for the query")));
        } else if arguments.score_mode.is_some() && !index.is_nested() {
            return Err(invalid("'nestedOptions' needs an index with a 'nestedRoot'"));
        } else if arguments.returns_stored_source && !index.has_stored_source() {
            return Err(invalid("'returnStoredSource' needs an index with a 'storedSource'"));
        }
        check_filter(&arguments.filter, index.filter_paths())?;
        check_filter(&arguments.parent_filter, index.parent_filter_paths())?;
        Ok(Some(Self { spec: spec.to_document(), arguments, index, field }))
    }

    /// Returns the argument of the stage.
    pub fn spec(&self) -> &Document {
        &self.spec
    }

    /// Returns the name of the index.
    pub fn index(&self) -> &str {
        &self.arguments.index
    }

    /// Returns an empty list for the best entries, or `None` for an exact search.
    pub fn candidates(&self) -> Option<Candidates> {
        self.arguments.candidates.map(Candidates::new)
    }

    /// Returns an empty list for the results, unless the limit is too high to keep their keys.
    pub fn best(&self) -> Option<Candidates> {
        let limit = self.limit() as usize;
        (limit <= CANDIDATES_MAX).then(|| Candidates::new(limit))
    }

    pub(crate) fn limit(&self) -> u64 {
        self.arguments.limit
    }

    /// Returns the approximate score of an entry's value, or `None` if it cannot be a result.
    pub fn estimate(&self, value: &[u8], context: &Context) -> Result<Option<f64>> {
        let _evaluation = context.begin();
        let (value, query) = (DocumentRef::from_trusted(value), &self.arguments.query);
        if !may_match(&self.arguments.parent_filter, value, context)? {
            return Ok(None);
        }
        let items = value.get(ITEMS).and_then(ValueRef::as_array).unwrap_or_default();
        let mut scores = Scores::default();
        for holder in items.iter().filter_map(ValueRef::as_document).chain([value]) {
            if let Some(quantised) = holder.get(&self.field.name).and_then(ValueRef::as_binary)
                && may_match(&self.arguments.filter, holder, context)?
                && let Some(values) = entry::restore(quantised, query)
            {
                context.charge(values.len() / 4)?;
                scores.add(self.field.similarity.score(query, &values));
            }
        }
        Ok(scores.combine(self.arguments.score_mode))
    }

    /// Returns the exact score of a document, or `None` if it cannot be a result.
    pub fn score(&self, document: &Document, context: &Context) -> Result<Option<f64>> {
        let Arguments { query, filter, parent_filter, score_mode, .. } = &self.arguments;
        if !parent_filter.matches(document, context)? {
            return Ok(None);
        }
        let mut scores = Scores::default();
        self.index.visit_holders(document, context, |holder| {
            if filter.matches(holder, context)?
                && let Some(vector) = self.field.read(holder, context)?
                && vector.element == query.element
            {
                scores.add(self.field.similarity.score(query, &vector.values));
            }
            Ok(())
        })?;
        Ok(scores.combine(*score_mode))
    }
}

/// The scores of the vectors of one document.
#[derive(Default)]
struct Scores {
    highest: Option<f64>,
    sum: f64,
    count: f64,
}

impl Scores {
    fn add(&mut self, score: f64) {
        self.highest = Some(self.highest.map_or(score, |highest| highest.max(score)));
        (self.sum, self.count) = (self.sum + score, self.count + 1.0);
    }

    fn combine(self, mode: Option<ScoreMode>) -> Option<f64> {
        let is_average = mode == Some(ScoreMode::Average);
        self.highest.map(|highest| if is_average { self.sum / self.count } else { highest })
    }
}

/// Returns whether the fields in an entry match. Without them, only the document can decide.
fn may_match(filter: &Filter, value: DocumentRef<'_>, context: &Context) -> Result<bool> {
    match value.get(FIELDS) {
        Some(ValueRef::Document(fields)) if !filter.is_empty() => {
            filter.matches(&fields.to_document(), context)
        }
        _ => Ok(true),
    }
}

fn find_index(name: &str, context: &Context) -> Result<Option<VectorIndex>> {
    let Some(indexes) = context.search_indexes() else {
        if context.is_checking() {
            return Ok(None);
        }
        fail!(Code::INDEX_NOT_FOUND, "$vectorSearch needs a vector index");
    };
    let is_named = |spec: &&Document| spec.get("name").and_then(ValueRef::as_str) == Some(name);
    let definition = indexes.iter().filter(is_named).find_map(VectorIndex::definition_in);
    let bytes = definition.map_or(0, DocumentRef::byte_len);
    context.charge(4 * bytes)?;
    context.reserve(32 * bytes)?;
    definition.map(VectorIndex::parse).transpose()
}
