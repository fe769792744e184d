//! The backup of a topic, which `replay --output` writes and `produce` reads back without loss.
//!
//! It has one JSON object per line: a header, the records as `--json` prints them, and a trailer,
//! which proves that the file is complete.
//!
//! ```text
//! {"millpond_backup":1,"topic":"users","partitions":3,"settings":{"cleanup.policy":"compact"}}
//! {"topic":"users","partition":2,"offset":0,"timestamp":1767225600000,
//!  "time":"2026-01-01T00:00:00.000Z","key":"ann","value_hex":"0aff",
//!  "headers":[{"name":"trace","value":null}]}
//! {"records":1}
//! ```
//!
//! Bytes that are not UTF-8 are hexadecimal, in a field whose name ends with `_hex`.

use crate::{
    fail::{Fail, Result},
    output::Output,
    remote::Outgoing,
    show,
};
use bytes::Bytes;
use millpond_client::{
    ConsumerRecord,
    messages::{CreateTopic, Setting, TopicInfo},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{collections::BTreeMap, path::Path};

/// The first bytes of every backup.
pub(crate) const MAGIC: &[u8] = br#"{"millpond_backup":"#;
const VERSION: u32 = 1;
/// Bytes that are written to the file at once.
const WRITE_BYTES: usize = 1 << 20;

/// The first line: what a copy of the topic needs.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Header {
    #[serde(rename = "millpond_backup")]
    version: u32,
    pub(crate) topic: String,
    pub(crate) partitions: u32,
    /// The settings that differ from their defaults.
    settings: BTreeMap<String, String>,
}

impl Header {
    pub(crate) fn of(topic: &TopicInfo) -> Self {
        let own = topic.settings.iter().filter(|setting| !setting.is_default);
        Self {
            version: VERSION,
            topic: topic.name.clone(),
            partitions: topic.partitions.len() as u32,
            settings: own.map(|it| (it.name.clone(), it.value.clone())).collect(),
        }
    }

    pub(crate) fn parse(line: &[u8]) -> Result<Self> {
        match serde_json::from_slice::<Self>(line) {
            Ok(header) if header.version == VERSION => Ok(header),
            _ => Err(Fail::new(
                "the backup's first line is damaged, or has a newer format",
                "restore it with the version of millpond that wrote it",
            )),
        }
    }

    /// Returns the request for a topic with these partitions and settings.
    pub(crate) fn to_request(&self, name: &str) -> CreateTopic {
        let setting = |(name, value): (&String, &String)| Setting {
            name: name.clone(),
            value: value.clone(),
            is_default: false,
        };
        let settings = self.settings.iter().map(setting).collect();
        CreateTopic { name: name.into(), partitions: self.partitions, settings, ..<_>::default() }
    }
}

/// The last line.
#[derive(Serialize, Deserialize)]
struct Trailer {
    records: u64,
}

/// Writes a backup. The file gets its name only from [`Writer::finish`].
pub(crate) struct Writer {
    file: Output,
    pending: Vec<u8>,
    records: u64,
}

impl Writer {
    pub(crate) fn create(path: &Path, header: &Header) -> Result<Self> {
        let mut this = Self { file: Output::create(path)?, pending: Vec::new(), records: 0 };
        this.push(header);
        Ok(this)
    }

    pub(crate) fn write(&mut self, record: &ConsumerRecord) -> Result {
        self.push(&show::object(record));
        self.records += 1;
        if self.pending.len() >= WRITE_BYTES {
            self.file.write(&self.pending)?;
            self.pending.clear();
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> Result {
        self.push(&Trailer { records: self.records });
        self.file.write(&self.pending)?;
        self.file.finish()
    }

    fn push(&mut self, line: &impl Serialize) {
        serde_json::to_writer(&mut self.pending, line).expect("JSON can be written to memory");
        self.pending.push(b'\n');
    }
}

/// Decodes the lines of a backup after its header.
#[derive(Default)]
pub(crate) struct Reader {
    records: u64,
    /// The number of records according to the trailer, once that is read.
    expected: Option<u64>,
}

impl Reader {
    /// Returns the record of a line, addressed to `topic`; `None` for the trailer.
    pub(crate) fn read<'a>(
        &mut self,
        topic: &'a str,
        line: &[u8],
    ) -> Result<Option<Outgoing<'a>>, String> {
        if self.expected.is_some() {
            return Err("it follows the end of the backup".into());
        }
        let fields = serde_json::from_slice::<Value>(line).map_err(|error| error.to_string());
        self.expected = fields.as_ref().ok().and_then(|it| it["records"].as_u64());
        if self.expected.is_some() {
            return Ok(None);
        }
        self.records += 1;
        record_of(topic, &fields?).map(Some)
    }

