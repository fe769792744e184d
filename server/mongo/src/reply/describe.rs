//! Descriptions of the server, its databases and its collections.

use super::{count, with_fields};
use crate::{
    ID_INDEX, STATEMENTS_MAX,
    command::{connection::Hello, options::Kind},
};
use millpond_bson::{DOCUMENT_BYTES_MAX, Document, DocumentBuilder, Value, doc};
use millpond_shard::Totals;

/// The version of MongoDB whose protocol is implemented.
pub const VERSION: &str = "8.0.0";
/// The wire version of [`VERSION`].
const WIRE_VERSION: i32 = 25;
/// Time for which a shard remembers the last retryable write of a session.
pub const SESSION_MINUTES: i32 = 30;
/// The SASL mechanism that drivers choose.
pub const SCRAM: &str = "SCRAM-SHA-256";
/// The part of a message that is reserved for the command around a document.
const COMMAND_OVERHEAD_BYTES: usize = 32 * 1024;

/// Returns the size of the largest document that fits a message.
fn document_bytes_max(message_bytes_max: usize) -> i32 {
    DOCUMENT_BYTES_MAX.min(message_bytes_max.saturating_sub(COMMAND_OVERHEAD_BYTES)) as i32
}

/// Returns the reply to `hello`, without the kind of server. It has no `topologyVersion`, so drivers poll.
pub fn hello(
    hello: &Hello<'_>,
    is_writable: bool,
    connection: u64,
    now_ms: i64,
    message_bytes_max: usize,
) -> DocumentBuilder {
    let role = if hello.is_legacy { "ismaster" } else { "isWritablePrimary" };
    let mut reply = with_fields(&doc! {
        role: is_writable,
        "maxBsonObjectSize": document_bytes_max(message_bytes_max),
        "maxMessageSizeBytes": message_bytes_max as i32,
        "maxWriteBatchSize": STATEMENTS_MAX as i32,
        "localTime": Value::DateTime(now_ms),
        "logicalSessionTimeoutMinutes": SESSION_MINUTES,
        "connectionId": count(connection),
        "minWireVersion": 0,
        "maxWireVersion": WIRE_VERSION,
        "readOnly": false,
    });
    reply.append_some("helloOk", hello.hello_ok.then_some(true));
    // The same for every name, so that it does not reveal which users exist.
    reply.append_some("saslSupportedMechs", hello.lists_mechanisms.then_some([SCRAM]));
    if !hello.compressors.is_empty() {
        let names = hello.compressors.iter().map(|compressor| compressor.name());
        reply.array("compression", |array| array.extend(names));
    }
    reply
}

/// Returns the reply to `buildInfo`.
pub fn build(message_bytes_max: usize) -> Document {
    doc! {
        "version": VERSION,
        // Programs read this without testing for it.
        "gitVersion": "unknown",
        "versionArray": [8, 0, 0, 0],
        "millpond": env!("CARGO_PKG_VERSION"),
        "modules": [],
        "javascriptEngine": "none",
        "bits": usize::BITS as i32,
        "debug": cfg!(debug_assertions),
        "maxBsonObjectSize": document_bytes_max(message_bytes_max),
    }
}

/// Returns the specification of the index on `_id` of a collection with these options.
pub fn id_index(options: &Document) -> Document {
    let mut index = DocumentBuilder::new();
    match options.get("clusteredIndex").and_then(|spec| spec.as_document()) {
        Some(spec) => index.append_all(spec).append("clustered", true),
        None => index.append("v", 2).append("key", doc! {"_id": 1}).append("name", ID_INDEX),
    };
    index.append_some("collation", options.get("collation"));
    index.finish()
}

/// Returns a complete entry of `listCollections`. A collection that is not stored has no `uuid`.
pub fn collection(name: &str, uuid: Option<[u8; 16]>, options: &Document) -> Document {
    let kind = Kind::of(options);
    let is_plain = kind == Kind::Collection;
    let mut entry = DocumentBuilder::new();
    entry.append("name", name).append("type", kind.name()).append("options", options);
    entry.document("info", |info| {
        info.append("readOnly", kind == Kind::View);
        info.append_some("uuid", uuid.filter(|_| is_plain).map(Value::uuid));
    });
    let has_index = is_plain && !options.contains_key("clusteredIndex");
    entry.append_some("idIndex", has_index.then(|| id_index(options)));
    entry.finish()
}

/// Returns the reply to `dbStats`. The sizes of data are those of the documents' BSON. `indexes` are
/// the number and the bytes of the secondary ones.
pub fn database(
    name: &str,
    collections: usize,
    views: usize,
    totals: Totals,
    (indexes, index_bytes): (usize, u64),
    scale: i32,
) -> Document {
    let [size, index_size] = [totals.bytes, index_bytes].map(|it| it as f64 / f64::from(scale));
    doc! {
        "db": name,
        "collections": collections as i64,
        "views": views as i64,
        "objects": totals.documents as i64,
        "avgObjSize": totals.bytes as f64 / totals.documents.max(1) as f64,
        "dataSize": size,
        "storageSize": size,
        "indexes": (collections + indexes) as i64,
        "indexSize": index_size,
        "totalSize": size + index_size,
        "scaleFactor": i64::from(scale),
    }
}
