//! `create`.

use super::{
    options::{self, Images, Stages},
    time_series::TimeSeries,
};
use crate::{
    ID_INDEX, Request, ensure,
    fields::{Argument, Field, Fields, Flag, NotNull, read_fields, refuse, to_integer},
};
use millpond_bson::{Document, DocumentRef, Number, ValueRef, doc};
use millpond_query::{Code, Collator, Error, Result};

const INVALID: Code = Code::INVALID_OPTIONS;

/// Parses `create` at the time `now_ms`, and returns the options to store with the collection.
///
/// The caller parses the validator and the pipeline.
pub fn create(request: &Request, now_ms: i64) -> Result<Document> {
    read_fields!(request.arguments(), {
        "collation" => collation: Option<Document>,
        "idIndex" => id_index: Option<DocumentRef<'_>>,
        "capped" => capped: Flag,
        "size" => size: Option<Number>,
        "max" => max: Option<Number>,
        "validator" => validator: Option<DocumentRef<'_>>,
        "validationLevel" => level: Option<&str>,
        "validationAction" => action: Option<&str>,
        "viewOn" => view_on: Option<&str>,
        "pipeline" => stages: Option<Stages>,
        "timeseries" => time_series: Option<TimeSeries>,
        "clusteredIndex" => clustered: NotNull<Clustered>,
        "expireAfterSeconds" => expiry: Option<Number>,
        "changeStreamPreAndPostImages" => images: Option<Images>,
        "encryptedFields" => encrypted: Option<DocumentRef<'_>>,
        "storageEngine" => engine: Option<DocumentRef<'_>>,
        "indexOptionDefaults" => index_defaults: Option<DocumentRef<'_>>,
    });
    refuse(encrypted.is_some(), "queryable encryption")?;
    options::check_validation(validator, level, action)?;
    options::check_view_on(view_on)?;
    engine.map_or(Ok(()), options::check_storage_engine)?;
    index_defaults.map_or(Ok(()), check_index_defaults)?;
    let size = size.map(options::capped_size).transpose()?;
    let max = max.map(options::capped_max).transpose()?;
    let collation = collation.as_ref().map(normalized_collation).transpose()?.flatten();
    id_index.map_or(Ok(()), |index| check_id_index(index, collation.as_ref()))?;

    let (is_view, is_series) = (view_on.is_some(), time_series.is_some());
    let (names_clustering, clustered) = (clustered.0.is_some(), clustered.0.and_then(|it| it.0));
    let (is_clustered, is_capped) = (clustered.is_some(), capped.0);
    let validates = validator.is_some() || level.or(action).is_some();
    let stored_images = images.as_ref().and_then(Images::option);
    let conflicts = [
        (names_clustering && is_capped, Code(6_049_200), "a clustered collection cannot be capped"),
        (is_clustered && max.is_some(), Code(6_049_204), "a clustered collection has no 'max'"),
        (is_clustered && is_view, Code(6_026_500), "a view cannot be clustered"),
        (is_capped != size.is_some(), INVALID, "'capped' and 'size' require each other"),
        (max.is_some() && !is_capped, INVALID, "'max' requires 'capped'"),
        (stages.is_some() && !is_view, INVALID, "'pipeline' requires 'viewOn'"),
        (is_view && stored_images.is_some(), INVALID, "a view has no images of changes"),
        (
            id_index.is_some() && (is_view || is_series || is_clustered),
            INVALID,
            "a view, a time series or a clustered collection has no 'idIndex'",
        ),
        (
            is_series && (is_view || is_capped || is_clustered || validates || images.is_some()),
            INVALID,
            "a time series cannot be a view, capped, clustered or validated, or have images",
        ),
        (
            expiry.is_some() && !is_series && !is_clustered,
            INVALID,
            "'expireAfterSeconds' requires 'timeseries' or 'clusteredIndex'",
        ),
    ];
    for (is_conflict, code, message) in conflicts {
        ensure!(!is_conflict, code, "{message}");
    }

    let has_fields = |document: &DocumentRef<'_>| !document.is_empty();
    let all = if is_view {
        // MongoDB ignores the options that only stored documents can have.
        let stages = stages.map(|stages| stages.0).unwrap_or_default();
        doc! {"viewOn": view_on, "pipeline": stages, "collation": collation}
    } else {
        doc! {
            "capped": is_capped.then_some(true),
            "size": size,
            "max": max.flatten(),
            "validator": validator.filter(has_fields),
            "validationLevel": level,
            "validationAction": action,
            "collation": collation,
            "clusteredIndex": clustered,
            "expireAfterSeconds": expiry.map(|it| options::expiry(it, now_ms)).transpose()?,
            "timeseries": time_series.map(|it| it.0),
            "changeStreamPreAndPostImages": stored_images,
            "storageEngine": engine.filter(has_fields),
            "indexOptionDefaults": index_defaults.filter(has_fields),
        }
    };
    Ok(options::changed(&Document::new(), &all))
}

