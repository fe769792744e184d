//! `millpond import`: writes the documents of a file or of standard input to a collection.
//!
//! A thread decodes batches while one command at a time writes them, so updates of the same
//! document take effect in the order of the input.

use crate::{
    documents::{self, Format, Namespace, metadata::Metadata},
    fail::{Fail, Result},
    global::Global,
    input::{self, Input},
    out::Out,
    progress::{Progress, thousands},
    remote::Remote,
};
use clap::{Args, ValueEnum};
use millpond_bson::{DOCUMENT_BYTES_MAX, Document, DocumentBuilder, ObjectId, doc};
use millpond_client::{Collection, bson};
use millpond_formats::{Entry, Place, csv, lookup};
use serde_json::json;
use std::path::PathBuf;

/// Maximum number of failures that are printed as text. With `--json`, all are printed.
const FAILURES_SHOWN_MAX: u64 = 100;
// MongoDB's codes of the refusals that a flag can avoid.
const SHARD_KEY_NOT_FOUND: i32 = 61;
const DOCUMENT_VALIDATION_FAILURE: i32 = 121;
const DUPLICATE_KEY: i32 = 11000;

/// Write documents from JSON, CSV or a BSON dump to a collection
#[derive(Args)]
#[command(after_help = "\
Formats:
  json  Extended JSON: a document per line, an array, or indented documents.
  csv   The first line names the fields; `a.b` is nested. Numbers, true and
        false are recognised, but 007 stays a string. A name can end with a
        type, as in zip.string(): string, int32, int64, double, decimal,
        boolean, date or objectId.
  bson  NAME.bson of mongodump or `millpond export`. Options and indexes come
        from NAME.metadata.json, if it exists.

A document that is invalid or refused is reported with its line. The others are
written, and the exit code is 1.

Examples:
  millpond import shop.orders orders.ndjson.zst
  millpond import shop.users users.csv --mode merge --upsert-fields email
  millpond import shop.orders dump/shop/orders.bson --drop")]
pub(crate) struct Import {
    /// Database and collection, such as shop.orders
    namespace: Namespace,
    /// File to read, plain or compressed with gzip or zstd; `-` is standard input [default: -]
    file: Option<PathBuf>,
    /// Format of the input [default: by the file's extension, or json]
    #[arg(long, alias = "type", value_enum)]
    format: Option<Format>,
    /// Drop the collection first, and with it its topic
    #[arg(long)]
    drop: bool,
    /// Whether a document that exists is refused, replaced or updated [default: insert, or upsert
    /// with --upsert-fields]
    #[arg(long, value_enum)]
    mode: Option<Mode>,
    /// Fields that identify a document; separate several with commas [default: _id]
    #[arg(long, alias = "upsertFields", value_name = "FIELD", value_delimiter = ',')]
    upsert_fields: Vec<String>,
    /// Names of the columns of CSV without a header line; separate them with commas
    #[arg(long, short = 'f', value_name = "FIELD", value_delimiter = ',')]
    fields: Vec<String>,
    /// Omit the empty cells of CSV
    #[arg(long, alias = "ignoreBlanks")]
    ignore_blanks: bool,
    /// Stop at the first document that is invalid or refused
    #[arg(long, alias = "stopOnError")]
    stop_on_error: bool,
    /// Write documents that the collection's validator would refuse
    #[arg(long, alias = "bypassDocumentValidation")]
    bypass_validation: bool,
    /// Do not restore the options and indexes of a dump
    #[arg(long)]
    no_metadata: bool,
    /// Flags of mongoimport for what is detected here
    #[arg(
        long = "headerline",
        aliases = ["jsonArray", "columnsHaveTypes"],
        hide = true,
        action = clap::ArgAction::Count
    )]
    _detected: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Mode {
    Insert,
    Upsert,
    Merge,
}

impl Import {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let path = self.file.as_deref();
        let format = self.format.unwrap_or_else(|| Format::of(path));
        self.check(format)?;
        let csv = csv::Options { fields: self.fields.clone(), ignore_blanks: self.ignore_blanks };
        let mut input = documents::read(path, format, csv)
            .map_err(|e| Fail::io(format_args!("read {}", input::name_of(path)), &e))?;
        let dump = path.filter(|_| format == Format::Bson && !self.no_metadata);
        let metadata = dump.and_then(Metadata::path_beside).map(|path| Metadata::read(&path));
        let metadata = metadata.transpose()?.flatten();
        let client = Remote::connect(global).await?.client;
        let collection = client.collection(&self.namespace.to_string());

