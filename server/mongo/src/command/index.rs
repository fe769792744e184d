//! `createIndexes`, `dropIndexes`, `listIndexes`, and the `index` of `collMod`.

use super::cursor::Cursor;
use crate::{
    ID_INDEX, Request, ensure,
    fields::{Argument, Fields, Flag, Ignored, read_fields, to_integer},
};
use millpond_bson::{Document, DocumentBuilder, DocumentRef, Number, ValueRef};
use millpond_query::{Code, Error, Result, index::Index, vector::VectorIndex};

const AMBIGUOUS_INDEX_KEY_PATTERN: i32 = 181;

/// Parses `createIndexes`, and returns the specifications for [`Index::parse`].
pub fn create_indexes(request: &Request) -> Result<Vec<Document>> {
    const INDEXES_MAX: usize = 64;
    read_fields!(request.arguments(), {
        "indexes" => specs: Vec<DocumentRef<'_>>,
        "commitQuorum" => _: Ignored<'_>,
        "ignoreUnknownIndexOptions" => is_lenient: Flag,
    });
    ensure!(!specs.is_empty(), Code::BAD_VALUE, "'indexes' cannot be empty");
    ensure!(specs.len() <= INDEXES_MAX, Code::CANNOT_CREATE_INDEX, "too many indexes");
    let is_for_vectors = specs.iter().any(|spec| spec.contains_key(VectorIndex::DEFINITION));
    let code = Code::INVALID_INDEX_SPECIFICATION_OPTION;
    ensure!(is_lenient.0 || !is_for_vectors, code, "use createSearchIndexes for a vector index");
    let known = |spec: DocumentRef<'_>| {
        let mut known = DocumentBuilder::new();
        known.extend(spec.iter().filter(|(name, _)| !is_lenient.0 || Index::is_option(*name)));
        known.finish()
    };
    Ok(specs.into_iter().map(known).collect())
}

/// A reference to one index.
#[derive(Clone, Debug)]
pub enum Selector<'a> {
    /// Its name.
    Name(&'a str),
    /// Its key pattern.
    Pattern(Document),
}

impl Selector<'_> {
    /// Returns the one among `indexes` that is meant.
    pub fn find<'i>(&self, indexes: &'i [Index]) -> Result<&'i Index> {
        let mut matches = indexes.iter().filter(|index| match self {
            Self::Name(name) => index.name() == *name,
            Self::Pattern(pattern) => index.has_pattern(pattern),
        });
        match (matches.next(), matches.next(), self) {
            (Some(index), None, _) => Ok(index),
            (Some(_), Some(_), _) => {
                Err(Error::new(AMBIGUOUS_INDEX_KEY_PATTERN, "several indexes have this key"))
            }
            // Drivers and applications look for these words.
            (None, _, Self::Name(name)) => Err(Error::new(
                Code::INDEX_NOT_FOUND,
                format!("index not found with name [{name}]"),
            )),
            (None, _, Self::Pattern(key)) => {
                Err(Error::new(Code::INDEX_NOT_FOUND, format!("can't find index with key: {key}")))
            }
        }
    }
}

