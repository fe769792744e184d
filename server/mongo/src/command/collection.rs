//! Commands that create, change, drop and list collections and databases.

use super::{cursor::Cursor, index::IdIndex, read::detached};
use crate::{
    Request, ensure,
    fields::{Argument, Field, Flag, NotNull, Uuid, one_of, read_fields, refuse, to_integer},
};
use millpond_bson::{ArrayRef, Document, DocumentRef, Number, ValueRef, doc};
use millpond_query::{Code, Collator, Result};

/// Parses `create`, and returns the options to store with the collection.
pub fn create(request: &Request) -> Result<Document> {
    read_fields!(request.arguments(), {
        "collation" => collation: Option<Document>,
        "idIndex" => id_index: Option<IdIndex>,
        "capped" => capped: Flag,
        "size" => size: Option<Number>,
        "max" => max: Option<Number>,
        "validator" => validator: Option<DocumentRef<'_>>,
        "validationLevel" => level: Option<&str>,
        "validationAction" => action: Option<&str>,
        "viewOn" => view_on: Option<&str>,
        "pipeline" => pipeline: Option<ArrayRef<'_>>,
        "timeseries" => time_series: Option<DocumentRef<'_>>,
        "clusteredIndex" => clustered: Option<ValueRef<'_>>,
        "expireAfterSeconds" => expiry: Option<Number>,
        "changeStreamPreAndPostImages" => _: Option<NoImages>,
        "encryptedFields" => encrypted: Option<DocumentRef<'_>>,
        "storageEngine" => engine: Option<DocumentRef<'_>>,
        "indexOptionDefaults" => index_defaults: Option<DocumentRef<'_>>,
    });
    refuse(capped.0 || size.or(max).is_some(), "a capped collection")?;
    refuse(view_on.is_some() || pipeline.is_some(), "a view")?;
    refuse(time_series.is_some(), "a time series collection")?;
    refuse(clustered.is_some_and(|index| index.is_truthy()), "clusteredIndex")?;
    refuse(expiry.is_some(), "expireAfterSeconds")?;
    refuse(encrypted.is_some(), "queryable encryption")?;
    refuse(has_fields(engine) || has_fields(index_defaults), "an option of a storage engine")?;
    refuse_validation(validator, level, action)?;
    let collator = Collator::parse(&collation.unwrap_or_default())?;
    let options = collator.map(|collator| doc! {"collation": collator.spec()}).unwrap_or_default();
    id_index.map_or(Ok(()), |index| index.check_collation(&options))?;
    Ok(options)
}

/// Parses `collMod`. It succeeds only if it changes nothing.
pub fn coll_mod(request: &Request) -> Result<()> {
    read_fields!(request.arguments(), {
        "validator" => validator: Option<DocumentRef<'_>>,
        "validationLevel" => level: Option<&str>,
        "validationAction" => action: Option<&str>,
        "index" => index: Option<DocumentRef<'_>>,
        "viewOn" => view_on: Option<&str>,
        "pipeline" => pipeline: Option<ArrayRef<'_>>,
        "cappedSize" => size: Option<Number>,
        "cappedMax" => max: Option<Number>,
        "timeseries" => time_series: Option<DocumentRef<'_>>,
        "expireAfterSeconds" => expiry: Option<ValueRef<'_>>,
        "changeStreamPreAndPostImages" => _: Option<NoImages>,
        "dryRun" => _: Flag,
    });
    refuse(index.is_some(), "changing an index")?;
    refuse(size.or(max).is_some(), "a capped collection")?;
    refuse(view_on.is_some() || pipeline.is_some(), "a view")?;
    refuse(time_series.is_some(), "a time series collection")?;
    refuse(expiry.is_some(), "expireAfterSeconds")?;
    refuse_validation(validator, level, action)
}

fn has_fields(document: Option<DocumentRef<'_>>) -> bool {
    document.is_some_and(|document| !document.is_empty())
}

/// Refuses a validator. Without one, level and action have no effect in MongoDB either.
fn refuse_validation(
    validator: Option<DocumentRef<'_>>,
    level: Option<&str>,
    action: Option<&str>,
) -> Result<()> {
    one_of("validationLevel", level, &["off", "strict", "moderate"])?;
    one_of("validationAction", action, &["error", "warn"])?;
    refuse(has_fields(validator), "a validator")
}

/// `changeStreamPreAndPostImages`, which must not be enabled.
struct NoImages;

impl<'a> Argument<'a> for NoImages {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        read_fields!(field.nested(value)?, { "enabled" => enabled: bool });
        refuse(enabled, "changeStreamPreAndPostImages").map(|()| Self)
    }
}

/// Parses `drop`.
pub fn drop(request: &Request) -> Result<()> {
    read_fields!(request.arguments(), { "collectionUUID" => uuid: Option<Uuid> });
    refuse(uuid.is_some(), "collectionUUID")
}

/// Parses `dropDatabase`.
pub fn drop_database(request: &Request) -> Result<()> {
    read_fields!(request.arguments(), { "dropDatabase" => one: Number });
    ensure!(to_integer(one) == 1, 5_255_100, "'dropDatabase' must be 1");
    Ok(())
}

/// A request to rename a collection.
#[derive(Debug)]
pub struct Rename<'a> {
    /// The present namespace.
    pub from: &'a str,
    /// The new namespace.
    pub to: &'a str,
    /// Whether a collection with the new name is replaced.
    pub drop_target: bool,
}

/// Parses `renameCollection`.
pub fn rename(request: &Request) -> Result<Rename<'_>> {
    read_fields!(request.arguments(), {
        "renameCollection" => from: &str,
        "to" => to: &str,
        "dropTarget" => drop_target: NotNull<bool>,
        "stayTemp" => _: Option<bool>,
        "collectionUUID" => uuid: Option<Uuid>,
    });
    refuse(uuid.is_some(), "collectionUUID")?;
    ensure!(from != to, Code::ILLEGAL_OPERATION, "a collection cannot be renamed to its own name");
    Ok(Rename { from, to, drop_target: drop_target.0 == Some(true) })
}

/// A request to list collections or databases.
#[derive(Debug)]
pub struct Listing {
    /// Selects the entries.
    pub filter: Document,
    /// Whether entries have only their name.
    pub name_only: bool,
    /// The options of the cursor.
    pub cursor: Cursor,
}

/// Parses `listCollections`.
pub fn list_collections(request: &Request) -> Result<Listing> {
    read_fields!(request.arguments(), {
        "filter" => filter: Option<Document>,
        "nameOnly" => name_only: Option<bool>,
        "authorizedCollections" => _: Option<bool>,
        "cursor" => cursor: Cursor,
    });
    let filter = detached(filter).unwrap_or_default();
    Ok(Listing { filter, name_only: name_only == Some(true), cursor })
}

/// Parses `listDatabases`.
pub fn list_databases(request: &Request) -> Result<Listing> {
    read_fields!(request.arguments(), {
        "filter" => filter: Option<Document>,
        "nameOnly" => name_only: Flag,
        "authorizedDatabases" => _: Option<bool>,
    });
    Ok(Listing {
        filter: filter.unwrap_or_default(),
        name_only: name_only.0,
        cursor: Cursor::default(),
    })
}
