//! Commands that shard collections.

use crate::{
    Request, ensure,
    fields::{Flag, Uuid, read_fields, refuse},
};
use millpond_bson::{Document, DocumentRef};
use millpond_query::{Code, Collator, Result};

/// Parses `enableSharding`, and returns the database.
pub fn enable_sharding(request: &Request) -> Result<&str> {
    read_fields!(request.arguments(), { "primaryShard" => primary: Option<&str> });
    refuse(primary.is_some(), "primaryShard")?;
    request.collection()
}

/// A request to shard a collection.
#[derive(Debug)]
pub struct ShardCollection<'a> {
    /// The namespace of the collection.
    pub namespace: &'a str,
    /// The pattern of the shard key.
    pub key: Document,
    /// The number of shards, unless the server is to choose it.
    pub shards: Option<u64>,
}

/// Parses `shardCollection`.
pub fn shard_collection(request: &Request) -> Result<ShardCollection<'_>> {
    read_fields!(request.arguments(), {
        "key" => key: Document,
        "unique" => unique: Flag,
        "numInitialChunks" => shards: Option<u64>,
        "collation" => collation: Option<Document>,
        "presplitHashedZones" => zones: Flag,
        "timeseries" => time_series: Option<DocumentRef<'_>>,
        "collectionUUID" => uuid: Option<Uuid>,
    });
    refuse(zones.0, "presplitHashedZones")?;
    refuse(time_series.is_some(), "a sharded time series collection")?;
    refuse(uuid.is_some(), "collectionUUID")?;
    ensure!(!unique.0, Code::INVALID_OPTIONS, "a hashed shard key cannot be unique");
    let is_simple = Collator::parse(&collation.unwrap_or_default())?.is_none();
    ensure!(is_simple, Code::BAD_VALUE, "the collation of a shard key must be simple");
    let (namespace, shards) = (request.collection()?, shards.filter(|count| *count > 0));
    Ok(ShardCollection { namespace, key: key.detach(), shards })
}
