//! Commands that check data, and that act on the files and connections of a node.

use crate::{
    Request, ensure,
    fields::{Flag, read_fields, refuse},
};
use millpond_bson::{Document, ValueRef};
use millpond_query::{Code, Error, Result};

/// The port of an address without one.
const DEFAULT_PORT: u16 = 27017;
/// Maximum fields of a key.
const KEY_FIELDS_MAX: usize = 32;

/// Checks `fsync`.
pub fn fsync(request: &Request) -> Result<()> {
    const TIMEOUT: &str = "fsyncLockAcquisitionTimeoutMillis";
    read_fields!(request.arguments(), {
        "lock" => lock: Flag,
        "fsyncLockAcquisitionTimeoutMillis" => timeout: Option<ValueRef<'_>>,
    });
    match timeout {
        None | Some(ValueRef::Int32(_)) => refuse(lock.0, "locking the server against writes"),
        Some(other) => Err(request.arguments().field(TIMEOUT).mismatch(other, "an int")),
    }
}

/// Checks `logRotate`.
pub fn log_rotate(request: &Request) -> Result<()> {
    read_fields!(request.arguments(), { "logRotate" => log: ValueRef<'_> });
    let is_valid = log.is_number() || log.as_bool().is_some() || log.as_str().is_some();
    ensure!(is_valid, Code::TYPE_MISMATCH, "logRotate takes 1 or the name of a log");
    let is_known = log.as_str().is_none_or(|name| name == "server");
    ensure!(is_known, Code::NO_SUCH_KEY, "the only log is 'server'");
    Ok(())
}

/// Parses `dropConnections`, and returns the hosts and ports.
pub fn drop_connections(request: &Request) -> Result<Vec<(&str, u16)>> {
    read_fields!(request.arguments(), { "hostAndPort" => addresses: Vec<Option<&str>> });
    let invalid = || Error::failed_to_parse("an address must be HOST, HOST:PORT or [IPV6]:PORT");
    addresses.into_iter().flatten().map(|it| host_and_port(it).ok_or_else(invalid)).collect()
}

fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, rest) = match address.strip_prefix('[') {
        Some(bracketed) => bracketed.split_once(']')?,
        None => address.split_at(address.find(':').unwrap_or(address.len())),
    };
    let port = if rest.is_empty() { DEFAULT_PORT } else { rest.strip_prefix(':')?.parse().ok()? };
    (!host.is_empty() && port != 0).then_some((host, port))
}

/// Parses `validate`, and returns whether only the metadata is checked.
pub fn validate(request: &Request) -> Result<bool> {
    let is_set = |name| request.body().get(name).is_some_and(|value| value.is_truthy());
    let repairs = is_set("repair") || is_set("fixMultikey");
    let checks_bson = is_set("checkBSONConformance");
    let reads_data = repairs || checks_bson || is_set("full") || is_set("background");
    let invalid = Code::INVALID_OPTIONS;
    ensure!(!(is_set("metadata") && reads_data), invalid, "'metadata' excludes other options");
    ensure!(!(repairs && checks_bson), invalid, "'checkBSONConformance' excludes repairs");
    refuse(repairs, "repairing a collection")?;
    Ok(is_set("metadata"))
}

/// Parses `dbHash`, and returns the collections; none stands for all.
pub fn db_hash(request: &Request) -> Result<Vec<&str>> {
    let Some(names @ ValueRef::Array(_)) = request.body().get("collections") else {
        return Ok(Vec::new());
    };
    let names = request.arguments().field("collections").read(Some(names));
    names.map_err(|error| Error::bad_value(error.message.as_str()))
}

/// Parses `filemd5`, and returns the prefix of the bucket's collections.
pub fn file_md5(request: &Request) -> Result<&str> {
    read_fields!(request.arguments(), { "root" => root: Option<&str> });
    Ok(root.unwrap_or("fs"))
}

/// The arguments of `dataSize`.
#[derive(Debug)]
pub struct DataSize<'a> {
    /// The collection with its database.
    pub namespace: &'a str,
    /// The first key and the key after the last one, whose fields are the same and ascend.
    pub range: Option<(Document, Document)>,
    /// The `estimate` option. The result is exact in any case.
    pub is_estimate: bool,
}

/// Parses `dataSize`.
pub fn data_size(request: &Request) -> Result<DataSize<'_>> {
    read_fields!(request.arguments(), {
        "keyPattern" => pattern: Option<Document>,
        "min" => min: Option<Document>,
        "max" => max: Option<Document>,
        "estimate" => estimate: Flag,
    });
    let namespace = request.arguments().field(request.name()).read(Some(request.value()))?;
    ensure!(min.is_some() == max.is_some(), Code::BAD_VALUE, "give both 'min' and 'max', or none");
    let range = min.zip(max);
    if let Some((min, max)) = &range {
        let is_same = |other: &Document| other.iter().map(|it| it.0).eq(min.iter().map(|it| it.0));
        let fits = min.iter().nth(KEY_FIELDS_MAX).is_none() && is_same(max);
        let fits = fits && pattern.as_ref().is_none_or(is_same);
        ensure!(fits, Code::BAD_VALUE, "'min', 'max' and 'keyPattern' must have the same fields");
        let ascends = |order: ValueRef<'_>| order.as_f64().is_some_and(|it| it > 0.0);
        let is_plain = pattern.is_none_or(|pattern| pattern.iter().all(|it| ascends(it.1)));
        refuse(!is_plain, "a range of descending or hashed keys")?;
    }
    Ok(DataSize { namespace, range, is_estimate: estimate.0 })
}

/// The arguments of `splitVector`.
#[derive(Debug)]
pub struct SplitVector<'a> {
    /// The full name of the collection.
    pub namespace: &'a str,
    /// The fields of the keys.
    pub pattern: Document,
    /// The first key, and the one after the last.
    pub range: Option<(Document, Document)>,
    /// The size of a part; `None` for two halves.
    pub part_bytes: Option<u64>,
    /// The most keys to return.
    pub keys_max: u64,
}

/// Parses `splitVector`.
pub fn split_vector(request: &Request) -> Result<SplitVector<'_>> {
    read_fields!(request.arguments(), {
        "keyPattern" => pattern: Document,
        "min" => min: Option<Document>,
        "max" => max: Option<Document>,
        "force" => halves: Flag,
        "maxChunkSize" => mebibytes: Option<u64>,
        "maxChunkSizeBytes" => bytes: Option<u64>,
        "maxSplitPoints" => keys_max: Option<u64>,
    });
    let [min, max] = [min, max].map(|key| key.filter(|key| !key.is_empty()));
    ensure!(
        min.is_some() == max.is_some(),
        Code::BAD_VALUE,
        "give both 'min' and 'max', or neither"
    );
    ensure!(!pattern.is_empty(), Code::BAD_VALUE, "'keyPattern' cannot be empty");
    let part_bytes = mebibytes.map(|it| it.saturating_mul(1 << 20)).or(bytes).filter(|_| !halves.0);
    ensure!(
        halves.0 || part_bytes > Some(0),
        Code::INVALID_OPTIONS,
        "give 'maxChunkSize' or 'force'"
    );
    let namespace = request.arguments().field("splitVector").read(Some(request.value()))?;
    let keys_max = keys_max.filter(|it| *it > 0).unwrap_or(u64::MAX);
    Ok(SplitVector { namespace, pattern, range: min.zip(max), part_bytes, keys_max })
}
