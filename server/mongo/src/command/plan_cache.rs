//! `planCacheClear` and the commands on index filters.

use crate::{Request, ensure};
use millpond_bson::{Document, DocumentBuilder, ValueRef};
use millpond_query::{Code, Error, Result, pipeline::Find, plan::Hint};

/// The size of a command that sets an index filter. The leader of each shard keeps it in memory.
const FILTER_BYTES_MAX: usize = 8 << 10;

/// A query that stands for all of its shape.
#[derive(Debug)]
pub struct Example {
    /// Its filter, sort and projection.
    pub find: Find,
    /// Its collation, if it is not that of the collection.
    pub collation: Option<Document>,
}

/// The arguments of `planCacheSetFilter`.
#[derive(Debug)]
pub struct SetFilter {
    /// The queries that the filter applies to.
    pub example: Example,
    /// The indexes that they may use.
    pub indexes: Vec<Hint>,
    /// What `planCacheListFilters` reports.
    pub description: Document,
}

/// Parses the query that one of these commands is about; `None` for all. As in MongoDB, they ignore
/// unknown fields, and take an array for an object.
pub fn example(request: &Request) -> Result<Option<Example>> {
    let field = |name: &str| match request.body().get(name) {
        None => Ok(None),
        Some(ValueRef::Document(fields)) => Ok(Some(fields.to_document().detach())),
        Some(ValueRef::Array(items)) if items.is_empty() => Ok(Some(Document::new())),
        Some(_) => Err(Error::bad_value(format!("'{name}' must be an object"))),
    };
    let (sort, projection, collation) = (field("sort")?, field("projection")?, field("collation")?);
    let Some(filter) = field("query")? else {
        let has_more = sort.is_some() || projection.is_some() || collation.is_some();
        ensure!(!has_more, Code::BAD_VALUE, "a sort, projection or collation requires 'query'");
        return Ok(None);
    };
    let is_empty = collation.as_ref().is_some_and(|collation| collation.is_empty());
    ensure!(!is_empty, Code::BAD_VALUE, "'collation' must not be empty");
    let (sort, projection) = (sort.unwrap_or_default(), projection.unwrap_or_default());
    Ok(Some(Example { find: Find { filter, sort, projection, ..Find::default() }, collation }))
}

/// Parses `planCacheSetFilter`.
pub fn set_filter(request: &Request) -> Result<SetFilter> {
    let fits = request.byte_len() <= FILTER_BYTES_MAX;
    ensure!(fits, Code::BAD_VALUE, "an index filter can have at most 8 KiB");
    let example = example(request)?.ok_or_else(|| Error::bad_value("'query' is required"))?;
    let invalid = || Error::bad_value("'indexes' must list names or key patterns of indexes");
    let listed = request.body().get("indexes").and_then(ValueRef::as_array);
    let listed = listed.filter(|listed| !listed.is_empty()).ok_or_else(invalid)?;
    let hint = |item| match item {
        ValueRef::String(name) => Ok(Hint::Name(name.to_string())),
        ValueRef::Document(key) if !key.is_empty() => Ok(Hint::Pattern(key.to_document().detach())),
        _ => Err(invalid()),
    };
    let indexes = listed.iter().map(hint).collect::<Result<_>>()?;
    let Find { filter, sort, projection, .. } = &example.find;
    let mut fields = DocumentBuilder::new();
    fields.append("query", filter).append("sort", sort).append("projection", projection);
    fields.append_some("collation", example.collation.as_ref());
    fields.append("indexes", ValueRef::Array(listed));
    Ok(SetFilter { example, indexes, description: fields.finish() })
}
