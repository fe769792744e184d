//! Lists, shows and produces records. Those of aborted and open transactions are not listed.

use super::{
    filter::Filter,
    payload::Payload,
    search::{Remainder, Search},
    topics::count_in,
};
use crate::{
    failure::{Failure, Result},
    session::Caller,
};
use axum::{Json, http::StatusCode};
use bytes::Bytes;
use millpond_client::{
    Client, ConsumerRecord, FoundOffset, HeaderRef, Isolation, OffsetSpec, ProducerRecord,
    messages::TopicInfo,
};
use serde::Deserialize;
use serde_json::{Value, json};
use std::{collections::BTreeMap, time::Duration};

/// Bytes of the text of a key and of a value in a list, and of those and of a header in detail.
const KEY_PREVIEW_BYTES: usize = 128;
const VALUE_PREVIEW_BYTES: usize = 512;
const DETAIL_BYTES: usize = 256 << 10;
const HEADER_BYTES: usize = 4096;
const HEADERS_MAX: usize = 200;
/// How long a read may take. A partition without a leader would delay it for ever.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

async fn in_time<T>(read: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(READ_TIMEOUT, read).await.unwrap_or_else(|_| {
        let hint = "a partition may have no leader: select a single one";
        Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, "reading the records timed out", hint))
    })
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct List {
    topic: String,
    partition: Option<u32>,
    filter: Filter,
    is_oldest_first: bool,
    /// The first offset in each partition.
    offset: u64,
    /// For a live tail: the `ends` of the previous response, by partition.
    after: BTreeMap<u32, u64>,
    /// To continue a search: the `remainder` of the previous response.
    remainder: Option<Vec<Remainder>>,
}

impl List {
    /// Returns the offsets to search in each selected partition, which may be none.
    async fn offsets(&self, client: &Client, topic: &TopicInfo) -> Result<Vec<Remainder>> {
        let admin = client.admin();
        let all = || (0..topic.partitions.len() as u32).collect();
        let partitions = self.partition.map_or_else(all, |only| vec![only]);
        let ends =
            [self.filter.since.map_or(OffsetSpec::Earliest, OffsetSpec::Time), OffsetSpec::Latest];
        let lookups = Vec::from_iter(partitions.iter().flat_map(|it| ends.map(|end| (*it, end))));
        let found = admin.list_offsets_by(Isolation::ReadCommitted, &self.topic, &lookups).await?;
        let range = |(partition, pair): (u32, &[FoundOffset])| {
            let seen = self.after.get(&partition).copied().unwrap_or_default();
            Remainder(partition, pair[0].offset.max(self.offset).max(seen), pair[1].offset)
        };
        let all = partitions.into_iter().zip(found.chunks(2)).map(range);
        let Some(remainder) = &self.remainder else { return Ok(all.collect()) };
        // A read beyond the end would wait for records.
        let wanted = BTreeMap::from_iter(remainder.iter().map(|it| (it.0, it)));
        let within = |Remainder(partition, start, end)| {
            wanted.get(&partition).map(|it| Remainder(partition, it.1.max(start), it.2.min(end)))
        };
        Ok(all.filter_map(within).collect())
    }
}

pub(super) async fn list(Caller(client): Caller, Json(request): Json<List>) -> Result {
    in_time(async {
        let topic = &client.admin().describe_topic(&request.topic).await?.0;
        let offsets = request.offsets(&client, topic).await?;
        let ends = BTreeMap::from_iter(offsets.iter().map(|it| (it.0, it.2)));
        let count = |all: &[Remainder]| {
            all.iter().map(|it| count_in(topic, it.0, it.1..it.2)).fold(0, u64::saturating_add)
        };
        let (total, filter) = (count(&offsets), &request.filter);
        let search =
            Search { client: &client, topic, filter, is_newest_first: !request.is_oldest_first };
        let (records, remainder) = search.run(offsets, preview).await?;
        Ok(Json(json!({
            "records": records, "ends": ends, "total": total, "left": count(&remainder),
            "remainder": remainder,
        })))
    })
    .await
}

fn preview(record: &ConsumerRecord) -> Value {
    json!({
        "partition": record.partition, "offset": record.offset(), "time": record.timestamp_ms(),
        "key": Payload::preview(record.key().map(|it| &it[..]), KEY_PREVIEW_BYTES),
        "value": Payload::preview(record.value().map(|it| &it[..]), VALUE_PREVIEW_BYTES),
    })
}

#[derive(Deserialize)]
pub(super) struct Place {
    topic: String,
    partition: u32,
    offset: u64,
}

async fn read(
    client: &Client,
    Place { topic, partition, offset }: Place,
) -> Result<ConsumerRecord> {
    let list = List { topic, partition: Some(partition), offset, ..List::default() };
    in_time(async {
        let only = |Remainder(partition, start, end)| {
            (partition, start..end.min(offset.saturating_add(1)))
        };
        let offsets = list.offsets(client, &TopicInfo::default()).await?;
        let replay = client.replay(&list.topic).ranges(offsets.into_iter().map(only));
        let found = replay.fetch_bytes(0).records().await?.next().await.transpose()?;
        found.ok_or_else(|| Failure::not_found("the record no longer exists"))
    })
    .await
}

pub(super) async fn get(Caller(client): Caller, Json(place): Json<Place>) -> Result {
    let record = read(&client, place).await?;
    let header = |HeaderRef { key, value }| {
        let name = Payload::preview(Some(&key), HEADER_BYTES);
        json!({ "name": name, "value": Payload::preview(value.as_deref(), HEADER_BYTES) })
    };
    Ok(Json(json!({
        "key": Payload::detailed(record.key().map(|it| &it[..]), DETAIL_BYTES),
        "value": Payload::detailed(record.value().map(|it| &it[..]), DETAIL_BYTES),
        "headers": Vec::from_iter(record.headers().take(HEADERS_MAX).map(header)),
        "headerCount": record.headers().count(),
    })))
}

/// Returns the value of a record as `application/octet-stream`.
pub(super) async fn download(Caller(client): Caller, Json(place): Json<Place>) -> Result<Bytes> {
    Ok(read(&client, place).await?.value().cloned().unwrap_or_default())
}

#[derive(Deserialize)]
pub(super) struct NewRecord {
    topic: String,
    partition: Option<u32>,
    key: Option<String>,
    value: Option<String>,
    headers: Vec<(String, String)>,
}

pub(super) async fn produce(Caller(client): Caller, Json(new): Json<NewRecord>) -> Result {
    let mut record = ProducerRecord::to(&new.topic);
    record = new.partition.into_iter().fold(record, ProducerRecord::partition);
    record = new.key.iter().fold(record, ProducerRecord::key);
    record = new.value.iter().fold(record, ProducerRecord::value);
    record = new.headers.iter().fold(record, |record, (name, value)| record.header(name, value));
    let builder = client.producer().linger(Duration::ZERO).delivery_timeout(READ_TIMEOUT);
    let producer = builder.build().await?;
    let delivered = producer.send(record).await?.await?;
    producer.close().await?;
    Ok(Json(json!({ "partition": delivered.partition, "offset": delivered.offset })))
}
