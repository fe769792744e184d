//! Imports and exports documents, in the formats of `millpond import` and `millpond export`.

use super::documents::{Query, next, write};
use crate::{
    failure::{Failure, Result},
    session::Caller,
};
use axum::{Json, body::Body, extract};
use bytes::Bytes;
use millpond_bson::{
    DOCUMENT_BYTES_MAX, Document, doc,
    json::{self, Mode},
};
use millpond_client::Collection;
use millpond_formats::{BYTE_ORDER_MARK, Decoder, Dump, Entry, Place, csv, lookup};
use serde::Deserialize;
use serde_json::json;
use std::io;

/// Size and number of the documents of one insert, and size of a chunk of an export.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_DOCUMENTS: usize = 1_000;
/// Errors that the result of an import describes.
const ERRORS_MAX: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Format {
    Json,
    Canonical,
    Csv,
    Bson,
}

#[derive(Deserialize)]
pub(super) struct Destination {
    namespace: String,
    format: Format,
}

/// An import that continues after invalid and refused documents.
struct Import {
    collection: Collection,
    places: Vec<Place>,
    batch: Vec<Document>,
    batch_bytes: usize,
    inserted: u64,
    failed: u64,
    errors: Vec<String>,
}

impl Import {
    fn note_failure(&mut self, why: String) {
        self.failed += 1;
        self.errors.push(why);
        self.errors.truncate(ERRORS_MAX);
    }

    async fn add(&mut self, Entry { place, document }: Entry) -> Result<()> {
        let fits = |it: Document| match it.byte_len() {
            ..=DOCUMENT_BYTES_MAX => Ok(it),
            _ => Err("the document exceeds 16 MiB".to_owned()),
        };
        match document.and_then(fits) {
            Ok(document) => {
                if self.batch_bytes + document.byte_len() > BATCH_BYTES
                    || self.batch.len() == BATCH_DOCUMENTS
                {
                    self.flush().await?;
                }
                self.batch_bytes += document.byte_len();
                self.places.push(place);
                self.batch.push(document);
            }
            Err(why) => self.note_failure(format!("{place}: {why}")),
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<()> {
        let (documents, places) =
            (std::mem::take(&mut self.batch), std::mem::take(&mut self.places));
        self.batch_bytes = 0;
        if documents.is_empty() {
            return Ok(());
        }
        let insert =
            doc! {"insert": self.collection.name(), "ordered": false, "documents": documents};
        let written = write(&self.collection, insert).await.map_err(|mut failure| {
            failure.message += &format!(" ({} documents were imported before)", self.inserted);
            failure
        })?;
        self.inserted += written.count;
        for error in written.write_errors {
            let place = places.get(error.index).map(Place::to_string).unwrap_or_default();
            self.note_failure(format!("{place}: {}", error.message));
        }
        Ok(())
    }
}

/// Inserts the documents of the file that is the request's body.
pub(super) async fn import(
    Caller(client): Caller,
    extract::Query(to): extract::Query<Destination>,
    file: Bytes,
) -> Result {
    let text = file.strip_prefix(BYTE_ORDER_MARK).filter(|_| to.format != Format::Bson);
    let mut source = text.unwrap_or(&file);
    let mut decoder: Box<dyn Decoder + Send> = match to.format {
        Format::Json | Format::Canonical => Box::new(millpond_formats::Json::default()),
        Format::Csv => {
            let options = csv::Options { ignore_blanks: true, ..csv::Options::default() };
            Box::new(csv::Csv::open(&mut source, options).map_err(Failure::invalid)?)
        }
        Format::Bson => Box::new(Dump::default()),
    };
    let (collection, (places, batch, errors)) =
        (client.collection(&to.namespace), Default::default());
    let mut import =
        Import { collection, places, batch, batch_bytes: 0, inserted: 0, failed: 0, errors };
    loop {
        match decoder.next(&mut source) {
            Ok(Some(entry)) => import.add(entry).await?,
            Ok(None) => break,
            Err(why) => {
                break import.note_failure(format!("{why}; the rest of the file was not read"));
            }
        }
    }
    import.flush().await?;
    Ok(Json(
        json!({ "inserted": import.inserted, "failed": import.failed, "errors": import.errors }),
    ))
}

#[derive(Deserialize)]
pub(super) struct Export {
    query: Query,
    format: Format,
    /// The columns of CSV.
    #[serde(default)]
    fields: Vec<String>,
}

impl Export {
    fn encode(&self, document: &Document, out: &mut Vec<u8>) {
        let mut line = |mode| out.extend((json::to_string(document, mode) + "\n").bytes());
        match self.format {
            Format::Json => line(Mode::Relaxed),
            Format::Canonical => line(Mode::Canonical),
            Format::Bson => out.extend_from_slice(document.as_bytes()),
            Format::Csv => {
                let values = self.fields.iter().map(|field| lookup(document.view(), field));
                csv::write_row(out, values.map(csv::cell));
            }
        }
    }
}

/// Streams the results of a query. A later failure aborts the response, so it never looks complete.
pub(super) async fn export(Caller(client): Caller, Json(export): Json<Export>) -> Result<Body> {
    let mut cursor = export.query.open(&client, 0).await?;
    let mut chunk = Vec::new();
    if export.format == Format::Csv {
        csv::write_row(&mut chunk, export.fields.iter());
    }
    // The control thread polls the body, so the documents are encoded by a task of this thread.
    let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
    tokio::spawn(async move {
        let last = loop {
            match next(&mut cursor).await {
                Ok(Some(document)) => export.encode(&document, &mut chunk),
                Ok(None) => break Ok(chunk),
                Err(failure) => break Err(io::Error::other(failure.message)),
            }
            if chunk.len() >= BATCH_BYTES
                && sender.send(Ok(std::mem::take(&mut chunk))).await.is_err()
            {
                return;
            }
        };
        // The browser may have left.
        let _ = sender.send(last).await;
    });
    Ok(Body::from_stream(futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx))))
}
