//! `commitTransaction`, `abortTransaction` and `commitOffsets`, and the documents that stand for events.

use crate::{
    Request, ensure,
    fields::{Fields, Ignored, read_fields},
};
use bytes::Bytes;
use millpond_bson::{
    DOCUMENT_BYTES_MAX, Document, DocumentRef, StrRef, Timestamp, ValueRef, doc,
    json::{self, Mode},
};
use millpond_query::{Code, Error, Result};
use millpond_shard::{CommitTime, transaction::Event};
use std::ops::Range;

/// The database whose collections stand for topics. An insert into one adds an event.
pub const TOPICS_DATABASE: &str = "_topics";

/// Returns the `recoveryToken` for a shard's group and the start of a transaction. One that has
/// written nothing has a token too, which is not empty because drivers would not return that.
#[must_use]
pub fn encode_token(token: Option<Token>) -> Document {
    let fields = |Token { shard, began, region }| {
        let mut fields = millpond_bson::DocumentBuilder::new();
        fields.append("shard", shard as i64);
        fields.append("began", Timestamp::from(began));
        if let Some((region, tenure)) = region {
            fields.append("region", i32::from(region));
            fields.append("tenure", i64::from(tenure));
        }
        fields.finish()
    };
    token.map_or_else(|| doc! {"readOnly": true}, fields)
}

/// Parses a commit or an abort, and returns what [`encode_token`] has put into its token.
pub fn ending(request: &Request) -> Result<Option<Token>> {
    read_fields!(request.arguments(), { "recoveryToken" => token: Option<DocumentRef<'_>> });
    read_fields!(Fields::new("recoveryToken", token.unwrap_or_default()), {
        "shard" => shard: Option<u64>,
        "began" => began: Option<Timestamp>,
        "region" => region: Option<u64>,
        "tenure" => tenure: Option<u64>,
        "readOnly" => _: Option<bool>,
    });
    let region = region.map(|region| (region as u8, tenure.unwrap_or(0) as u32));
    Ok(shard.zip(began).map(|(shard, began)| Token { shard, began: began.into(), region }))
}

/// The contents of a `recoveryToken`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token {
    /// The group of a shard that takes part in the transaction.
    pub shard: u64,
    /// The start of the transaction.
    pub began: CommitTime,
    /// The number of its region, and the tenure of that region's journal.
    pub region: Option<(u8, u32)>,
}

/// Whether a commit has a token, whatever [`ending`] finds in it.
#[must_use]
pub fn has_token(request: &Request) -> bool {
    request.body().contains_key("recoveryToken")
}

/// The records of one partition that a transaction has processed.
#[derive(Debug)]
pub struct Processed<'a> {
    /// The topic.
    pub topic: &'a str,
    /// Its id, if the client has given it.
    pub topic_id: Option<u64>,
    /// The partition.
    pub partition: u32,
    /// From the first record to the next one to read.
    pub offsets: Range<u64>,
}

/// Parses `{commitOffsets: GROUP, offsets: [{topic, topicId, partition, first, next}]}`.
pub fn offsets(request: &Request) -> Result<(&str, Vec<Processed<'_>>)> {
    let unnamed = || Error::bad_value("commitOffsets takes the name of a consumer group");
    read_fields!(request.arguments(), { "offsets" => entries: Vec<DocumentRef<'_>> });
    let parse = |entry| {
        read_fields!(Fields::new("offsets", entry), {
            "topic" => topic: &str,
            "topicId" => topic_id: Option<u64>,
            "partition" => partition: u64,
            "first" => first: u64,
            "next" => next: u64,
        });
        ensure!(first < next, Code::BAD_VALUE, "'next' must be greater than 'first'");
        let partition = u32::try_from(partition).unwrap_or(u32::MAX);
        Ok(Processed { topic, topic_id, partition, offsets: first..next })
    };
    let group = request.value().as_str().ok_or_else(unnamed)?;
    Ok((group, entries.into_iter().map(parse).collect::<Result<_>>()?))
}

/// Parses `{key, value, headers, partition}`. Returns the event, and any partition that it names.
///
/// A string or binary data is sent as it is, null as null, and any other value as relaxed Extended
/// JSON. Drivers add an `_id`, which is ignored.
pub fn event(document: &Document) -> Result<(Event, Option<u32>)> {
    read_fields!(Fields::new("event", document.view()).lenient(), {
        "key" => key: Ignored<'_>,
        "value" => value: Ignored<'_>,
        "headers" => headers: Option<DocumentRef<'_>>,
        "partition" => partition: Option<u64>,
    });
    let known = ["_id", "key", "value", "headers", "partition"];
    for (name, _) in document {
        ensure!(
            known.iter().any(|known| name == *known),
            Code::BAD_VALUE,
            "an event has no field '{name}': put its contents into 'value'"
        );
    }
    ensure!(key.or(value).is_some(), Code::BAD_VALUE, "an event needs a 'key' or a 'value'");
    let header = |(name, value): (StrRef<'_>, _)| {
        Ok((Bytes::copy_from_slice(name.as_bytes()), bytes_of(Some(value))?))
    };
    let headers = headers.into_iter().flatten().map(header).collect::<Result<_>>()?;
    let event = Event { key: bytes_of(key)?, value: bytes_of(value)?, headers };
    Ok((event, partition.map(|number| u32::try_from(number).unwrap_or(u32::MAX))))
}

fn bytes_of(value: Option<ValueRef<'_>>) -> Result<Option<Bytes>> {
    let mut out = Vec::new();
    match value {
        None | Some(ValueRef::Null) => return Ok(None),
        Some(ValueRef::String(text)) => out.extend_from_slice(text.as_bytes()),
        Some(ValueRef::Binary { bytes, .. }) => out.extend_from_slice(bytes),
        Some(other) => json::write(&mut out, other, Mode::Relaxed, DOCUMENT_BYTES_MAX)
            .map_err(|_| Error::new(Code::TRANSACTION_TOO_LARGE, "the event is too large"))?,
    }
    Ok(Some(out.into()))
}