        // A file of the wrong format must not cost the collection.
        let first = next_batch(&mut input).await?;
        if self.drop {
            if let Some(Entry { place, document: Err(why) }) = first.iter().flatten().next() {
                let message = format!("{place} of {}: {why}", input.name);
                return Err(Fail::new(message, "check the file and --format; nothing was dropped"));
            }
            // A full disk would purge the dropped collection at once, and refuse the new one.
            let nodes = client.admin().describe_cluster().await.map(|it| it.nodes);
            if nodes.iter().flatten().any(|node| node.disk.as_ref().is_some_and(|it| it.is_full)) {
                return Err(Fail::new(
                    "the disk of a node is full",
                    "free space; nothing was dropped",
                ));
            }
            collection.drop().await?;
        }
        let progress = Progress::new(out, input.bytes_total).of("documents");
        let mut report = Report {
            progress,
            json: out.json,
            inserted: 0,
            modified: 0,
            failed: 0,
            first_refusal: None,
        };
        if let Some(metadata) = metadata {
            for failure in metadata.restore(&client, &self.namespace).await? {
                report.fail(&failure);
            }
        }
        let written = self.write_all(first, &mut input, &collection, &mut report).await;
        let reported = report.summary(&self, out);
        written?;
        if report.failed > 0 {
            return Err(self.incomplete(&report));
        }
        reported
    }

    fn check(&self, format: Format) -> Result {
        if format != Format::Csv && (!self.fields.is_empty() || self.ignore_blanks) {
            let message = "--fields and --ignore-blanks apply only to CSV";
            return Err(Fail::usage(message, "give --format csv, or leave them out"));
        }
        if self.mode() == Mode::Insert && !self.upsert_fields.is_empty() {
            let message = "--upsert-fields does not apply to inserts";
            return Err(Fail::usage(message, "give --mode upsert or --mode merge"));
        }
        Ok(())
    }

    fn mode(&self) -> Mode {
        self.mode.unwrap_or(if self.upsert_fields.is_empty() { Mode::Insert } else { Mode::Upsert })
    }

    async fn write_all(
        &self,
        mut next: Option<Vec<Entry>>,
        input: &mut Input<Vec<Entry>>,
        collection: &Collection,
        report: &mut Report,
    ) -> Result {
        while let Some(batch) = next {
            let (statements, mut failures) = self.statements(batch);
            let written = self.write(collection, &statements, &mut failures, report).await;
            failures.sort_by_key(|failure| failure.index);
            failures.truncate(if self.stop_on_error { 1 } else { failures.len() });
            for Failure { place, why, .. } in &failures {
                report.fail(&Fail::new(format!("{place} of {}: {why}", input.name), ""));
            }
            written?;
            if self.stop_on_error && !failures.is_empty() {
                break;
            }
            report.progress.at(input.bytes_read());
            next = next_batch(input).await?;
        }
        Ok(())
    }

    /// Returns the statements of a batch, and the entries that have none.
    fn statements(&self, batch: Vec<Entry>) -> (Vec<Statement>, Vec<Failure>) {
        let (mut statements, mut failures) = (Vec::new(), Vec::new());
        for (index, Entry { place, document }) in batch.into_iter().enumerate() {
            let bytes = document.as_ref().map_or(0, Document::byte_len) as u64;
            match document.and_then(|document| self.statement(document)) {
                Ok(body) => statements.push(Statement { index, place, body, bytes }),
                Err(why) => failures.push(Failure { index, place, why }),
            }
            if self.stop_on_error && !failures.is_empty() {
                break;
            }
        }
        (statements, failures)
    }

    /// Returns the element of an `insert` or `update` command that writes `document`.
    fn statement(&self, mut document: Document) -> Result<Document, String> {
        if self.upsert_fields.is_empty() && !document.contains_key("_id") {
            let mut identified = DocumentBuilder::with_capacity(document.byte_len() + 17);
            identified.append("_id", ObjectId(bson::oid::ObjectId::new().bytes()));
            identified.append_all(&document);
            document = identified.finish();
        }
        if document.byte_len() > DOCUMENT_BYTES_MAX {
            return Err(format!("the document is larger than {DOCUMENT_BYTES_MAX} bytes"));
        }
        let has_operator = document.first().is_some_and(|(name, _)| name.starts_with(b"$"));
        let update = match self.mode() {
            Mode::Insert => return Ok(document),
            Mode::Upsert if has_operator => return Err("the first field starts with `$`".into()),
            Mode::Upsert => document.clone(),
            Mode::Merge => doc! {"$set": &document},
        };
        let mut filter = DocumentBuilder::new();
        let id = self.upsert_fields.is_empty().then_some("_id");
        for field in self.upsert_fields.iter().map(String::as_str).chain(id) {
            let value = lookup(document.view(), field);
            let value = value.ok_or_else(|| format!("there is no field `{field}`"))?;
            // Without `$eq`, a value could act as a pattern or an operator.
            filter.append(field, doc! {"$eq": value});
        }
        Ok(doc! {"q": filter.finish(), "u": update, "upsert": true})
    }

    /// Runs the statements, and adds those that the server refuses to `failures`.
    async fn write(
        &self,
        collection: &Collection,
        mut statements: &[Statement],
        failures: &mut Vec<Failure>,
        report: &mut Report,
    ) -> Result {
        let is_insert = self.mode() == Mode::Insert;
        let ordered = self.stop_on_error || !is_insert;
        while let Some(first) = statements.first() {
            let written = collection.run_write(self.command(statements, ordered)).await;
            let written = written.map_err(|error| {
                let message = format!("the import stopped at {}: {error}", first.place);
                Fail { message, ..error.into() }
            })?;
            // An ordered command ends at its first error.
            let end = written.write_errors.first().filter(|_| ordered).map(|e| e.index + 1);
            let (run, rest) = statements.split_at(end.unwrap_or(usize::MAX).min(statements.len()));
            let mut bytes: u64 = run.iter().map(|statement| statement.bytes).sum();
            for error in written.write_errors {
                let Some(refused) = run.get(error.index) else { continue };
                bytes = bytes.saturating_sub(refused.bytes);
                report.first_refusal.get_or_insert(error.code);
                let (index, place) = (refused.index, refused.place);
                failures.push(Failure { index, place, why: error.message });
            }
            report.progress.add(written.count, bytes);
            report.inserted += if is_insert { written.count } else { written.upserted_count };
            report.modified += written.modified_count;
            statements = if self.stop_on_error { &[] } else { rest };
        }
        Ok(())
    }

    fn command(&self, statements: &[Statement], ordered: bool) -> bson::RawDocumentBuf {
        let (name, field) = match self.mode() {
            Mode::Insert => ("insert", "documents"),
            Mode::Upsert | Mode::Merge => ("update", "updates"),
        };
        let mut command = DocumentBuilder::new();
        command.append(name, self.namespace.collection.as_str()).append("ordered", ordered);
        command.append("bypassEmptyTsReplacement", true);
        command.append_some("bypassDocumentValidation", self.bypass_validation.then_some(true));
        command.array(field, |array| array.extend(statements.iter().map(|one| &one.body)));
        bson::RawDocumentBuf::from_bytes(command.into_vec()).expect("the builder writes BSON")
    }

    /// Returns the failure of an import that has reported failures.
    fn incomplete(&self, report: &Report) -> Fail {
        let mut message = format!("the import is incomplete: {} failed", thousands(report.failed));
        if report.failed > FAILURES_SHOWN_MAX && !report.json {
            message += &format!(", of which {FAILURES_SHOWN_MAX} are shown; --json shows all");
        }
        let advice = match (report.first_refusal, self.mode()) {
            (Some(DUPLICATE_KEY), Mode::Insert) => "--mode upsert replaces documents that exist",
            (Some(DOCUMENT_VALIDATION_FAILURE), _) => {
                "compare the input with the collection's validator, or give --bypass-validation"
            }
            (Some(SHARD_KEY_NOT_FOUND), Mode::Upsert | Mode::Merge) => {
                "add the fields of the shard key to --upsert-fields"
            }
            (None, _) if report.progress.records == 0 => "check the file and --format",
            _ => "correct the input, and import it again",
        };
        Fail::new(message, advice)
    }
}

