//! The change stream of the source, reduced to what has changed.

use super::{documents::Key, server::Server};
use crate::error::{Error, Result};
use bson::{RawDocument, RawDocumentBuf, Timestamp, doc};
use mongodb::change_stream::{ChangeStream, event::ResumeToken};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// The source waits so long for an event.
const EVENT_WAIT: Duration = Duration::from_millis(50);
/// A batch ends at this many events, or after this time.
const BATCH_EVENTS_MAX: usize = 20_000;
const BATCH_TIME_MAX: Duration = Duration::from_millis(250);

/// Where a stream continues.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Position {
    At(Timestamp),
    After(ResumeToken),
}

impl Position {
    /// A token begins with the hexadecimal digits of 0x82 and of its time.
    pub(super) fn time(&self) -> Result<Timestamp> {
        let token = match self {
            Self::At(time) => return Ok(*time),
            Self::After(token) => bson::serialize_to_document(token)?,
        };
        let digits = token.get_str("_data")?.strip_prefix("82").and_then(|it| it.get(..16));
        let bits = digits.and_then(|it| u64::from_str_radix(it, 16).ok());
        let bits = bits.ok_or_else(|| Error::malformed("a resume token has an unknown form"))?;
        Ok(Timestamp { time: (bits >> 32) as u32, increment: bits as u32 })
    }
}

/// The effect of some consecutive events.
#[derive(Default)]
pub(super) struct Batch {
    /// By the full name of the collection.
    pub(super) keys: BTreeMap<String, BTreeSet<Key>>,
    /// The collections that had an event other than a delete.
    pub(super) written: BTreeSet<String>,
    /// The names that a collection has lost or taken.
    pub(super) replaced: BTreeSet<String>,
    /// Whether it ends with the last event of its time.
    pub(super) is_complete: bool,
}

pub(super) struct Changes<'a> {
    server: &'a Server,
    stream: ChangeStream<RawDocumentBuf>,
}

impl<'a> Changes<'a> {
    pub(super) async fn open(server: &'a Server, position: &Position) -> Result<Self> {
        let fields = doc! {"operationType": 1, "ns": 1, "to": 1, "documentKey": 1};
        let skip = server.is_millpond.then(|| doc! {"$changeStreamSkipPurged": {}});
        let watch =
            server.client.watch().pipeline(skip.into_iter().chain([doc! {"$project": fields}]));
        let watch = watch.max_await_time(EVENT_WAIT).batch_size(BATCH_EVENTS_MAX as u32);
        let opened = match position {
            Position::At(time) => watch.start_at_operation_time(*time).await,
            Position::After(token) => watch.resume_after(token.clone()).await,
        };
        Ok(Self { server, stream: opened.map_err(|it| server.failure(it))?.with_type() })
    }

    /// Returns the next events, and the position after them if it is known.
    pub(super) async fn next(&mut self) -> Result<(Batch, Option<Position>)> {
        let (mut batch, began) = (Batch::default(), Instant::now());
        for _ in 0..BATCH_EVENTS_MAX {
            match self.stream.next_if_any().await.map_err(|it| self.server.failure(it))? {
                Some(event) => batch.add(&event)?,
                None => batch.is_complete = true,
            }
            if batch.is_complete || began.elapsed() >= BATCH_TIME_MAX {
                break;
            }
        }
        if !self.stream.is_alive() && batch.is_complete {
            return Err(Error::transient("the change stream has ended"));
        }
        Ok((batch, self.stream.resume_token().map(Position::After)))
    }
}

impl Batch {
    fn add(&mut self, event: &RawDocument) -> Result {
        let name = |field: &str| {
            let parts = event.get_document(field).ok()?;
            Some(format!("{}.{}", parts.get_str("db").ok()?, parts.get_str("coll").ok()?))
        };
        match (event.get_str("operationType")?, name("ns")) {
            (operation @ ("insert" | "update" | "replace" | "delete"), Some(name)) => {
                if operation != "delete" {
                    self.written.insert(name.clone());
                }
                self.keys
                    .entry(name)
                    .or_default()
                    .insert(Key::of(event.get_document("documentKey")?)?);
            }
            ("drop" | "rename", from) => self.replaced.extend(from.into_iter().chain(name("to"))),
            _ => {}
        }
        Ok(())
    }
}
