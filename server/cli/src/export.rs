//! `millpond export`: writes the documents of a collection to a file or to standard output.

use crate::{
    documents::{
        Format, Namespace,
        metadata::{self, Metadata},
    },
    fail::{Fail, Result},
    global::Global,
    out::Out,
    output::Output,
    progress::Progress,
    remote::Remote,
    units::Instant,
};
use clap::{Args, ValueEnum};
use millpond_bson::{Document, ValueRef, json};
use millpond_client::{Client, Cursor, bson};
use millpond_formats::{csv, lookup};
use serde_json::json;
use std::{path::PathBuf, time::Duration};

/// Size at which encoded documents are written, in bytes.
const CHUNK_BYTES: usize = 256 * 1024;

/// Write the documents of a collection as JSON, CSV or a BSON dump
#[derive(Args)]
#[command(after_help = "\
Formats:
  json  Extended JSON, a document per line. Relaxed JSON does not distinguish
        int32 from int64; canonical JSON keeps every type.
  csv   The fields of --fields, after a header line. Types are lost.
  bson  The exact documents. With --output NAME.bson, options, indexes and
        the shard key go to NAME.metadata.json. `millpond import` reads both
        files, and so does mongorestore, except for sharding and vector indexes.

Without --at, the export may contain writes that are made while it runs.

Examples:
  millpond export shop.orders --query '{\"paid\": true}' --limit 10
  millpond export shop.users --fields name,address.city --output users.csv
  millpond export shop.orders --at 2h --output orders.bson.zst")]
pub(crate) struct Export {
    /// Database and collection, such as shop.orders
    namespace: Namespace,
    /// Write to this file, compressed if its name ends with .gz or .zst
    #[arg(long, short = 'o', alias = "out", value_name = "FILE")]
    output: Option<PathBuf>,
    /// Format of the output [default: by the file's extension, or json]
    #[arg(long, alias = "type", value_enum)]
    format: Option<Format>,
    /// Export only these fields and, except in CSV, _id; separate several with commas
    #[arg(long, short = 'f', value_name = "FIELD", value_delimiter = ',')]
    fields: Vec<String>,
    /// Export only the documents that match this filter
    #[arg(long, value_name = "JSON", value_parser = metadata::parse)]
    query: Option<bson::Document>,
    /// Order of the documents, such as '{"total": -1}'
    #[arg(long, value_name = "JSON", value_parser = metadata::parse)]
    sort: Option<bson::Document>,
    /// Omit the first N documents
    #[arg(long, value_name = "N")]
    skip: Option<u64>,
    /// Export at most N documents
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    limit: Option<i64>,
    /// Export the documents as they were at this time, such as 2026-01-31T12:00:00Z, or 2h ago
    #[arg(long, value_name = "TIME")]
    at: Option<Instant>,
    /// Form of Extended JSON [default: relaxed]
    #[arg(long, alias = "jsonFormat", value_enum, value_name = "FORM")]
    json_format: Option<JsonFormat>,
    /// Write JSON as one array
    #[arg(long, alias = "jsonArray")]
    json_array: bool,
    /// Write CSV without a header line
    #[arg(long, alias = "noHeaderLine")]
    no_header_line: bool,
    /// Longest wait for the next documents; a large sort may need more
    #[arg(
        long,
        default_value = "2m",
        value_name = "TIME",
        value_parser = humantime::parse_duration
    )]
    timeout: Duration,
}

#[derive(Clone, Copy, ValueEnum)]
enum JsonFormat {
    Relaxed,
    Canonical,
}

impl Export {
    pub(crate) async fn run(mut self, global: &Global, out: &mut Out) -> Result {
        self.output.take_if(|path| path.as_os_str() == "-");
        self.fields.iter_mut().for_each(|field| *field = field.trim().to_owned());
        self.check()?;
        if out.has_template() && self.output.is_none() {
            let advice = "select fields with --fields, or give --output to format the summary";
            return Err(Fail::usage("a template does not apply to exported documents", advice));
        }
        let client = Remote::connect_with_timeout(global, self.timeout).await?.client;
        let metadata = if self.is_dropped_since(&client).await? {
            out.note(
                "the collection was dropped since, so its options and indexes are not exported",
            );
            Metadata::plain()
        } else {
            Metadata::fetch(&client, &self.namespace).await?
        };
        let dump = self.output.as_deref().filter(|_| self.format() == Format::Bson);
        let metadata_path = dump.and_then(Metadata::path_beside);
        let mut file = self.output.as_deref().map(Output::create).transpose()?;
        let mut progress = Progress::new(out, None).of("documents");
        // The dump of a view is its definition.
        if !(metadata.is_view() && metadata_path.is_some()) {
            let mut write = |bytes: &[u8]| match &mut file {
                Some(file) => file.write(bytes),
                None => out.bytes(bytes),
            };
            let copied = self.copy(self.find(&client).await?, &mut write, &mut progress).await;
            progress.finish();
            copied?;
        }
        file.map_or_else(|| out.flush(), Output::finish)?;
        if let Some(path) = metadata_path {
            metadata.write(&path, &self.namespace)?;
        }
        self.summary(out, &progress)
    }

