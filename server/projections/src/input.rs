//! Turns the records of a partition into the input of a pipeline. No I/O.
//!
//! Each record is treated by itself, and in order. So the results do not depend on where a batch
//! ends.

use crate::{
    definition::{Definition, Late, RECORD, Source, Window},
    version::Progress,
};
use bytes::Bytes;
use millpond_batch::{DecompressLimits, Header, Record, records};
use millpond_bson::{Document, DocumentBuilder, Value, ValueRef, doc, json, key};
use millpond_log::{Aborted, ReadOut};
use millpond_query::{Code, Error, Result};
use millpond_runtime::Offset;
use millpond_shard::{
    record::{Change, ChangeKind},
    transaction::Event,
};
use std::collections::BTreeMap;

/// Size of the records at which a batch ends.
const BYTES_MAX: usize = 512 << 10;
/// A quarantined record loses a larger key and value, which its topic might refuse.
const QUARANTINED_BYTES_MAX: usize = 900 << 10;
/// The headers that a quarantined record gains. The last three give its place in the source.
const ERROR: &str = "millpond.error";
const ORIGIN: [&str; 3] = ["millpond.partition", "millpond.offset", "millpond.timestamp"];

/// What a worker has read, and how to decode it.
pub(crate) struct Fetched {
    pub(crate) read: ReadOut,
    pub(crate) aborted: Vec<Aborted>,
    pub(crate) partition: u32,
    /// Whether the records are those of the quarantine topic.
    pub(crate) is_retry: bool,
    /// The batch ends after this many records, or before this offset.
    pub(crate) records_max: usize,
    pub(crate) end: Offset,
    /// If set, all records are quarantined with this error.
    pub(crate) refusal: Option<String>,
}

/// The records for one transaction.
#[derive(Default)]
pub(crate) struct Inputs {
    pub(crate) documents: Vec<Document>,
    /// For a collection: the `_id` of each changed document, by its key.
    pub(crate) changed: BTreeMap<Vec<u8>, Value>,
    pub(crate) quarantined: Vec<Event>,
    /// The number of records.
    pub(crate) count: usize,
    /// The latest of their commit times, in milliseconds since 1970; 0 if they have none.
    pub(crate) commit_ms: i64,
    /// The progress after them.
    pub(crate) progress: Progress,
}