/// Parses `dropIndexes`. Returns `None` for all indexes but that on `_id`.
pub fn drop_indexes(request: &Request) -> Result<Option<Vec<Selector<'_>>>> {
    read_fields!(request.arguments(), { "index" => index: ValueRef<'_> });
    let field = request.arguments().field("index");
    let names: Vec<&str> = match index {
        ValueRef::Document(key) => return Ok(Some(vec![Selector::Pattern(key.to_document())])),
        ValueRef::Array(_) => Argument::read(field, index)?,
        _ => vec![Argument::read(field, index)?],
    };
    Ok((names != ["*"]).then(|| names.into_iter().map(Selector::Name).collect()))
}

/// Returns the names of the indexes that a `dropIndexes` drops.
pub fn names_to_drop(selectors: Option<&[Selector<'_>]>, indexes: &[Index]) -> Result<Vec<String>> {
    let Some(selectors) = selectors else {
        let secondary = indexes.iter().filter(|index| !index.is_id());
        return Ok(secondary.map(|index| index.name().to_owned()).collect());
    };
    let mut names = Vec::new();
    for selector in selectors {
        let name = selector.find(indexes)?.name().to_owned();
        ensure!(name != ID_INDEX, Code::INVALID_OPTIONS, "the index on _id cannot be dropped");
        ensure!(!names.contains(&name), Code::INDEX_NOT_FOUND, "the index {name} is named twice");
        names.push(name);
    }
    Ok(names)
}

/// A request to list indexes.
#[derive(Debug)]
pub struct ListIndexes {
    /// The options of the cursor.
    pub cursor: Cursor,
    /// Whether each specification is the field `spec` of its entry.
    pub has_build_info: bool,
}

/// Parses `listIndexes`.
pub fn list_indexes(request: &Request) -> Result<ListIndexes> {
    read_fields!(request.arguments(), {
        "cursor" => cursor: Cursor,
        "includeBuildUUIDs" => uuids: Flag,
        "includeIndexBuildInfo" => build_info: Flag,
    });
    ensure!(!(uuids.0 && build_info.0), Code::INVALID_OPTIONS, "request one kind of build details");
    Ok(ListIndexes { cursor, has_build_info: build_info.0 })
}

/// The `index` of a `collMod`.
#[derive(Debug)]
pub struct IndexChange<'a> {
    /// The index to change.
    pub selector: Selector<'a>,
    expire_after_seconds: Option<i32>,
    hidden: Option<bool>,
    prepare_unique: Option<bool>,
    unique: bool,
}

impl<'a> IndexChange<'a> {
    /// Parses the value of `index`.
    pub fn parse(spec: DocumentRef<'a>) -> Result<Self> {
        read_fields!(Fields::new("index", spec), {
            "name" => name: Option<&str>,
            "keyPattern" => pattern: Option<Document>,
            "expireAfterSeconds" => seconds: Option<Number>,
            "hidden" => hidden: Option<Flag>,
            "prepareUnique" => prepare_unique: Option<Flag>,
            "unique" => unique: Option<Flag>,
        });
        let invalid = |message| Error::new(Code::INVALID_OPTIONS, message);
        let selector = match (name, pattern) {
            (Some(name), None) => Selector::Name(name),
            (None, Some(pattern)) => Selector::Pattern(pattern),
            _ => return Err(invalid("'index' requires either 'name' or 'keyPattern'")),
        };
        let [hidden, prepare_unique, unique] =
            [hidden, prepare_unique, unique].map(|it| Some(it?.0));
        let seconds = seconds.map(|seconds| to_integer(seconds).min(i32::MAX.into()));
        if seconds.is_none() && hidden.or(prepare_unique).or(unique).is_none() {
            return Err(invalid("'index' requires an option to change"));
        } else if seconds.is_some_and(|seconds| seconds < 0) {
            return Err(invalid("'expireAfterSeconds' cannot be negative"));
        }
        ensure!(unique != Some(false), Code::BAD_VALUE, "a unique index stays unique");
        let (expire_after_seconds, unique) = (seconds.map(|it| it as i32), unique.is_some());
        Ok(Self { selector, expire_after_seconds, hidden, prepare_unique, unique })
    }

    /// Returns the options of `index` that change, and the fields of the reply.
    pub fn apply_to(&self, index: &Index) -> Result<(Document, Document)> {
        let (mut options, mut reply) = (DocumentBuilder::new(), DocumentBuilder::new());
        if let Some(seconds) = self.expire_after_seconds {
            ensure!(index.can_expire(), Code::INVALID_OPTIONS, "this cannot be a TTL index");
            let old = index.option("expireAfterSeconds").and_then(ValueRef::as_i64);
            reply.append_some("expireAfterSeconds_old", old);
            reply.append("expireAfterSeconds_new", i64::from(seconds));
            options.append("expireAfterSeconds", seconds);
        }
        ensure!(!index.is_id(), Code::BAD_VALUE, "the index on _id cannot be changed");
        for (name, new) in [("hidden", self.hidden), ("prepareUnique", self.prepare_unique)] {
            if let Some(new) = new.filter(|new| *new != index.option(name).is_some()) {
                let is_alone = name == "hidden" || (options.is_empty() && !self.unique);
                ensure!(is_alone, Code::INVALID_OPTIONS, "'{name}' must be the only change");
                reply.append(format!("{name}_old"), !new).append(format!("{name}_new"), new);
                options.append(name, new);
            }
        }
        if self.unique && !index.is_unique() {
            reply.append("unique_new", true);
            options.append("unique", true).append("prepareUnique", false);
        }
        Ok((options.finish(), reply.finish()))
    }
}