    /// Whether the collection that had the name at the time of `--at` is a dropped one.
    async fn is_dropped_since(&self, client: &Client) -> Result<bool> {
        let Some(at) = self.at else { return Ok(false) };
        let list = bson::doc! {"listDroppedCollections": 1};
        let reply = client.run_command(&self.namespace.database, list).await?;
        let all = reply.get_array("collections").into_iter().flatten();
        Ok(all.filter_map(bson::Bson::as_document).any(|it| {
            it.get_str("ns").is_ok_and(|name| name == self.namespace.to_string())
                && it.get_datetime("droppedAt").is_ok_and(|time| time.timestamp_millis() >= at.0)
        }))
    }

    fn format(&self) -> Format {
        self.format.unwrap_or_else(|| Format::of(self.output.as_deref()))
    }

    fn check(&self) -> Result {
        let format = self.format();
        let (message, advice) = if format == Format::Csv && self.fields.is_empty() {
            ("CSV needs the names of its columns", "give --fields, such as --fields _id,name")
        } else if format != Format::Csv && self.no_header_line {
            ("--no-header-line applies only to CSV", "give --format csv, or leave it out")
        } else if format != Format::Json && (self.json_array || self.json_format.is_some()) {
            ("--json-array and --json-format apply only to JSON", "leave them out")
        } else {
            return Ok(());
        };
        Err(Fail::usage(message, advice))
    }

    async fn find(&self, client: &Client) -> Result<Cursor<bson::Document>> {
        let collection = client.collection(&self.namespace.to_string());
        let collection =
            self.at.iter().fold(collection, |collection, time| collection.at(time.system_time()));
        let mut find = collection.find(self.query.clone().unwrap_or_default());
        if !self.fields.is_empty() {
            // A column may name an element of an array, which a projection cannot select.
            let included = self.fields.iter().map(|field| match field.split_once('.') {
                Some((top, _)) if self.format() == Format::Csv => top,
                _ => field.as_str(),
            });
            find = find.projection(included.map(|field| (field.to_owned(), 1.into())).collect());
        }
        find = self.sort.iter().fold(find, |find, sort| find.sort(sort.clone()));
        Ok(find.skip(self.skip.unwrap_or(0)).limit(self.limit.unwrap_or(0)).await?)
    }

    /// Encodes all documents of `cursor`, and passes them to `write` in chunks.
    async fn copy(
        &self,
        mut cursor: Cursor<bson::Document>,
        write: &mut impl FnMut(&[u8]) -> Result,
        progress: &mut Progress,
    ) -> Result {
        let (format, mut chunk) = (self.format(), Vec::new());
        if format == Format::Csv && !self.no_header_line {
            csv::write_row(&mut chunk, self.fields.iter());
        } else if self.json_array {
            chunk.push(b'[');
        }
        while let Some(bytes) = cursor.try_next_bytes().await? {
            let document = Document::from_bytes(bytes)
                .map_err(|e| Fail::new(format!("the server sent an invalid document: {e}"), ""))?;
            if self.json_array {
                chunk.extend_from_slice(if progress.records == 0 { b"\n" } else { b",\n" });
            }
            self.encode(format, &document, &mut chunk);
            progress.add(1, document.byte_len() as u64);
            if chunk.len() >= CHUNK_BYTES {
                write(&chunk)?;
                chunk.clear();
                progress.at(progress.records);
            }
        }
        if self.json_array {
            chunk.extend_from_slice(b"\n]\n");
        }
        write(&chunk)
    }

    fn encode(&self, format: Format, document: &Document, out: &mut Vec<u8>) {
        match format {
            Format::Bson => out.extend_from_slice(document.as_bytes()),
            Format::Csv => {
                let values = self.fields.iter().map(|field| lookup(document.view(), field));
                csv::write_row(out, values.map(csv::cell));
            }
            Format::Json => {
                let mode = match self.json_format {
                    None | Some(JsonFormat::Relaxed) => json::Mode::Relaxed,
                    Some(JsonFormat::Canonical) => json::Mode::Canonical,
                };
                json::write(out, ValueRef::Document(document.view()), mode, usize::MAX)
                    .expect("there is no limit");
                out.extend((!self.json_array).then_some(b'\n'));
            }
        }
    }

    fn summary(&self, out: &mut Out, progress: &Progress) -> Result {
        // If the documents go to standard output, the summary goes to stderr.
        if out.json && self.output.is_some() {
            return out.value(&json!({
                "namespace": self.namespace.to_string(),
                "documents": progress.records,
                "bytes": progress.bytes,
                "seconds": progress.elapsed().as_secs_f64(),
                "documents_per_s": progress.records_per_s(),
                "bytes_per_s": progress.bytes_per_s(),
            }));
        }
        out.note(progress.summary());
        Ok(())
    }
}
