//! `createIndexes`, `dropIndexes` and `listIndexes`. A collection has only its index on `_id`.

use super::{cursor::Cursor, hint::direction};
use crate::{
    ID_INDEX, Request, ensure,
    fields::{Argument, Field, Flag, Ignored, NotNull, read_fields, refuse},
};
use millpond_bson::{Document, DocumentRef, Number, ValueRef};
use millpond_query::{Code, Collator, Error, Result};

/// A specification of the index on `_id`. Any other index is refused.
#[derive(Debug)]
pub struct IdIndex {
    collation: Option<Document>,
}

impl IdIndex {
    /// Fails if the index has another collation than a collection with these options.
    pub fn check_collation(&self, options: &Document) -> Result<()> {
        let Some(collation) = &self.collation else { return Ok(()) };
        let collator = Collator::parse(collation)?;
        ensure!(
            collator.as_ref().map(|collator| collator.spec().into()) == options.get("collation"),
            Code::BAD_VALUE,
            "the index on _id must have the collation of its collection"
        );
        Ok(())
    }
}

impl<'a> Argument<'a> for IdIndex {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        read_fields!(field.nested(value)?.lenient(), {
            "key" => key: NotNull<DocumentRef<'_>>,
            "name" => name: NotNull<&str>,
            "v" => version: Option<Number>,
            "collation" => collation: Option<Document>,
        });
        let (Some(key), Some(name)) = (key.0, name.0) else {
            return Err(Error::failed_to_parse("an index requires 'key' and 'name'"));
        };
        let invalid = Code::CANNOT_CREATE_INDEX;
        ensure!(!key.is_empty() && !name.is_empty(), invalid, "'key' and 'name' cannot be empty");
        let is_known = version.is_none_or(|version| matches!(version.as_i32(), Some(1 | 2)));
        ensure!(is_known, invalid, "the version of an index must be 1 or 2");
        refuse(direction(key, "_id") != Some(1), &format!("a secondary index ({key})"))?;
        for (option, _) in DocumentRef::read(field, value)? {
            ensure!(
                matches!(option.as_bytes(), b"key" | b"name" | b"v" | b"collation" | b"ns"),
                Code::INVALID_INDEX_SPECIFICATION_OPTION,
                "the index on _id cannot have the option '{option}'"
            );
        }
        Ok(Self { collation })
    }
}

/// Parses `createIndexes`.
pub fn create_indexes(request: &Request) -> Result<Vec<IdIndex>> {
    const INDEXES_MAX: usize = 64;
    read_fields!(request.arguments(), {
        "indexes" => indexes: Vec<IdIndex>,
        "commitQuorum" => _: Ignored<'_>,
        "ignoreUnknownIndexOptions" => _: Flag,
    });
    let is_valid = (1..=INDEXES_MAX).contains(&indexes.len());
    ensure!(is_valid, Code::BAD_VALUE, "'indexes' must have 1 to {INDEXES_MAX} elements");
    Ok(indexes)
}

/// The indexes that a `dropIndexes` names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dropped {
    /// All secondary indexes, or an empty list.
    Nothing,
    /// The index on `_id`.
    Id,
    /// Indexes that do not exist.
    Unknown,
}

/// Parses `dropIndexes`.
pub fn drop_indexes(request: &Request) -> Result<Dropped> {
    read_fields!(request.arguments(), { "index" => index: ValueRef<'_> });
    let field = request.arguments().field("index");
    let names: Vec<&str> = match index {
        ValueRef::Document(key) if direction(key, "_id") == Some(1) => return Ok(Dropped::Id),
        ValueRef::Document(_) => return Ok(Dropped::Unknown),
        ValueRef::Array(_) => Argument::read(field, index)?,
        _ => vec![Argument::read(field, index)?],
    };
    Ok(match names[..] {
        [] | ["*"] => Dropped::Nothing,
        _ if names.contains(&ID_INDEX) => Dropped::Id,
        _ => Dropped::Unknown,
    })
}

/// Parses `listIndexes`.
pub fn list_indexes(request: &Request) -> Result<Cursor> {
    read_fields!(request.arguments(), {
        "cursor" => cursor: Cursor,
        "includeBuildUUIDs" => _: Flag,
        "includeIndexBuildInfo" => build_info: Flag,
    });
    refuse(build_info.0, "includeIndexBuildInfo")?;
    Ok(cursor)
}
