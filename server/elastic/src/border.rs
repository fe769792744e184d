//! Chooses the keys at which shards begin.

use crate::copy::{Shards, refuse, scan_of};
use bytes::Bytes;
use millpond_bson::{Document, ValueRef};
use millpond_metadata::catalog::{BORDER_BYTES_MAX, Keys, NewShard};
use millpond_query::{Code, KeyRange};
use millpond_router::{DocumentError, Result};
use millpond_shard::{
    PlanRequest, Scan,
    key::{ShardKey, placement_key},
};

/// The documents that are sampled for a border, at least. Each half then has 40 to 60 % in 19 of 20
/// cases.
const SAMPLE: usize = 100;

/// Returns the names of the fields that place a document.
pub(crate) fn names_of(shard_key: Option<&ShardKey>) -> Vec<String> {
    match shard_key.map(|key| (key.hashed(), key.fields())) {
        None => vec!["_id".into()],
        Some((Some(hashed), _)) => vec![hashed.to_string()],
        Some((None, all)) => all.iter().map(ToString::to_string).collect(),
    }
}

/// Returns the key of a bound from a client.
pub(crate) fn key_of(shard_key: Option<&ShardKey>, bound: &Document) -> Result<Bytes> {
    let is_all =
        |end: ValueRef<'_>| !bound.is_empty() && bound.iter().all(|(_, value)| value == end);
    Ok(match shard_key {
        _ if is_all(ValueRef::MinKey) => Keys::ALL.start,
        _ if is_all(ValueRef::MaxKey) => Keys::ALL.end,
        Some(key) => key.key_of_bound(bound)?.into(),
        None if bound.contains_key("_id") => placement_key(None, bound)?.into(),
        None => {
            return Err(DocumentError::failed(Code::SHARD_KEY_NOT_FOUND, "the key lacks '_id'"));
        }
    })
}

/// Returns a shard that begins at a bound from a client.
pub(crate) fn at_bound(shard_key: Option<&ShardKey>, bound: &Document) -> Result<NewShard> {
    let names = names_of(shard_key);
    let values = names.iter().map(|name| bound.get(name.as_str()).unwrap_or(ValueRef::Null));
    Ok(shard_at(shard_key, key_of(shard_key, bound)?, values))
}

fn at_document(shard_key: Option<&ShardKey>, document: &Document) -> Result<NewShard> {
    let values = shard_key.map(|key| key.values(document)).transpose()?;
    let values = values.unwrap_or_else(|| Vec::from_iter(document.get("_id")));
    Ok(shard_at(shard_key, placement_key(shard_key, document)?.into(), values.into_iter()))
}

fn shard_at<'a>(
    shard_key: Option<&ShardKey>,
    start: Bytes,
    values: impl Iterator<Item = ValueRef<'a>>,
) -> NewShard {
    let names = names_of(shard_key);
    let min = Document::from_iter(names.iter().map(String::as_str).zip(values)).into_bytes();
    let is_hash = shard_key.is_some_and(|key| key.hashed().is_some());
    NewShard { start, min: if is_hash { Bytes::new() } else { min }, ..NewShard::default() }
}

/// Returns shards that would begin at some documents of a shard, which are spread evenly.
pub(crate) async fn sample(
    shards: Shards<'_>,
    number: u32,
    shard_key: Option<&ShardKey>,
) -> Result<Vec<NewShard>> {
    let request = PlanRequest { sample: Some(SAMPLE as u64), ..PlanRequest::default() };
    let access = shards.call(number, &request).await?.access;
    let mut scan = scan_of(access.id_ranges().map_or_else(|| vec![KeyRange::all()], <[_]>::to_vec));
    // If the shard cannot draw a sample, evenly spaced documents are kept of all.
    let (mut kept, mut seen, mut stride) = (Vec::new(), 0, 1);
    loop {
        let page = shards.call(number, &scan).await?;
        for document in &page.documents {
            if seen % stride == 0 {
                let mut shard = at_document(shard_key, document)?;
                if !is_short(&shard) {
                    // It still counts for the sizes of the parts.
                    let start =
                        shard.start.iter().chain(&[0; BORDER_BYTES_MAX]).take(BORDER_BYTES_MAX + 1);
                    shard = NewShard { start: start.copied().collect(), ..NewShard::default() };
                }
                kept.push(shard);
            }
            seen += 1;
            if kept.len() == 4 * SAMPLE {
                (kept, stride) = (kept.into_iter().step_by(2).collect(), 2 * stride);
            }
        }
        scan.resume_after = page.resume_after;
        if scan.resume_after.is_none() {
            return Ok(kept);
        }
    }
}

/// Returns the shards that begin after some parts of a sample, which ascend from 0 to 1. There are
/// fewer if the sample has too few different keys.
pub(crate) fn after_parts(
    mut sample: Vec<NewShard>,
    parts: impl Iterator<Item = f64>,
) -> Vec<NewShard> {
    sample.sort_by(|a, b| a.start.cmp(&b.start));
    let mut borders = Vec::<NewShard>::new();
    for part in parts {
        let fits = |it: &&NewShard| {
            borders.last().or(sample.first()).is_some_and(|last| last.start < it.start)
                && is_short(it)
        };
        let next = sample.iter().skip((part * sample.len() as f64) as usize).find(fits).cloned();
        borders.extend(next);
    }
    borders
}

/// Returns the shard that begins after a part of a shard's documents.
pub(crate) async fn after_part(
    shards: Shards<'_>,
    number: u32,
    shard_key: Option<&ShardKey>,
    part: f64,
) -> Result<NewShard> {
    let found = after_parts(sample(shards, number, shard_key).await?, [part].into_iter()).pop();
    found.ok_or_else(too_few_keys)
}

/// Returns the shard that begins at the first document from a key of `_id` on.
pub(crate) async fn from_id(shards: Shards<'_>, number: u32, key: &[u8]) -> Result<NewShard> {
    let range = KeyRange { start: key.into(), ..KeyRange::all() };
    let page = shards.call(number, &Scan { documents_max: 1, ..scan_of(vec![range]) }).await?;
    at_document(None, page.documents.first().ok_or_else(too_few_keys)?)
}

fn is_short(border: &NewShard) -> bool {
    border.start.len().max(border.min.len() / 2) <= BORDER_BYTES_MAX
}

fn too_few_keys() -> DocumentError {
    refuse("the shard has too few different keys of up to 256 bytes to be split")
}
