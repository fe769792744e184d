//! Commands that shard collections.

use crate::{
    Request, ensure,
    fields::{Flag, Uuid, read_fields, refuse},
};
use millpond_bson::{ArrayRef, Document, DocumentRef, Number, ValueRef};
use millpond_query::{Code, Collator, Error, Result};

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
    /// Whether the key gets a unique index.
    pub is_unique: bool,
}

/// Parses `shardCollection` and `reshardCollection`.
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
    let is_hashed = key.iter().any(|(_, kind)| kind.as_str().is_some());
    ensure!(!unique.0 || !is_hashed, Code::INVALID_OPTIONS, "a hashed shard key cannot be unique");
    let is_simple = Collator::parse(&collation.unwrap_or_default())?.is_none();
    ensure!(is_simple, Code::BAD_VALUE, "the collation of a shard key must be simple");
    let (namespace, shards) = (request.collection()?, shards.filter(|count| *count > 0));
    // The catalog compares patterns by their bytes.
    let canonical =
        |kind: ValueRef<'_>| if kind.as_i32() == Some(1) { 1.into() } else { kind.to_value() };
    let key = key.iter().map(|(path, kind)| (path, canonical(kind))).collect();
    Ok(ShardCollection { namespace, key, shards, is_unique: unique.0 })
}

/// A shard of a collection, which MongoDB calls a chunk.
#[derive(Debug)]
pub enum Chunk {
    /// The one with this number, which `listChunks` shows. MongoDB has no such field.
    Number(u32),
    /// The one that owns the key of this document.
    Owner(Document),
}

fn chunk(number: Option<u64>, owner: Option<Document>) -> Result<Chunk> {
    match (number.map(u32::try_from), owner) {
        (Some(Ok(number)), None) => Ok(Chunk::Number(number)),
        (None, Some(owner)) => Ok(Chunk::Owner(owner.detach())),
        _ => Err(Error::bad_value("the command needs either a key of the chunk or its number")),
    }
}

/// Parses `split`. Returns the namespace, the chunk, and the document at which its upper part begins.
pub fn split(request: &Request) -> Result<(&str, Chunk, Option<Document>)> {
    read_fields!(request.arguments(), {
        "find" => find: Option<Document>,
        "middle" => middle: Option<Document>,
        "chunk" => number: Option<u64>,
    });
    ensure!(find.is_none() || middle.is_none(), Code::BAD_VALUE, "'find' excludes 'middle'");
    Ok((request.collection()?, chunk(number, find.or_else(|| middle.clone()))?, middle))
}

/// Neighbouring chunks.
#[derive(Debug)]
pub enum Chunks {
    /// Those from a lower to an upper bound.
    Between([Document; 2]),
    /// Those from one number to another, in the order of their keys.
    Numbers([u32; 2]),
}

/// Parses `mergeChunks`. Returns the namespace and the chunks.
pub fn merge_chunks(request: &Request) -> Result<(&str, Chunks)> {
    read_fields!(request.arguments(), {
        "bounds" => bounds: Option<ArrayRef<'_>>,
        "chunks" => numbers: Option<ArrayRef<'_>>,
    });
    fn pair<T>(all: ArrayRef<'_>, read: impl Fn(ValueRef<'_>) -> Option<T>) -> Option<[T; 2]> {
        all.iter().take(3).map(read).collect::<Option<Vec<_>>>()?.try_into().ok()
    }
    let chunks = match (bounds, numbers) {
        (Some(all), None) => {
            pair(all, |it| Some(it.as_document()?.to_document())).map(Chunks::Between)
        }
        (None, Some(all)) => pair(all, |it| u32::try_from(it.as_i64()?).ok()).map(Chunks::Numbers),
        _ => None,
    };
    let invalid =
        || Error::bad_value("mergeChunks needs either two 'bounds' or two numbers of 'chunks'");
    Ok((request.collection()?, chunks.ok_or_else(invalid)?))
}

/// A request to move a chunk.
#[derive(Debug)]
pub struct MoveChunk<'a> {
    /// The namespace of the collection.
    pub namespace: &'a str,
    /// The chunk.
    pub chunk: Chunk,
    /// The node that is to lead it.
    pub node: Option<u64>,
    /// The core that is to own it. MongoDB has no such field.
    pub core: Option<u16>,
}

/// Parses `moveChunk`.
pub fn move_chunk(request: &Request) -> Result<MoveChunk<'_>> {
    read_fields!(request.arguments(), {
        "find" => find: Option<Document>,
        "chunk" => number: Option<u64>,
        "to" => to: Option<&str>,
        "core" => core: Option<u64>,
    });
    ensure!(to.is_some() || core.is_some(), Code::BAD_VALUE, "moveChunk needs 'to' or 'core'");
    let node = to.map(node_of);
    let core =
        core.map(|it| u16::try_from(it).map_err(|_| Error::bad_value("there is no such core")));
    let (node, core) = (node.transpose()?, core.transpose()?);
    Ok(MoveChunk { namespace: request.collection()?, chunk: chunk(number, find)?, node, core })
}

fn node_of(name: &str) -> Result<u64> {
    let unknown = || Error::bad_value("a shard has a name from listShards, such as node2");
    name.strip_prefix("node").and_then(|id| id.parse().ok()).ok_or_else(unknown)
}

/// Parses `addShardToZone` and `removeShardFromZone`. Returns the node and the zone.
pub fn zone_member(request: &Request) -> Result<(u64, &str)> {
    read_fields!(request.arguments(), { "zone" => zone: &str });
    Ok((node_of(request.collection()?)?, zone))
}

/// Parses `updateZoneKeyRange`. Returns the namespace, the bounds, and the zone unless it is removed.
pub fn zone_range(request: &Request) -> Result<(&str, [Document; 2], Option<&str>)> {
    read_fields!(request.arguments(), {
        "min" => min: Document,
        "max" => max: Document,
        "zone" => zone: Option<&str>,
    });
    Ok((request.collection()?, [min.detach(), max.detach()], zone))
}

/// The settings that `configureBalancer` changes. MongoDB has no such command.
#[derive(Debug)]
pub struct BalancerSettings {
    /// Whether shards are split and merged.
    pub splits: Option<bool>,
    /// The load from which a core is busy, from 0 to 100.
    pub busy_percent: Option<f64>,
    /// The size at which a shard is split.
    pub split_bytes: Option<u64>,
    /// The time after which a silent node is replaced.
    pub repair_after_ms: Option<u64>,
    /// The rate of copies.
    pub copy_bytes_per_s: Option<u64>,
}

/// Parses `configureBalancer`.
pub fn configure_balancer(request: &Request) -> Result<BalancerSettings> {
    read_fields!(request.arguments(), {
        "splits" => splits: Option<bool>,
        "busyPercent" => busy: Option<Number>,
        "splitBytes" => split_bytes: Option<u64>,
        "repairAfterMs" => repair_after_ms: Option<u64>,
        "copyBytesPerSecond" => copy_bytes_per_s: Option<u64>,
    });
    let busy_percent = busy.map(Number::to_f64);
    Ok(BalancerSettings { splits, busy_percent, split_bytes, repair_after_ms, copy_bytes_per_s })
}

/// Parses `listChunks` or `listRoutes`, and returns the namespace.
pub fn list_chunks(request: &Request) -> Result<&str> {
    super::diagnostic::no_arguments(request)?;
    request.collection()
}