async fn next_batch(input: &mut Input<Vec<Entry>>) -> Result<Option<Vec<Entry>>> {
    input.next().await.map_err(|e| Fail::io(format_args!("read {}", input.name), &e))
}

/// The write of one document.
struct Statement {
    /// The position in the batch.
    index: usize,
    place: Place,
    body: Document,
    /// The size of the document.
    bytes: u64,
}

/// A document that was not written.
struct Failure {
    /// The position in the batch.
    index: usize,
    place: Place,
    why: String,
}

/// Counts and prints the results.
struct Report {
    /// Counts the documents that were written.
    progress: Progress,
    json: bool,
    inserted: u64,
    modified: u64,
    /// Number of documents and indexes that failed.
    failed: u64,
    /// The code of the first document that the server has refused.
    first_refusal: Option<i32>,
}

impl Report {
    fn fail(&mut self, failure: &Fail) {
        self.failed += 1;
        if self.json || self.failed <= FAILURES_SHOWN_MAX {
            self.progress.suspend(|| failure.report(self.json));
        }
    }

    fn summary(&self, import: &Import, out: &mut Out) -> Result {
        let progress = &self.progress;
        progress.finish();
        if out.json {
            out.value(&json!({
                "namespace": import.namespace.to_string(),
                "documents": progress.records,
                "inserted": self.inserted,
                "modified": self.modified,
                "failed": self.failed,
                "bytes": progress.bytes,
                "seconds": progress.elapsed().as_secs_f64(),
                "documents_per_s": progress.records_per_s(),
                "bytes_per_s": progress.bytes_per_s(),
            }))?;
            return out.flush();
        }
        let mut text = progress.summary();
        if import.mode() != Mode::Insert {
            let (inserted, modified) = (thousands(self.inserted), thousands(self.modified));
            text += &format!("; {inserted} inserted, {modified} modified");
        }
        out.note(text);
        Ok(())
    }
}
