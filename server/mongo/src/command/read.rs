//! `find`, `count`, `distinct` and `aggregate`.

use super::{cursor::Cursor, hint::Hinted};
use crate::{
    Request, ensure,
    fields::{Flag, Ignored, NotNull, read_fields, refuse},
};
use millpond_bson::{Array, ArrayRef, Document, ValueRef};
use millpond_query::{Code, Error, Result, pipeline, plan::Hints};

/// The options that all reads share.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The collation, if it is not that of the collection.
    pub collation: Option<Document>,
    /// The command's `let`.
    pub variables: Option<Document>,
    /// The access path.
    pub hints: Hints,
    /// Whether `allowDiskUse` is false.
    pub forbids_disk_use: bool,
}

/// A read that selects documents by a filter.
#[derive(Debug, Default)]
pub struct Find {
    /// Filter, sort, projection, skip and limit.
    pub query: pipeline::Find,
    /// The options of the read.
    pub options: Options,
    /// The options of the cursor.
    pub cursor: Cursor,
}

/// Parses `find`.
pub fn find(request: &Request) -> Result<Find> {
    read_fields!(request.arguments(), {
        "filter" => filter: NotNull<Document>,
        "limit" => limit: Option<u64>,
        "singleBatch" => single_batch: NotNull<bool>,
        "projection" => projection: NotNull<Document>,
        "sort" => sort: NotNull<Document>,
        "skip" => skip: Option<u64>,
        "batchSize" => batch_size: Option<u64>,
        "hint" => hint: Hinted,
        "collation" => collation: NotNull<Document>,
        "let" => variables: Option<Document>,
        "noCursorTimeout" => no_timeout: NotNull<bool>,
        "allowDiskUse" => disk_use: NotNull<bool>,
        "allowPartialResults" => _: NotNull<bool>,
        "oplogReplay" => _: NotNull<bool>,
        "min" => min: NotNull<Document>,
        "max" => max: NotNull<Document>,
        "returnKey" => return_key: NotNull<bool>,
        "showRecordId" => show_record_id: NotNull<bool>,
        "tailable" => tailable: NotNull<bool>,
        "awaitData" => await_data: NotNull<bool>,
    });
    let [min, max] = [min, max].map(|key| detached(key.0).filter(|key| !key.is_empty()));
    let hints = Hints { hint: hint.0, min, max };
    refuse(return_key.0 == Some(true), "returnKey")?;
    refuse(show_record_id.0 == Some(true), "showRecordId")?;
    let (is_tailable, awaits_data) = (tailable.0 == Some(true), await_data.0 == Some(true));
    ensure!(is_tailable || !awaits_data, Code::FAILED_TO_PARSE, "'awaitData' requires 'tailable'");
    let is_single = single_batch.0 == Some(true);
    ensure!(!(is_tailable && is_single), Code::BAD_VALUE, "'tailable' excludes 'singleBatch'");
    let is_natural = |sort: &Document| {
        sort.iter().all(|(name, order)| name == "$natural" && order.as_i32() == Some(1))
    };
    let is_in_order = !is_tailable || sort.0.as_ref().is_none_or(is_natural);
    ensure!(is_in_order, Code::BAD_VALUE, "a tailable cursor cannot be sorted");
    Ok(Find {
        query: pipeline::Find {
            filter: detached(filter.0).unwrap_or_default(),
            sort: detached(sort.0).unwrap_or_default(),
            projection: detached(projection.0).unwrap_or_default(),
            skip: skip.unwrap_or(0),
            limit: limit.filter(|limit| *limit > 0),
        },
        options: Options {
            collation: detached(collation.0),
            variables: detached(variables),
            hints,
            forbids_disk_use: disk_use.0 == Some(false),
        },
        cursor: Cursor {
            batch_size,
            single_batch: is_single,
            is_tailable,
            awaits_data,
            no_timeout: no_timeout.0 == Some(true),
        },
    })
}

/// Copies an argument that a cursor keeps, which would otherwise pin the whole message.
pub(super) fn detached(argument: Option<Document>) -> Option<Document> {
    argument.map(|document| document.detach())
}

