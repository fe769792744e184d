//! Output format of records.

use crate::units::{delimiter, show_time};
use clap::Args;
use millpond_client::{ConsumerRecord, HeaderRef};
use serde_json::{Map, Value, json};
use std::io::{self, Write};

/// Output format of a record. With `--json`, a record is an object with all fields.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Format {
    /// Print the key and a tab before the value
    #[arg(long, conflicts_with_all = ["json", "output_format"])]
    with_key: bool,
    /// Print the key and TEXT before the value
    #[arg(
        long,
        short = 'K',
        value_name = "TEXT",
        value_parser = delimiter,
        conflicts_with_all = ["json", "output_format", "with_key"]
    )]
    key_delimiter: Option<String>,
    /// Print partition, offset and time before the value, separated by tabs
    #[arg(long, conflicts_with_all = ["json", "output_format"])]
    with_place: bool,
}

impl Format {
    /// Writes one record and a newline. Bytes are not escaped.
    pub(crate) fn write(
        &self,
        json: bool,
        record: &ConsumerRecord,
        to: &mut impl Write,
    ) -> io::Result<()> {
        if json {
            serde_json::to_writer(&mut *to, &object(record))?;
            return to.write_all(b"\n");
        }
        if self.with_place {
            write!(
                to,
                "{}-{}\t{}\t{}\t",
                record.topic,
                record.partition,
                record.offset(),
                show_time(record.timestamp_ms())
            )?;
        }
        let delimiter = if self.with_key { Some("\t") } else { self.key_delimiter.as_deref() };
        if let Some(delimiter) = delimiter {
            to.write_all(record.key().map(|b| &b[..]).unwrap_or_default())?;
            to.write_all(delimiter.as_bytes())?;
        }
        to.write_all(record.value().map(|b| &b[..]).unwrap_or_default())?;
        to.write_all(b"\n")
    }
}

/// Returns all fields of a record, without loss.
pub(crate) fn object(record: &ConsumerRecord) -> Value {
    let mut map = Map::new();
    map.insert("topic".into(), json!(*record.topic));
    map.insert("partition".into(), json!(record.partition));
    map.insert("offset".into(), json!(record.offset()));
    map.insert("timestamp".into(), json!(record.timestamp_ms()));
    map.insert("time".into(), json!(show_time(record.timestamp_ms())));
    put(&mut map, "key", record.key().map(|b| &b[..]));
    put(&mut map, "value", record.value().map(|b| &b[..]));
    let mut headers = record.headers().peekable();
    if headers.peek().is_some() {
        let header = |HeaderRef { key, value }| {
            let mut map = Map::new();
            put(&mut map, "name", Some(&key));
            put(&mut map, "value", value.as_deref());
            Value::Object(map)
        };
        map.insert("headers".into(), headers.map(header).collect());
    }
    Value::Object(map)
}

/// Inserts `bytes` as a string if they are UTF-8, otherwise as hex under `{name}_hex`.
fn put(map: &mut Map<String, Value>, name: &str, bytes: Option<&[u8]>) {
    match bytes.map(|b| (b, std::str::from_utf8(b))) {
        None => map.insert(name.into(), Value::Null),
        Some((_, Ok(text))) => map.insert(name.into(), json!(text)),
        Some((bytes, Err(_))) => {
            let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
            let hex: String = digits.filter_map(|it| char::from_digit(it.into(), 16)).collect();
            map.insert(format!("{name}_hex"), json!(hex))
        }
    };
}