impl Fetched {
    /// Decodes the records from `progress.next` on.
    pub(crate) fn decode(&self, definition: &Definition, progress: Progress) -> Result<Inputs> {
        let (mut inputs, mut bytes) = (Inputs { progress, ..Inputs::default() }, 0);
        let headers = self.read.batches.iter().filter_map(|batch| Header::parse(batch).ok());
        let commit_ms = |it: Header| it.event_ms().or(it.is_control().then_some(it.base_timestamp));
        inputs.commit_ms = headers.filter_map(commit_ms).max().unwrap_or(0);
        let mut newest = BTreeMap::new();
        let mut end = self.read.next.min(self.end);
        'batches: for batch in self.read.batches.iter().filter(|batch| self.is_committed(batch)) {
            for record in records(batch, DecompressLimits::default()).map_err(damaged)? {
                let record = record.map_err(damaged)?;
                let offset = Offset(record.offset);
                if offset >= end || inputs.count >= self.records_max || bytes >= BYTES_MAX {
                    end = end.min(offset);
                    break 'batches;
                } else if offset >= inputs.progress.next {
                    if let Source::Collection(_) = definition.source {
                        let Progress { next, first_end, missed, .. } = &mut inputs.progress;
                        // Such a record stands for copies of documents that were read already.
                        if !Change::decode(&record).is_ok_and(|it| it.kind == ChangeKind::Order) {
                            *missed += offset.0.saturating_sub(next.0.max(first_end.0));
                        }
                        *next = offset.plus(1);
                    }
                    bytes += record.value.as_ref().map_or(0, Bytes::len);
                    self.add(definition, &record, &mut inputs, &mut newest)?;
                }
            }
        }
        inputs.documents.extend(newest.into_values().flatten());
        inputs.progress.next = end.max(inputs.progress.next);
        inputs.progress.records += inputs.count as u64;
        inputs.progress.quarantined += inputs.quarantined.len() as u64;
        Ok(inputs)
    }

    /// Whether a batch has records for consumers with `read_committed`.
    fn is_committed(&self, batch: &Bytes) -> bool {
        let Ok(header) = Header::parse(batch) else { return true };
        let covers = |aborted: &Aborted| {
            aborted.producer_id == header.producer_id
                && (aborted.first..aborted.marker).contains(&Offset(header.base_offset))
        };
        let is_aborted = header.is_transactional() && self.aborted.iter().any(covers);
        !header.is_control() && !is_aborted
    }

    /// Adds a record. `newest` has the last version of each document of a collection.
    fn add(
        &self,
        definition: &Definition,
        record: &Record,
        inputs: &mut Inputs,
        newest: &mut BTreeMap<Vec<u8>, Option<Document>>,
    ) -> Result<()> {
        if let Source::Collection(_) = definition.source {
            let change = Change::decode(record).map_err(damaged)?;
            inputs.commit_ms = inputs.commit_ms.max(change.commit_time().ms());
            let of_document = change.document.as_ref().or(change.deleted_id.as_ref());
            let id =
                of_document.filter(|_| change.kind.changes_document()).and_then(|it| it.get("_id"));
            let Some(id) = id else { return Ok(()) };
            // A document that fails has no result, like one that the pipeline filters out.
            if let Some(why) = &self.refusal {
                let text = |value| Some(json::to_string(value, json::Mode::Relaxed).into());
                let (key, value) =
                    (text(id), change.document.as_ref().and_then(|it| text(it.into())));
                inputs.quarantined.push(self.quarantine(
                    record,
                    Event { key, value, headers: Vec::new() },
                    why,
                ));
            }
            inputs.changed.insert(key::encode(id), id.to_value());
            newest.insert(
                key::encode(id),
                change.document.clone().filter(|_| self.refusal.is_none()),
            );
        } else if let Err(why) = self.add_event(definition, record, inputs) {
            let own = record.headers().filter(|it| !it.key.starts_with(b"millpond."));
            let (key, value) = (record.key.clone(), record.value.clone());
            let event = Event { key, value, headers: own.map(|it| (it.key, it.value)).collect() };
            inputs.quarantined.push(self.quarantine(record, event, &why));
        }
        inputs.count += 1;
        Ok(())
    }

    /// Adds a record of a topic, unless it is a tombstone. Returns why it must be quarantined.
    fn add_event(
        &self,
        definition: &Definition,
        record: &Record,
        inputs: &mut Inputs,
    ) -> Result<(), String> {
        self.refusal.clone().map_or(Ok(()), Err)?;
        let Some(value) = &record.value else {
            return if self.is_retry {
                Err("the value was too large to be kept".into())
            } else {
                Ok(())
            };
        };
        let text = str::from_utf8(value).map_err(|_| "the value is not UTF-8".to_owned())?;
        let fields = json::parse_document(text)
            .map_err(|why| format!("the value is not a JSON object: {why}"))?;
        let [partition, offset, timestamp_ms] = self.origin(record);
        let (key, mut input) = (record.key.as_deref().map(text_or_binary), DocumentBuilder::new());
        if !fields.contains_key("_id") {
            let place = doc! {"partition": partition as i32, "offset": offset};
            input.append("_id", key.unwrap_or((&place).into()));
        }
        input.extend(fields.iter().filter(|(name, _)| *name != RECORD && *name != "_window"));
        if let Some(window) = &definition.window {
            let time_ms = window.time_of(&fields, timestamp_ms)?;
            let start_ms = time_ms.saturating_sub(time_ms.rem_euclid(window.size_ms));
            let (end_ms, seen) =
                (start_ms.saturating_add(window.size_ms), inputs.progress.watermark_ms);
            let is_late = !self.is_retry && Some(end_ms.saturating_add(window.grace_ms)) <= seen;
            inputs.progress.watermark_ms = seen.max(Some(time_ms));
            inputs.progress.late += u64::from(is_late);
            match window.late {
                Late::Drop if is_late => return Ok(()),
                Late::Quarantine if is_late => return Err("the record's window has closed".into()),
                _ => {}
            }
            let [start, end] = [start_ms, end_ms].map(ValueRef::DateTime);
            input.append("_window", doc! {"start": start, "end": end});
        }
        let timestamp = ValueRef::DateTime(timestamp_ms);
        input.append(RECORD, doc! {"key": key, "partition": partition as i32, "offset": offset, "timestamp": timestamp});
        inputs.documents.push(input.finish());
        Ok(())
    }

    /// Returns the partition, the offset and the timestamp that a record has in the source.
    fn origin(&self, record: &Record) -> [i64; 3] {
        let mut origin = [self.partition.into(), record.offset as i64, record.timestamp];
        for header in record.headers().filter(|_| self.is_retry) {
            let number = header.value.and_then(|text| str::from_utf8(&text).ok()?.parse().ok());
            if let Some((at, number)) = ORIGIN.iter().position(|it| header.key == it).zip(number) {
                origin[at] = number;
            }
        }
        origin
    }

    fn quarantine(&self, record: &Record, event: Event, why: &str) -> Event {
        let mut event =
            if event.bytes_max() > QUARANTINED_BYTES_MAX { Event::default() } else { event };
        let why = why[..why.floor_char_boundary(1024)].to_owned();
        let origin = ORIGIN.into_iter().zip(self.origin(record).map(|number| number.to_string()));
        let added = [(ERROR, why)].into_iter().chain(origin);
        event.headers.extend(added.map(|(name, text)| (name.into(), Some(text.into()))));
        event
    }
}

impl Window {
    /// Returns the event time of a record, in milliseconds since 1970.
    fn time_of(&self, fields: &Document, timestamp_ms: i64) -> Result<i64, String> {
        let Some(path) = &self.field else { return Ok(timestamp_ms) };
        let value = path
            .split('.')
            .try_fold(ValueRef::from(fields), |it, name| it.as_document()?.get(name));
        let time_ms = value.and_then(|value| match value {
            ValueRef::String(_) => {
                let date = json::to_string(&doc! {"$date": value}, json::Mode::Relaxed);
                json::parse(&date).ok()?.as_date_time()
            }
            _ => value.as_date_time().or(value.as_i64()),
        });
        time_ms.ok_or_else(|| format!("'{path}' is not a date, RFC 3339 text or milliseconds"))
    }
}

fn text_or_binary(bytes: &[u8]) -> ValueRef<'_> {
    str::from_utf8(bytes).map_or(ValueRef::Binary { subtype: 0, bytes }, ValueRef::from)
}

fn damaged(why: impl std::fmt::Display) -> Error {
    Error::new(Code::INTERNAL_ERROR, format!("a batch of the source cannot be read: {why}"))
}