/// Parses `count`.
pub fn count(request: &Request) -> Result<Find> {
    read_fields!(request.arguments(), {
        "query" => filter: Option<Document>,
        "limit" => limit: NotNull<ValueRef<'_>>,
        "skip" => skip: Option<u64>,
        "hint" => hint: Hinted,
        "collation" => collation: Option<Document>,
        "fields" => _: Ignored<'_>,
    });
    let query = pipeline::Find {
        filter: filter.unwrap_or_default(),
        skip: skip.unwrap_or(0),
        limit: limit.0.map(count_limit).transpose()?.filter(|limit| *limit > 0),
        ..pipeline::Find::default()
    };
    Ok(Find {
        query,
        options: Options { collation, hints: hint.0.into(), ..Options::default() },
        ..Find::default()
    })
}

/// Reads the limit of a `count`, whose sign has no meaning.
fn count_limit(limit: ValueRef<'_>) -> Result<u64> {
    ensure!(limit.is_number(), Code::BAD_VALUE, "'limit' must be a number");
    let limit =
        limit.as_i64().ok_or_else(|| Error::failed_to_parse("'limit' must be an integer"))?;
    ensure!(limit != i64::MIN, Code::BAD_VALUE, "'limit' is out of range");
    Ok(limit.unsigned_abs())
}

/// Parses `distinct`, and returns its key and the documents to read.
pub fn distinct(request: &Request) -> Result<(&str, Find)> {
    read_fields!(request.arguments(), {
        "key" => key: &str,
        "query" => filter: Option<Document>,
        "hint" => hint: Hinted,
        "collation" => collation: Option<Document>,
    });
    ensure!(!key.contains('\0'), 31032, "'key' cannot contain a null byte");
    let query = pipeline::Find { filter: filter.unwrap_or_default(), ..pipeline::Find::default() };
    let options = Options { collation, hints: hint.0.into(), ..Options::default() };
    Ok((key, Find { query, options, ..Find::default() }))
}

/// An aggregation.
#[derive(Debug)]
pub struct Aggregate {
    /// The collection; `None` for `{aggregate: 1}`.
    pub collection: Option<String>,
    /// The stages.
    pub stages: Array,
    /// The options of the read.
    pub options: Options,
    /// The options of the cursor, which only an explanation may lack.
    pub cursor: Option<Cursor>,
    /// Whether to return the plan instead of the result.
    pub explain: bool,
}

/// Parses `aggregate`.
pub fn aggregate(request: &Request) -> Result<Aggregate> {
    let collection = match request.value().as_number() {
        Some(number) if number.as_i32() == Some(1) => None,
        Some(_) => return Err(Error::bad_value("'aggregate' must be a collection's name or 1")),
        None => Some(request.collection()?.to_owned()),
    };
    read_fields!(request.arguments(), {
        "pipeline" => stages: NotNull<ArrayRef<'_>>,
        "cursor" => cursor: NotNull<Cursor>,
        "explain" => explain: NotNull<bool>,
        "hint" => hint: Hinted,
        "collation" => collation: Option<Document>,
        "let" => variables: Option<Document>,
        "allowDiskUse" => disk_use: NotNull<bool>,
        "bypassDocumentValidation" => _: Flag,
        "writeConcern" => write_concern: Ignored<'_>,
    });
    let stages = stages.0.ok_or_else(|| request.arguments().field("pipeline").missing())?;
    let explain = explain.0 == Some(true);
    ensure!(
        !explain || write_concern.is_none(),
        Code::FAILED_TO_PARSE,
        "'explain' does not accept a write concern"
    );
    let options = Options {
        collation: detached(collation),
        variables: detached(variables),
        hints: hint.0.into(),
        forbids_disk_use: disk_use.0 == Some(false),
    };
    Ok(Aggregate {
        collection,
        stages: super::time_series::normalize_out(stages)?,
        options,
        cursor: cursor.0,
        explain,
    })
}
