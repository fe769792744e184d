//! Commands that copy, rename, drop and list collections and databases.

use super::{cursor::Cursor, options, read::detached};
use crate::{
    Request, ensure,
    fields::{Argument, Field, Flag, Ignored, NotNull, Uuid, read_fields, to_integer},
};
use millpond_bson::{Document, Number, ValueRef, doc};
use millpond_query::{Code, Error, Result};

/// Parses `drop`, and returns the UUID that the collection must have.
pub fn drop(request: &Request) -> Result<Option<[u8; 16]>> {
    read_fields!(request.arguments(), { "collectionUUID" => uuid: Option<Uuid> });
    Ok(uuid)
}

/// Parses `convertToCapped`, and returns the options of the capped collection.
pub fn convert_to_capped(request: &Request) -> Result<Document> {
    read_fields!(request.arguments().lenient(), { "size" => size: Ignored<'_> });
    let size = size.and_then(ValueRef::as_number).filter(|size| to_integer(*size) > 0);
    let size = size.ok_or_else(|| Error::new(Code::INVALID_OPTIONS, "'size' must be positive"))?;
    Ok(doc! {"capped": true, "size": options::capped_size(size)?})
}

/// Parses `cloneCollectionAsCapped`, and returns the name and the options of the copy.
pub fn clone_as_capped(request: &Request) -> Result<(&str, Document)> {
    read_fields!(request.arguments().lenient(), {
        "cloneCollectionAsCapped" => _: NotNull<&str>,
        "toCollection" => to: Option<&str>,
    });
    let to = to.ok_or_else(|| Error::type_mismatch("'toCollection' must be a string"))?;
    Ok((to, convert_to_capped(request)?))
}

/// Parses `compact`, and returns whether it is a dry run.
pub fn compact(request: &Request) -> Result<bool> {
    read_fields!(request.arguments(), {
        "force" => _: Option<bool>,
        "dryRun" => dry_run: Option<bool>,
        "freeSpaceTargetMB" => target: Option<u64>,
    });
    ensure!(target != Some(0), Code::BAD_VALUE, "'freeSpaceTargetMB' must be at least 1");
    Ok(dry_run == Some(true))
}

/// A request for the metadata that an application with the Stable API cannot use.
#[derive(Debug)]
pub struct ValidateMetadata<'a> {
    /// Whether the application uses version 1 of the API with `strict`.
    pub is_strict: bool,
    /// The only database to check.
    pub database: Option<&'a str>,
    /// The only name of collections to check.
    pub collection: Option<&'a str>,
}

/// Parses `validateDBMetadata`.
pub fn validate_metadata(request: &Request) -> Result<ValidateMetadata<'_>> {
    read_fields!(request.arguments(), {
        "apiParameters" => api: ApiParameters,
        "db" => database: Option<&str>,
        "collection" => collection: Option<&str>,
    });
    if let Some(name) = database {
        ensure!(!name.is_empty(), 28_539, "'db' cannot be empty");
        let is_name = name.len() < 64 && !name.contains(['.', '\0']);
        ensure!(is_name, Code::INVALID_NAMESPACE, "'db' is not the name of a database");
        ensure!(!name.contains([' ', '/', '\\', '"']), 13_280, "'db' has an invalid character");
    }
    let is_name = |name: &str| !name.is_empty() && !name.starts_with('.') && !name.contains('\0');
    let is_valid = collection.is_none_or(is_name);
    ensure!(is_valid, Code::INVALID_NAMESPACE, "'collection' is not the name of a collection");
    Ok(ValidateMetadata { is_strict: api.is_strict, database, collection })
}

struct ApiParameters {
    is_strict: bool,
}

impl<'a> Argument<'a> for ApiParameters {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        read_fields!(field.nested(value)?, {
            "version" => version: &str,
            "strict" => strict: NotNull<bool>,
            "deprecationErrors" => _: NotNull<bool>,
        });
        Ok(Self { is_strict: version == "1" && strict.0 == Some(true) })
    }
}

/// Parses `dropDatabase`.
pub fn drop_database(request: &Request) -> Result<()> {
    read_fields!(request.arguments(), { "dropDatabase" => one: Number });
    ensure!(to_integer(one) == 1, 5_255_100, "'dropDatabase' must be 1");
    Ok(())
}

/// Parses `listDroppedCollections`.
pub fn list_dropped(request: &Request) -> Result<()> {
    read_fields!(request.arguments(), { "listDroppedCollections" => _: Number });
    Ok(())
}

/// A request to bring a dropped collection back.
#[derive(Debug)]
pub struct Undrop<'a> {
    /// Which of the collections that had the name; `None` for the last.
    pub id: Option<u64>,
    /// Its new namespace, if that is not the old one.
    pub to: Option<&'a str>,
}

/// Parses `undropCollection`.
pub fn undrop(request: &Request) -> Result<Undrop<'_>> {
    read_fields!(request.arguments(), { "id" => id: Option<u64>, "to" => to: Option<&str> });
    Ok(Undrop { id, to })
}

/// A request to delete dropped collections for good.
#[derive(Debug)]
pub struct Purge {
    /// Which of the collections that had the name; `None` for all.
    pub id: Option<u64>,
    /// Whether to go on if a shard does not respond.
    pub force: bool,
}

/// Parses `purgeCollection`.
pub fn purge(request: &Request) -> Result<Purge> {
    read_fields!(request.arguments(), { "id" => id: Option<u64>, "force" => force: Option<bool> });
    Ok(Purge { id, force: force == Some(true) })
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
    /// The UUID that the renamed collection must have.
    pub uuid: Option<[u8; 16]>,
    /// The UUID that the replaced collection must have.
    pub target_uuid: Option<[u8; 16]>,
}

/// Parses `renameCollection`.
pub fn rename(request: &Request) -> Result<Rename<'_>> {
    read_fields!(request.arguments(), {
        "renameCollection" => from: &str,
        "to" => to: &str,
        "dropTarget" => drop_target: NotNull<ValueRef<'_>>,
        "stayTemp" => _: Option<bool>,
        "collectionUUID" => uuid: Option<Uuid>,
    });
    let field = request.arguments().field("dropTarget");
    let (drop_target, target_uuid) = match drop_target.0 {
        Some(ValueRef::Binary { subtype: 4, bytes }) if bytes.len() == 16 => {
            (true, bytes.try_into().ok())
        }
        Some(ValueRef::Binary { .. }) => {
            return Err(Error::new(Code::INVALID_UUID, format!("{field} is not a UUID")));
        }
        Some(flag) => (bool::read(field, flag)?, None),
        None => (false, None),
    };
    ensure!(from != to, Code::ILLEGAL_OPERATION, "a collection cannot be renamed to its own name");
    Ok(Rename { from, to, drop_target, uuid, target_uuid })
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
