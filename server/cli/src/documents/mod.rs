//! Files of documents, as `millpond import` reads them and `millpond export` writes them.
//!
//! - [`millpond_formats`]: the decoders of the three formats
//! - `metadata`: the options and indexes beside a dump
//! - `output`: a file that is compressed, and replaced only when it is complete
//!
//! Documents stay encoded, so a dump keeps every byte of them.

pub(crate) mod metadata;
#[cfg(test)]
mod tests;

use crate::input::{self, Input, Reader};
use clap::ValueEnum;
use millpond_bson::Document;
use millpond_formats::{BYTE_ORDER_MARK, Decoder, Dump, Entry, Json, csv};
use std::{
    fmt,
    io::{self, BufRead},
    path::Path,
    str::FromStr,
};

/// Maximum size of the documents of a batch, unless it has only one.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Maximum number of entries of a batch.
const BATCH_ENTRIES_MAX: usize = 5_000;

/// The name of a collection with its database.
#[derive(Clone, Debug)]
pub(crate) struct Namespace {
    pub(crate) database: String,
    pub(crate) collection: String,
}

impl FromStr for Namespace {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('.') {
            Some((database, collection)) if !database.is_empty() && !collection.is_empty() => {
                Ok(Self { database: database.into(), collection: collection.into() })
            }
            _ => Err("expected DATABASE.COLLECTION, for example shop.orders"),
        }
    }
}

impl fmt::Display for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.database, self.collection)
    }
}

/// The format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Json,
    Csv,
    Bson,
}

impl Format {
    /// Returns the format that the extension names, before any `.gz` or `.zst`. Default: JSON.
    pub(crate) fn of(path: Option<&Path>) -> Self {
        let name = path.map(|path| path.to_string_lossy().to_lowercase()).unwrap_or_default();
        match name.trim_end_matches(".gz").trim_end_matches(".zst").rsplit_once('.') {
            Some((_, "csv")) => Self::Csv,
            Some((_, "bson")) => Self::Bson,
            _ => Self::Json,
        }
    }
}

/// Reads `path`, or standard input, in batches that each fit one command.
pub(crate) fn read(
    path: Option<&Path>,
    format: Format,
    csv: csv::Options,
) -> io::Result<Input<Vec<Entry>>> {
    // The length of a dump's first document can look like the magic bytes of gzip.
    let is_plain = path.and_then(Path::extension).is_some_and(|extension| extension == "bson");
    Input::spawn(path, move |source, send| {
        let source = if is_plain { source } else { input::decompress(source)? };
        read_batches(source, format, csv, |batch| send.blocking_send(Ok(batch)).is_ok())
    })
}

/// Decodes `source` until it ends or `send` returns false. Entries before an error are sent.
fn read_batches(
    mut source: Reader,
    format: Format,
    csv: csv::Options,
    mut send: impl FnMut(Vec<Entry>) -> bool,
) -> io::Result<()> {
    if format != Format::Bson && source.fill_buf()?.starts_with(BYTE_ORDER_MARK) {
        source.consume(BYTE_ORDER_MARK.len());
    }
    let mut decoder: Box<dyn Decoder> = match format {
        Format::Json => Box::new(Json::default()),
        Format::Csv => Box::new(csv::Csv::open(&mut source, csv)?),
        Format::Bson => Box::new(Dump::default()),
    };
    let (mut batch, mut bytes) = (Vec::new(), 0);
    let mut flush = |batch: &mut Vec<Entry>| batch.is_empty() || send(std::mem::take(batch));
    loop {
        let entry = match decoder.next(&mut source) {
            Ok(Some(entry)) => entry,
            end => {
                flush(&mut batch);
                return end.map(drop);
            }
        };
        let len = entry.document.as_ref().map_or_else(String::len, Document::byte_len);
        let is_full = bytes + len > BATCH_BYTES_MAX || batch.len() == BATCH_ENTRIES_MAX;
        if is_full && !flush(&mut batch) {
            return Ok(());
        }
        bytes = if batch.is_empty() { len } else { bytes + len };
        batch.push(entry);
        // The next read may block on interactive input.
        if source.buffer().trim_ascii_start().is_empty() && !flush(&mut batch) {
            return Ok(());
        }
    }
}
