//! Lists collections, queries and edits documents, and runs MongoDB's commands.
//!
//! A field that is too long to show is replaced by `{"$omitted": BYTES}`. An edit keeps the stored
//! bytes of each field whose text it has not changed: also of those, and of invalid UTF-8.

use super::listing::{Selection, optional};
use crate::{
    failure::{Failure, Result},
    session::Caller,
};
use axum::{Json, http::StatusCode};
use base64::{Engine, prelude::BASE64_STANDARD};
use futures_util::future::join_all;
use millpond_bson::{
    Document, DocumentBuilder, DocumentRef, ValueRef, doc,
    json::{self, Mode},
};
use millpond_client::{Client, Collection, Cursor, bson, collection::WriteResult};
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Documents of a page.
const PAGE_DOCUMENTS: i64 = 20;
/// The size of the fields that are shown of a document in a list, and in the editor.
const LIST_BYTES: usize = 16 << 10;
const EDITOR_BYTES: usize = 512 << 10;
const OMITTED: &str = "$omitted";

/// Parses Extended JSON. An empty text is an empty document.
fn parse(text: &str) -> Result<Document> {
    if text.is_empty() { Ok(doc! {}) } else { json::parse_document(text).map_err(Failure::invalid) }
}

/// Parses Extended JSON into the client's type of documents.
fn parse_for_client(text: &str) -> Result<bson::Document> {
    bson::Document::from_reader(parse(text)?.as_bytes()).map_err(Failure::invalid)
}

/// Runs a write without decoding its documents.
pub(super) async fn write(collection: &Collection, command: Document) -> Result<WriteResult> {
    let command = bson::RawDocumentBuf::from_bytes(command.as_bytes().to_vec());
    Ok(collection.run_write(command.map_err(Failure::invalid)?).await?)
}

pub(super) async fn next(cursor: &mut Cursor<bson::Document>) -> Result<Option<Document>> {
    cursor.try_next_bytes().await?.map(Document::from_bytes).transpose().map_err(Failure::invalid)
}

#[derive(Deserialize)]
pub(super) struct Command {
    database: String,
    command: String,
}

/// Runs a command. Returns its reply as relaxed Extended JSON, and as canonical text.
pub(super) async fn command(Caller(client): Caller, Json(request): Json<Command>) -> Result {
    let reply = client.run_command(&request.database, parse_for_client(&request.command)?).await?;
    let reply = reply.to_vec().map_err(Failure::invalid)?;
    let reply = Document::from_bytes(reply).map_err(Failure::invalid)?;
    let relaxed: Value =
        serde_json::from_str(&json::to_string(&reply, Mode::Relaxed)).map_err(Failure::invalid)?;
    Ok(Json(json!({ "reply": relaxed, "text": json::to_string(&reply, Mode::Canonical) })))
}

pub(super) async fn collections(
    Caller(client): Caller,
    Json(selection): Json<Selection>,
) -> Result {
    let topics = client.admin().placement(false).await?.topics;
    let names = topics.into_iter().map(|topic| topic.collection).filter(|name| !name.is_empty());
    let page = selection.apply(names.collect(), String::as_str);
    let rows = page.rows.iter().map(async |name| {
        let stats = stats(&client, name).await.unwrap_or_default();
        let number = |field| stats.get_i64(field).or(stats.get_i32(field).map(i64::from)).ok();
        json!({
            "name": name, "documents": number("count"), "bytes": number("size"),
            "indexes": number("nindexes"),
        })
    });
    Ok(Json(json!({ "rows": join_all(rows).await, "total": page.total })))
}