    /// Fails unless the lines so far were a whole backup.
    pub(crate) fn finish(&self) -> Result {
        let Self { records, expected } = self;
        let message = match expected {
            Some(expected) if expected == records => return Ok(()),
            Some(expected) => format!("the backup has {records} records instead of {expected}"),
            None => format!("the backup is incomplete: it ends after {records} records"),
        };
        Err(Fail::new(message, "these were written: restore a whole backup into an empty topic"))
    }
}

fn record_of<'a>(topic: &'a str, fields: &Value) -> Result<Outgoing<'a>, String> {
    let partition = fields["partition"].as_u64().and_then(|it| u32::try_from(it).ok());
    let header = |it| Ok((bytes_of(it, "name")?.ok_or(invalid("name"))?, bytes_of(it, "value")?));
    let headers = match &fields["headers"] {
        Value::Null => &[][..],
        headers => headers.as_array().ok_or_else(|| invalid("headers"))?,
    };
    Ok(Outgoing {
        topic,
        partition: Some(partition.ok_or_else(|| invalid("partition"))?),
        time_ms: Some(fields["timestamp"].as_i64().ok_or_else(|| invalid("timestamp"))?),
        key: bytes_of(fields, "key")?,
        value: bytes_of(fields, "value")?,
        headers: headers.iter().map(header).collect::<Result<_, String>>()?,
    })
}

/// Returns the bytes in the field `name` or `{name}_hex`. A missing field is not taken for null,
/// which would delete a key.
fn bytes_of(fields: &Value, name: &str) -> Result<Option<Bytes>, String> {
    let bytes = match fields.get(name) {
        Some(Value::Null) => return Ok(None),
        Some(text) => text.as_str().map(|text| text.as_bytes().to_vec()),
        None => fields[format!("{name}_hex")].as_str().and_then(of_hex),
    };
    Ok(Some(bytes.ok_or_else(|| invalid(name))?.into()))
}

fn of_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let byte = |pair: &[u8]| Some((digit(&pair[0])? * 16 + digit(pair.get(1)?)?) as u8);
    text.as_bytes().chunks(2).map(byte).collect()
}

fn invalid(field: &str) -> String {
    format!("the field `{field}` is missing or invalid")
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD: &str = r#"{"partition":0,"timestamp":7,"key":null,"value_hex":"00ff"}"#;

    #[test]
    fn damaged_record_is_refused() {
        let read = |line: &str| Reader::default().read("t", line.as_bytes());
        let value = read(RECORD).expect("valid").expect("a record").value;
        assert_eq!(value.as_deref(), Some(&[0, 255][..]));
        for (intact, damaged) in
            [("value", "valve"), ("00ff", "00f"), ("00ff", "00fg"), (":0", ":-1"), ("}", "")]
        {
            assert!(read(&RECORD.replace(intact, damaged)).is_err(), "{damaged}");
        }
    }

    #[test]
    fn backup_is_whole_only_with_all_records_and_its_trailer() {
        let is_whole = |lines: &[&str]| {
            let mut reader = Reader::default();
            lines.iter().all(|line| reader.read("t", line.as_bytes()).is_ok())
                && reader.finish().is_ok()
        };
        let trailer = r#"{"records":2}"#;
        assert!(is_whole(&[RECORD, RECORD, trailer]));
        assert!(!is_whole(&[RECORD, RECORD]));
        assert!(!is_whole(&[RECORD, trailer]));
        assert!(!is_whole(&[RECORD, trailer, RECORD]));
    }
}
