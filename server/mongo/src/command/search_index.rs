//! `createSearchIndexes`, `updateSearchIndex` and `dropSearchIndex`.

use crate::{
    Request, ensure,
    fields::{Fields, read_fields},
};
use millpond_bson::{Document, DocumentRef};
use millpond_query::{Code, Error, Result, index::Index};

const INDEXES_MAX: usize = 63;

/// Parses `createSearchIndexes`.
pub fn create(request: &Request) -> Result<Vec<Index>> {
    read_fields!(request.arguments(), { "indexes" => specs: Vec<DocumentRef<'_>> });
    let is_bounded = (1..=INDEXES_MAX).contains(&specs.len());
    ensure!(is_bounded, Code::BAD_VALUE, "'indexes' must have 1 to {INDEXES_MAX} items");
    specs.into_iter().map(parse_index).collect()
}

fn parse_index(spec: DocumentRef<'_>) -> Result<Index> {
    read_fields!(Fields::new("indexes", spec), {
        "name" => name: Option<&str>,
        "type" => kind: Option<&str>,
        "definition" => definition: DocumentRef<'_>,
    });
    match kind.unwrap_or("search") {
        "vectorSearch" => Index::of_vectors(name.unwrap_or("default"), definition),
        "search" => Err(Error::unsupported(
            "an Atlas Search index (use a text index, or the type 'vectorSearch')",
        )),
        other => Err(Error::bad_value(format!("there is no search index of the type '{other}'"))),
    }
}

/// Parses `updateSearchIndex`, and returns the index to replace the one of its name.
pub fn update(request: &Request) -> Result<Index> {
    read_fields!(request.arguments(), {
        "name" => name: Option<&str>,
        "id" => id: Option<&str>,
        "definition" => definition: Document,
    });
    Index::of_vectors(name_or_id(name, id)?, definition.view())
}

/// Parses `dropSearchIndex`, and returns the name of the index.
pub fn drop(request: &Request) -> Result<&str> {
    read_fields!(request.arguments(), { "name" => name: Option<&str>, "id" => id: Option<&str> });
    name_or_id(name, id)
}

/// The id of a search index is its name.
fn name_or_id<'a>(name: Option<&'a str>, id: Option<&'a str>) -> Result<&'a str> {
    name.xor(id).ok_or_else(|| Error::new(Code::INVALID_OPTIONS, "give either 'name' or 'id'"))
}