/// Returns the index that a time series with metadata gets when it is created.
pub fn default_index(options: &Document) -> Option<Document> {
    let series = options.get("timeseries")?.as_document()?;
    let (meta, time) = (series.get("metaField")?.as_str()?, series.get("timeField")?.as_str()?);
    Some(doc! {"key": {meta: 1, time: 1}, "name": format!("{meta}_1_{time}_1")})
}

/// Returns a collation with all its defaults; `None` for the simple one.
fn normalized_collation(spec: &Document) -> Result<Option<Document>> {
    ensure!(!spec.is_empty(), Code::IDL_FAILED_TO_PARSE, "a collation requires 'locale'");
    Ok(Collator::parse(spec)?.map(|collator| collator.spec().clone()))
}

fn check_index_defaults(defaults: DocumentRef<'_>) -> Result<()> {
    read_fields!(Fields::new("indexOptionDefaults", defaults), {
        "storageEngine" => engine: Option<DocumentRef<'_>>,
    });
    engine.map_or(Ok(()), options::check_storage_engine)
}

fn is_id_key(key: DocumentRef<'_>) -> bool {
    key.len() == 1 && key.get("_id").and_then(ValueRef::as_i32) == Some(1)
}

/// Fails unless `index` describes the index that the collection gets anyway.
fn check_id_index(index: DocumentRef<'_>, of_collection: Option<&Document>) -> Result<()> {
    read_fields!(Fields::new("idIndex", index).lenient(), {
        "key" => key: NotNull<DocumentRef<'_>>,
        "name" => name: NotNull<&str>,
        "v" => version: Option<Number>,
        "collation" => collation: Option<Document>,
    });
    for (option, _) in index {
        ensure!(
            matches!(option.as_bytes(), b"key" | b"name" | b"v" | b"collation" | b"ns"),
            Code::INVALID_INDEX_SPECIFICATION_OPTION,
            "the index on _id cannot have the option '{option}'"
        );
    }
    let (Some(key), Some(name)) = (key.0, name.0) else {
        return Err(Error::failed_to_parse("'idIndex' requires 'key' and 'name'"));
    };
    ensure!(is_id_key(key), Code::BAD_VALUE, "the key of 'idIndex' must be {{_id: 1}}");
    ensure!(!name.is_empty(), Code::CANNOT_CREATE_INDEX, "an index needs a name");
    let version = version.map_or(Some(2), Number::as_i32);
    ensure!(version.is_some(), Code::BAD_VALUE, "the version of an index must be an integer");
    ensure!(matches!(version, Some(1 | 2)), Code::CANNOT_CREATE_INDEX, "'v' must be 1 or 2");
    if let Some(collation) = collation {
        let is_same = normalized_collation(&collation)?.as_ref() == of_collection;
        ensure!(is_same, Code::BAD_VALUE, "'idIndex' must have the collation of its collection");
    }
    Ok(())
}

/// `clusteredIndex`, as it is stored; `None` for false. Every collection is stored by `_id`.
struct Clustered(Option<Document>);

impl<'a> Argument<'a> for Clustered {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        if value.is_number() || value.as_bool().is_some() {
            ensure!(!value.is_truthy(), 5_979_703, "{field} must be an object, or false");
            return Ok(Self(None));
        }
        read_fields!(field.nested(value)?, {
            "key" => key: DocumentRef<'_>,
            "unique" => unique: Option<ValueRef<'_>>,
            "name" => name: Option<&str>,
            "v" => version: Option<Number>,
        });
        ensure!(unique.is_some(), Code::IDL_FAILED_TO_PARSE, "{field} requires 'unique'");
        let unique: Flag = field.read(unique)?;
        ensure!(unique.0, 5_979_700, "a clustered index must be unique");
        let invalid = Code::INVALID_INDEX_SPECIFICATION_OPTION;
        ensure!(is_id_key(key), invalid, "the key of a clustered index must be {{_id: 1}}");
        ensure!(version.is_none_or(|it| to_integer(it) == 2), 5_979_704, "'v' must be 2");
        let name = name.unwrap_or(ID_INDEX);
        Ok(Self(Some(doc! {"v": 2, "key": {"_id": 1}, "name": name, "unique": true})))
    }
}
