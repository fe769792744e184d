//! `millpond history`: prints the versions of a document that the topic of its collection has.

use crate::{
    documents::{Namespace, metadata::Metadata},
    fail::{Fail, Result},
    global::Global,
    out::Out,
    remote::Remote,
    source::{ReadSpec, Source, Transactions},
    units::{POSITIONS, Point, show_time},
};
use clap::Args;
use millpond_bson::{
    Document, Value, ValueRef,
    json::{self, Mode},
};
use millpond_client::{ConsumerRecord, Position};
use millpond_metadata::catalog;

/// Print the versions of a document, the oldest first
#[derive(Args)]
#[command(after_help = format!("\
Replaced versions stay for the collection's documents.history.ms, seven days by
default. The command reads the whole topic of the collection from --from on.

{POSITIONS}

Examples:
  millpond history shop.orders 17
  millpond history shop.orders '\"17\"' --from 2h
  millpond history shop.users 6766c1f0a1b2c3d4e5f60718"))]
pub(crate) struct History {
    /// Database and collection, such as shop.orders
    namespace: Namespace,
    /// The _id as JSON; other text is a string, or an ObjectId if it has 24 hexadecimal digits
    #[arg(allow_negative_numbers = true)]
    id: String,
    /// Start, inclusive
    #[arg(long, value_name = "POSITION", default_value = "earliest", allow_hyphen_values = true)]
    from: Point,
}

impl History {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let (remote, name) = (Remote::connect(global).await?, self.namespace.to_string());
        if Metadata::fetch(&remote.client, &self.namespace).await?.is_view() {
            return Err(Fail::new(
                format!("{name} is a view"),
                "name the collection that it reads",
            ));
        }
        let namespace =
            catalog::Namespace::parse(&name).map_err(|why| Fail::usage(why.to_string(), ""))?;
        let (topics, transactions) = ([namespace.topic().into_owned()], Transactions::default());
        let (from, to) = (self.from.0, Position::Latest);
        let reading = ReadSpec { topics: &topics, partitions: &[], from, to, transactions };
        let (mut source, keys) = (Source::replay(&remote, &reading, false).await?, self.keys());
        let is_wanted = |record: &&ConsumerRecord| {
            record.key().is_some_and(|key| keys.iter().any(|wanted| wanted.as_bytes() == key))
        };
        let mut is_found = false;
        while let Some(records) = source.next(u64::MAX).await? {
            for record in records.iter().filter(is_wanted) {
                print(record, out)?;
                is_found = true;
            }
        }
        let message = format!("the history of {name} has no document with the _id {}", keys[0]);
        let advice = "write a string of digits in double quotes";
        if is_found { Ok(()) } else { Err(Fail::new(message, advice)) }
    }

    /// Returns the keys that the document's records can have, in any format of the topic.
    fn keys(&self) -> Vec<String> {
        let object_id = json::parse(&format!(r#"{{"$oid":"{}"}}"#, self.id)).ok();
        let other = json::parse(&self.id).unwrap_or_else(|_| Value::from(self.id.as_str()));
        let plain = object_id.into_iter().chain([other]);
        let plain = plain.map(|id| json::to_string(&id, Mode::Normalized));
        plain.flat_map(|key| [key.clone(), serde_json::json!({"id": key}).to_string()]).collect()
    }
}

fn print(record: &ConsumerRecord, out: &mut Out) -> Result {
    let (time, document) = (show_time(record.timestamp_ms()), document_of(record));
    if !out.json {
        return out.line(format!("{time}  {}", document.as_deref().unwrap_or("deleted")));
    }
    let (offset, document) = (record.offset(), document.as_deref().unwrap_or("null"));
    let json = format!(r#"{{"time":"{time}","offset":{offset},"document":{document}}}"#);
    if out.has_template() { out.formatted(json.as_bytes()) } else { out.line(json) }
}

/// Returns the document after a change as JSON, in any format of the topic; `None` after a delete.
fn document_of(record: &ConsumerRecord) -> Option<String> {
    let value = record.value()?;
    if let Ok(stored) = Document::from_bytes(value.clone()) {
        return Some(json::to_string(&stored, Mode::Relaxed));
    }
    let text = String::from_utf8_lossy(value);
    match json::parse_document(&text) {
        Ok(event) if !event.contains_key("_id") => {
            event.get("after").and_then(ValueRef::as_str).map(str::to_owned)
        }
        _ => Some(text.into_owned()),
    }
}
