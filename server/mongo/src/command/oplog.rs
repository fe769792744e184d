//! `applyOps`, and the entries of MongoDB's oplog that it takes.

use crate::{
    Request,
    fields::{Field, Fields, Flag, Ignored, read_fields, refuse},
};
use millpond_bson::{
    ArrayBuilder, ArrayRef, DOCUMENT_BYTES_MAX, Document, DocumentBuilder, DocumentRef, Value,
    ValueRef,
};
use millpond_query::{Code, Error, Result};
use std::collections::BTreeMap;

/// An entry of an oplog.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// `i`, `u`, `d`, `c` or `n`.
    pub operation: &'a str,
    /// The collection, or `DATABASE.$cmd`.
    pub namespace: &'a str,
    /// The UUID of the collection.
    pub uuid: Option<[u8; 16]>,
    /// The document, its change, or the command.
    pub object: DocumentRef<'a>,
    /// The `_id` that an update is for.
    pub key: Option<DocumentRef<'a>>,
}

/// Parses `applyOps`. The entries of those within it take their place.
pub fn apply_ops(request: &Request) -> Result<Vec<Entry<'_>>> {
    read_fields!(request.arguments(), {
        "preCondition" => condition: Option<ArrayRef<'_>>,
        "alwaysUpsert" => upserts: Flag,
        "allowAtomic" => _: Ignored<'_>,
        "oplogApplicationMode" => _: Ignored<'_>,
    });
    refuse(condition.is_some() || upserts.0, "'preCondition' or 'alwaysUpsert'")?;
    let mut all = Vec::new();
    add_entries(request.arguments().field("applyOps"), request.value(), &mut all)?;
    Ok(all)
}

fn add_entries<'a>(
    field: Field<'a>,
    entries: ValueRef<'a>,
    all: &mut Vec<Entry<'a>>,
) -> Result<()> {
    for entry in field.read::<ArrayRef<'_>>(Some(entries))? {
        let fields: Fields<'_> = field.nested(entry)?.lenient();
        read_fields!(fields, {
            "op" => operation: &str,
            "ns" => namespace: &str,
            "ui" => uuid: Option<ValueRef<'_>>,
            "o" => object: DocumentRef<'_>,
            "o2" => key: Option<DocumentRef<'_>>,
        });
        match object.first() {
            Some((name, inner)) if operation == "c" && name == "applyOps" => {
                refuse(object.contains_key("prepare"), "an entry of a prepared transaction")?;
                add_entries(field, inner, all)?;
            }
            _ => all.push(Entry {
                operation,
                namespace,
                uuid: uuid.and_then(ValueRef::as_uuid),
                object,
                key,
            }),
        }
    }
    Ok(())
}

fn invalid_diff() -> Error {
    Error::failed_to_parse("the diff of an oplog entry is malformed")
}

/// Applies the `diff` of an update with `$v: 2`. As in MongoDB, a part of it is ignored if the
/// document has another type there, which a later entry has given it.
///
/// ```text
///   of a document: {d: {deleted}, u: {updated}, i: {appended}, sNAME: diff}
///   of an array:   {a: true, l: length, uINDEX: value, sINDEX: diff}
/// ```
pub fn apply_diff(old: DocumentRef<'_>, diff: DocumentRef<'_>) -> Result<Document> {
    apply_to_document(old, diff, DOCUMENT_BYTES_MAX)
}

/// Returns the bytes that are left of `room`. A short diff can lengthen many arrays.
fn left_of(room: usize, used: usize) -> Result<usize> {
    let too_large = || Error::new(Code::BSON_OBJECT_TOO_LARGE, "the document would be too large");
    room.checked_sub(used).ok_or_else(too_large)
}

fn apply_to_document(old: DocumentRef<'_>, diff: DocumentRef<'_>, room: usize) -> Result<Document> {
    let section = |name| {
        let fields = diff.get(name).map_or(Some(DocumentRef::default()), ValueRef::as_document);
        let fields = fields.ok_or_else(invalid_diff)?;
        Ok::<_, Error>((
            fields,
            BTreeMap::from_iter(fields.iter().map(|it| (it.0.as_bytes(), it.1))),
        ))
    };
    let ((_, deleted), (updates, mut updated), (appends, appended)) =
        (section("d")?, section("u")?, section("i")?);
    let nested =
        diff.iter().filter_map(|(name, diff)| Some((name.as_bytes().strip_prefix(b"s")?, diff)));
    let (nested, mut new) = (BTreeMap::from_iter(nested), DocumentBuilder::new());
    for (name, value) in old {
        let (key, room) = (name.as_bytes(), left_of(room, new.byte_len())?);
        match (updated.remove(key), nested.get(key)) {
            _ if deleted.contains_key(key) || appended.contains_key(key) => &mut new,
            (Some(value), _) => new.append(name, value),
            (None, Some(diff)) => new.append(name, apply_to_value(value, *diff, room)?),
            (None, None) => new.append(name, value),
        };
    }
    new.extend(updates.iter().filter(|it| updated.contains_key(it.0.as_bytes())).chain(appends));
    Ok(new.finish())
}

fn apply_to_value(old: ValueRef<'_>, diff: ValueRef<'_>, room: usize) -> Result<Value> {
    let diff = diff.as_document().ok_or_else(invalid_diff)?;
    Ok(match (old, diff.contains_key("a")) {
        (ValueRef::Document(old), false) => apply_to_document(old, diff, room)?.into(),
        (ValueRef::Array(old), true) => apply_to_array(old, diff, room)?,
        _ => old.to_value(),
    })
}

fn apply_to_array(old: ArrayRef<'_>, diff: DocumentRef<'_>, room: usize) -> Result<Value> {
    let mut changes = BTreeMap::new();
    for (name, change) in diff.iter().filter(|it| it.0 != "a" && it.0 != "l") {
        let (kind, index) = name.as_bytes().split_first().ok_or_else(invalid_diff)?;
        let index = std::str::from_utf8(index).ok().and_then(|it| it.parse::<u32>().ok());
        changes.insert(index.ok_or_else(invalid_diff)? as usize, (*kind == b'u', change));
    }
    let needed = changes.last_key_value().map_or(0, |(index, _)| index + 1).max(old.len());
    let length = diff.get("l").map(|it| it.as_i64().and_then(|it| usize::try_from(it).ok()));
    let (mut old, mut new) = (old.iter(), ArrayBuilder::new());
    for index in 0..length.unwrap_or(Some(needed)).ok_or_else(invalid_diff)? {
        let room = left_of(room, new.byte_len())?;
        let value = old.next().unwrap_or(ValueRef::Null);
        match changes.get(&index) {
            Some((true, value)) => new.push(*value),
            Some((false, diff)) => new.push(apply_to_value(value, *diff, room)?),
            None => new.push(value),
        };
    }
    Ok(new.finish().into())
}