async fn stats(client: &Client, namespace: &str) -> Option<bson::Document> {
    let (database, name) = namespace.split_once('.')?;
    optional(client.run_command(database, bson::doc! {"collStats": name})).await
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Query {
    namespace: String,
    filter: String,
    sort: String,
    projection: String,
    skip: u64,
}

impl Query {
    /// Runs the query. A `limit` of 0 is none.
    pub(super) async fn open(&self, client: &Client, limit: i64) -> Result<Cursor<bson::Document>> {
        let collection = client.collection(&self.namespace);
        let find = collection.find(parse_for_client(&self.filter)?).skip(self.skip).limit(limit);
        Ok(find
            .sort(parse_for_client(&self.sort)?)
            .projection(parse_for_client(&self.projection)?)
            .await?)
    }
}

pub(super) async fn find(Caller(client): Caller, Json(query): Json<Query>) -> Result {
    let (mut cursor, mut rows) = (query.open(&client, PAGE_DOCUMENTS + 1).await?, Vec::new());
    // A projection can give a result the `_id` of another document.
    let keeps_id = parse(&query.projection)?.iter().all(|(name, value)| {
        !name.as_bytes().starts_with(b"_id.")
            && (name != "_id" || value.is_number() || value.as_bool().is_some())
    });
    while let Some(document) = next(&mut cursor).await? {
        let id = document.get("_id").filter(|id| keeps_id && id.byte_len() <= LIST_BYTES);
        rows.push(json!({
            "id": id.map(|id| json::to_string(id, Mode::Canonical)),
            "text": json::to_string(&abridge(&document, LIST_BYTES), Mode::Canonical),
            "bytes": document.byte_len(),
        }));
    }
    let has_more = rows.len() > PAGE_DOCUMENTS as usize;
    rows.truncate(PAGE_DOCUMENTS as usize);
    Ok(Json(json!({ "rows": rows, "hasMore": has_more })))
}

/// Returns about `bytes_max` of a document. If even the names of its fields exceed that, it ends
/// with a field `$omitted`.
fn abridge(document: &Document, bytes_max: usize) -> Document {
    let mut short = DocumentBuilder::new();
    for (name, value) in document.iter() {
        if short.byte_len() + name.as_bytes().len() > 2 * bytes_max {
            short.append(OMITTED, document.byte_len() as i64);
            break;
        } else if value.byte_len() > 16 && short.byte_len() + value.byte_len() > bytes_max {
            short.append(name, doc! {OMITTED: value.byte_len() as i32});
        } else {
            short.append(name, value);
        }
    }
    short.finish()
}

/// Returns `edited` with the stored value of each field that the editor has left as it was shown.
fn restore(stored: &Document, edited: &Document) -> Result<Document> {
    if edited.iter().any(|(name, _)| name.as_bytes().starts_with(b"$")) {
        return Err(Failure::invalid("the name of a field starts with $"));
    }
    merge(stored.view(), abridge(stored, EDITOR_BYTES).view(), edited.view())
}

fn merge(
    stored: DocumentRef<'_>,
    shown: DocumentRef<'_>,
    edited: DocumentRef<'_>,
) -> Result<Document> {
    let text = |value: ValueRef<'_>| json::to_string(value, Mode::Canonical);
    let pairs = shown.iter().zip(stored.iter());
    let before = BTreeMap::from_iter(
        pairs.map(|((name, shown), stored)| (name.to_str_lossy(), (shown, stored))),
    );
    let mut merged = DocumentBuilder::new();
    for (name, value) in edited.iter() {
        let new_text = text(value);
        match (before.get(&name.to_str_lossy()).copied(), value) {
            (Some((shown, (name, stored))), _) if text(shown) == new_text => {
                merged.append(name, stored)
            }
            _ if new_text.contains(&format!("{{\"{OMITTED}\":")) => {
                return Err(Failure::invalid("an omitted field cannot be changed or moved"));
            }
            (Some((_, (name, ValueRef::Document(old)))), ValueRef::Document(new)) => {
                merged.append(name, merge(old, old, new)?)
            }
            (Some((_, (_, stored))), ValueRef::Array(_)) if has_dollar_name(stored) => {
                // Its text would be read back as Extended JSON, such as a date.
                let why =
                    "an array with a field that starts with $ can be changed only by a driver";
                return Err(Failure::invalid(why));
            }
            _ => merged.append(name, value),
        };
    }
    Ok(merged.finish())
}

fn has_dollar_name(value: ValueRef<'_>) -> bool {
    let fields = value.as_document().or_else(|| Some(value.as_array()?.as_document()));
    fields.is_some_and(|fields| {
        fields.iter().any(|(name, value)| name.starts_with(b"$") || has_dollar_name(value))
    })
}

fn version(document: &Document) -> String {
    BASE64_STANDARD.encode(digest(&SHA256, document.as_bytes()))
}

/// One document.
#[derive(Deserialize)]
pub(super) struct Identity {
    namespace: String,
    id: String,
}

impl Identity {
    fn filter(&self) -> Result<Document> {
        Ok(doc! {"_id": {"$eq": json::parse(&self.id).map_err(Failure::invalid)?}})
    }

    async fn read(&self, collection: &Collection) -> Result<Document> {
        let filter =
            bson::Document::from_reader(self.filter()?.as_bytes()).map_err(Failure::invalid)?;
        let mut cursor = collection.find(filter).limit(2).await?;
        let found = next(&mut cursor).await?;
        if next(&mut cursor).await?.is_some() {
            return Err(Failure::invalid(
                "several documents have this _id: change them with a driver",
            ));
        }
        found.ok_or_else(|| Failure::not_found("the document no longer exists"))
    }
}

pub(super) async fn get(Caller(client): Caller, Json(identity): Json<Identity>) -> Result {
    let document = identity.read(&client.collection(&identity.namespace)).await?;
    let shown = abridge(&document, EDITOR_BYTES);
    if shown.len() != document.len() {
        return Err(Failure::invalid("the document has too many fields for the editor"));
    }
    Ok(Json(
        json!({ "text": json::to_string(&shown, Mode::Canonical), "version": version(&document) }),
    ))
}

#[derive(Deserialize)]
pub(super) struct Edit {
    #[serde(flatten)]
    identity: Identity,
    /// The version that the editor has shown.
    version: String,
    text: String,
}

/// Replaces a document, unless it has changed since the editor was opened.
pub(super) async fn replace(Caller(client): Caller, Json(edit): Json<Edit>) -> Result {
    let (edited, edit) = (&parse(&edit.text)?, &edit);
    let replace = |transaction: millpond_client::Transaction| async move {
        let collection = transaction.collection(&edit.identity.namespace);
        let stored = edit.identity.read(&collection).await?;
        if version(&stored) != edit.version {
            let message = "the document has changed since you opened it";
            return Err(Failure::new(StatusCode::CONFLICT, message, "open it again"));
        }
        let replacement = restore(&stored, edited)?;
        let update = doc! {"q": edit.identity.filter()?, "u": replacement};
        let written =
            write(&collection, doc! {"update": collection.name(), "updates": [update]}).await?;
        check(&written)
    };
    client.transaction(replace).await?;
    Ok(Json(json!({})))
}

pub(super) async fn delete(Caller(client): Caller, Json(identity): Json<Identity>) -> Result {
    let collection = client.collection(&identity.namespace);
    identity.read(&collection).await?;
    let delete = doc! {"q": identity.filter()?, "limit": 1};
    check(&write(&collection, doc! {"delete": collection.name(), "deletes": [delete]}).await?)?;
    Ok(Json(json!({})))
}

fn check(written: &WriteResult) -> Result<()> {
    written.write_errors.first().map_or(Ok(()), |error| Err(Failure::invalid(&error.message)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edit_keeps_omitted_fields_and_invalid_text() {
        let with = |count: i32| {
            let big = "x".repeat(EDITOR_BYTES);
            let document = doc! {"_id": 1, "big": big, "in": {"bad": "@", "count": count}};
            let bytes =
                document.as_bytes().windows(2).position(|pair| pair == b"@\0").expect("valid");
            let mut damaged = document.as_bytes().to_vec();
            damaged[bytes] = 0xff;
            Document::from_bytes(damaged).expect("valid")
        };
        let shown = json::to_string(&abridge(&with(7), EDITOR_BYTES), Mode::Canonical);
        assert!(shown.len() < 200, "{shown}");
        let edited = parse(&shown.replace("\"7\"", "\"8\"")).expect("valid");
        assert!(restore(&with(7), &edited).expect("valid").as_bytes() == with(8).as_bytes());
        let moved = doc! {"_id": 1, "nested": [edited.get("big").expect("valid")]};
        assert!(restore(&with(7), &moved).is_err());
        let lookalike = doc! {"_id": 1, "list": [{"$date": "2026-01-01T00:00:00Z"}]};
        assert!(restore(&lookalike, &doc! {"_id": 1, "list": [7]}).is_err());
    }
}
