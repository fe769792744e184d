//! Imports and exports documents, in the formats of `millpond import` and `millpond export`.

use super::documents::{Query, next, write};
use crate::{
    failure::{Failure, Result},
    session::Caller,
};
use axum::{
    Json,
    body::Body,
    extract::{self, FromRequestParts},
    http::{StatusCode, request::Parts},
};
use bytes::Bytes;
use millpond_bson::{
    DOCUMENT_BYTES_MAX, Document, doc,
    json::{self, Mode},
};
use millpond_client::Collection;
use millpond_formats::{BYTE_ORDER_MARK, Decoder, Dump, Entry, Place, csv, lookup};
use serde::Deserialize;
use serde_json::json;
use std::{io, time::Duration};
use tokio::sync::{
    Semaphore, SemaphorePermit,
    mpsc::{self, Sender},
};

/// Size and number of the documents of one insert, and size of a chunk of an export.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_DOCUMENTS: usize = 1_000;
/// Errors that the result of an import describes.
const ERRORS_MAX: usize = 10;
/// Imports and exports at a time, and columns of an export.
const TRANSFERS_MAX: usize = 2;
const COLUMNS_MAX: usize = 1_000;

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
    async fn run(&mut self, file: &[u8], format: Format) -> Result<()> {
        let mut source =
            file.strip_prefix(BYTE_ORDER_MARK).filter(|_| format != Format::Bson).unwrap_or(file);
        let mut decoder: Box<dyn Decoder + Send> = match format {
            Format::Json | Format::Canonical => Box::new(millpond_formats::Json::default()),
            Format::Csv => {
                let options = csv::Options { ignore_blanks: true, ..csv::Options::default() };
                Box::new(csv::Csv::open(&mut source, options).map_err(Failure::invalid)?)
            }
            Format::Bson => Box::new(Dump::default()),
        };
        loop {
            match decoder.next(&mut source) {
                Ok(Some(entry)) => self.add(entry).await?,
                end => return self.flush().await.and(end.map(drop).map_err(Failure::invalid)),
            }
            tokio::task::consume_budget().await;
        }
    }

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
        let written = write(&self.collection, insert).await?;
        self.inserted += written.count;
        for error in written.write_errors {
            let place = places.get(error.index).map(Place::to_string).unwrap_or_default();
            self.note_failure(format!("{place}: {}", error.message));
        }
        Ok(())
    }
}

/// The turn to import or export, which bounds their memory. It is taken before a file is read.
pub(super) struct Turn(
    #[expect(dead_code, reason = "it is held until it is dropped")] SemaphorePermit<'static>,
);

impl<S: Sync> FromRequestParts<S> for Turn {
    type Rejection = Failure;

    async fn from_request_parts(_: &mut Parts, _: &S) -> Result<Self> {
        static TRANSFERS: Semaphore = Semaphore::const_new(TRANSFERS_MAX);
        let busy = |_| {
            Failure::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "other imports or exports are running",
                "retry later",
            )
        };
        TRANSFERS.try_acquire().map(Self).map_err(busy)
    }
}

/// Returns a body, and the sender of its chunks. The control thread polls the body, so a task of
/// this thread must do the work.
fn streamed() -> (Sender<io::Result<Vec<u8>>>, Body) {
    let (sender, mut receiver) = mpsc::channel(1);
    (sender, Body::from_stream(futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx))))
}

/// Inserts the documents of the file that is the request's body. The JSON of the result follows a
/// space for each second, so that the connection is never idle.
pub(super) async fn import(
    Caller(client): Caller,
    extract::Query(to): extract::Query<Destination>,
    turn: Turn,
    file: Bytes,
) -> Body {
    let (sender, body) = streamed();
    let (collection, (places, batch, errors)) =
        (client.collection(&to.namespace), Default::default());
    let mut import =
        Import { collection, places, batch, batch_bytes: 0, inserted: 0, failed: 0, errors };
    tokio::spawn(async move {
        let keep_alive = async {
            while sender.send(Ok(b" ".into())).await.is_ok() {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        let stopped = tokio::select! {
            outcome = import.run(&file, to.format) => outcome.err().map(|failure| failure.message),
            () = keep_alive => return,
        };
        drop((turn, file));
        let Import { inserted, failed, errors, .. } = import;
        let result =
            json!({ "inserted": inserted, "failed": failed, "errors": errors, "stopped": stopped });
        // The browser may have left.
        let _ = sender.send(Ok(result.to_string().into())).await;
    });
    body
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
                let values = self
                    .fields
                    .iter()
                    .map(|it| document.get(it).or_else(|| lookup(document.view(), it)));
                csv::write_row(out, values.map(csv::cell));
            }
        }
    }
}

/// Streams the results of a query. A later failure aborts the response, so it never looks complete.
pub(super) async fn export(
    Caller(client): Caller,
    turn: Turn,
    Json(export): Json<Export>,
) -> Result<Body> {
    if export.fields.len() > COLUMNS_MAX {
        return Err(Failure::invalid(format!("an export has at most {COLUMNS_MAX} columns")));
    }
    let mut cursor = export.query.open(&client, 0).await?;
    let mut chunk = Vec::new();
    if export.format == Format::Csv {
        csv::write_row(&mut chunk, export.fields.iter());
    }
    let (sender, body) = streamed();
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
        drop((turn, cursor));
        // The browser may have left.
        let _ = sender.send(last).await;
    });
    Ok(body)
}
