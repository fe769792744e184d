//! The key and the value of one change, in each format.

use crate::{
    error::Malformed,
    record::{Change, ChangeKind},
    time::CommitTime,
};
use millpond_batch::Builder;
use millpond_bson::{
    Array, Document, DocumentRef, Error, StrRef, ValueRef, doc,
    json::{self, Mode},
};
use millpond_query::complete_description;

/// The largest key and value of a record together. Holds 16 MiB of binary data as base64.
pub const RECORD_BYTES_MAX: usize = 22 << 20;

/// The name of the header of a record whose document is left out.
pub const ERROR_HEADER: &str = "millpond.error";
const TOO_LARGE: &str = "the document is too large for JSON; set documents.format=bson";

/// Bytes of JSON per stored byte, at most. The worst case is an `_id` of empty regular expressions,
/// escaped twice in both key and value.
const GROWTH_MAX: usize = 20;
/// Bytes of a Debezium event without its documents, at most.
const ENVELOPE_BYTES_MAX: usize = 2048;

/// How consumers receive a change.
#[derive(Clone, Debug)]
pub enum Format {
    /// The document as relaxed Extended JSON, or a tombstone.
    Json,
    /// The document as stored, or a tombstone.
    Bson,
    /// An event of Debezium's MongoDB connector, as JSON without a schema.
    Debezium {
        /// The name of the database.
        database: String,
        /// The name of the collection.
        collection: String,
    },
}

/// A record for consumers. The next record reuses its memory.
#[derive(Default)]
pub(super) struct Rendered {
    key: Vec<u8>,
    /// Empty for a tombstone.
    value: Vec<u8>,
    error: Option<&'static str>,
}

impl Rendered {
    pub(super) fn append_to(&self, batch: &mut Builder, timestamp: i64) {
        let value = Some(&self.value[..]).filter(|value| !value.is_empty());
        let header = self.error.map(|error| (ERROR_HEADER, Some(error)));
        batch.append(timestamp, Some(&self.key), value, header.as_slice());
    }
}

impl Format {
    /// Returns an upper bound of the size of a change's key and value.
    pub(super) fn bytes_max(&self, change: &Change) -> usize {
        let bytes = match self {
            Self::Bson => change.bytes_max() + GROWTH_MAX * change.key.len(),
            // The description repeats values of the document.
            Self::Debezium { .. } if change.description.is_some() => {
                2 * GROWTH_MAX * change.bytes_max() + ENVELOPE_BYTES_MAX
            }
            _ => GROWTH_MAX * change.bytes_max() + ENVELOPE_BYTES_MAX,
        };
        bytes.min(RECORD_BYTES_MAX)
    }

    /// Writes a change to `out`, and returns whether its key and value fit into `room` bytes.
    ///
    /// A document that would fit no response is replaced by its `_id` and an error. A null value
    /// would make consumers delete it.
    pub(super) fn render(
        &self,
        change: &Change,
        room: usize,
        out: &mut Rendered,
    ) -> Result<bool, Malformed> {
        let document = change.document.as_ref().or(change.deleted_id.as_ref());
        let id =
            document.and_then(|document| document.get("_id")).ok_or(Malformed("change: no _id"))?;
        out.error = None;
        let fits = self.write(id, change, room.min(RECORD_BYTES_MAX), out).is_ok();
        if fits || room < RECORD_BYTES_MAX {
            return Ok(fits);
        }
        if change.description.is_some() {
            return self.render(&Change { description: None, ..change.clone() }, room, out);
        }
        out.error = Some(TOO_LARGE);
        let document = Some(doc! { "_id": id, "$error": TOO_LARGE });
        // A shard accepts no `_id` that could exceed the limit.
        self.write(id, &Change { document, ..change.clone() }, RECORD_BYTES_MAX, out)
            .map_err(|_| Malformed("change: the _id is too large"))?;
        Ok(true)
    }

    fn write(
        &self,
        id: ValueRef<'_>,
        change: &Change,
        bytes_max: usize,
        out: &mut Rendered,
    ) -> Result<(), Error> {
        self.write_key(id, bytes_max, &mut out.key)?;
        let (out, bytes_max) = (&mut out.value, bytes_max - out.key.len());
        out.clear();
        match (self, &change.document) {
            (Self::Json | Self::Bson, None) => {}
            (Self::Json, Some(document)) => set_json(out, document.into(), bytes_max)?,
            (Self::Bson, Some(document)) if document.byte_len() <= bytes_max => {
                out.extend_from_slice(document.as_bytes())
            }
            (Self::Bson, Some(_)) => return Err(Error::TooLong { bytes_max }),
            (Self::Debezium { database, collection }, document) => {
                if let Some(document) = document {
                    set_json(out, document.into(), bytes_max)?;
                }
                let after = document.is_some().then_some(StrRef::from(&out[..]));
                let event = debezium_event(change, after, database, collection);
                set_json(out, (&event).into(), bytes_max)?;
            }
        }
        Ok(())
    }

    fn write_key(
        &self,
        id: ValueRef<'_>,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), Error> {
        out.clear();
        json::write(out, id, Mode::Normalized, bytes_max)?;
        if let Self::Debezium { .. } = self {
            let key = doc! { "id": StrRef::from(&out[..]) };
            set_json(out, (&key).into(), bytes_max)?;
        }
        Ok(())
    }
}

fn set_json(out: &mut Vec<u8>, value: ValueRef<'_>, bytes_max: usize) -> Result<(), Error> {
    out.clear();
    json::write(out, value, Mode::Relaxed, bytes_max)
}

fn debezium_event(
    change: &Change,
    after: Option<StrRef<'_>>,
    database: &str,
    collection: &str,
) -> Document {
    let operation = match change.kind {
        ChangeKind::Insert => "c",
        ChangeKind::Delete => "d",
        _ => "u",
    };
    let time = change.commit_time();
    let update = change.description.as_ref().zip(change.document.as_ref());
    let description = update.map(|(stored, after)| complete_description(stored, after));
    doc! {
        "before": null,
        "after": after,
        "updateDescription": description.as_ref().map(debezium_description),
        "source": {
            "connector": "mongodb",
            "name": "millpond",
            "ts_ms": time.ms(),
            "snapshot": "false",
            "db": database,
            "collection": collection,
            // Debezium's `ord` is an int32. This is the counter within the millisecond.
            "ord": time.0.wrapping_sub(CommitTime::from_ms(time.ms()).0) as i32,
        },
        "op": operation,
        "ts_ms": time.ms(),
        "transaction": null,
    }
}

/// Converts MongoDB's update description: fields become JSON text, and empty lists become null.
fn debezium_description(description: &Document) -> Document {
    let list = |name| description.get(name)?.as_array().filter(|items| !items.is_empty());
    let truncation =
        |item: DocumentRef<'_>| doc! { "field": item.get("field"), "size": item.get("newSize") };
    let truncated: Option<Array> = list("truncatedArrays")
        .map(|items| items.iter().filter_map(ValueRef::as_document).map(truncation).collect());
    let updated =
        description.get("updatedFields").map(|fields| json::to_string(fields, Mode::Relaxed));
    doc! {
        "removedFields": list("removedFields"),
        "updatedFields": updated,
        "truncatedArrays": truncated,
    }
}
