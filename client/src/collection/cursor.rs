//! The results of a query, fetched one batch at a time.

use super::{
    builder::Pending,
    command::{Access, Target},
    reply::{Reply, deserialize},
};
use crate::error::Result;
use bson::{Document, doc};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use std::{
    collections::VecDeque,
    fmt,
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::runtime::Handle;
use tokio_stream::Stream;

/// A [`Stream`] of the documents that a query returns. Holds one batch of at most 16 MiB.
///
/// A document that is not a valid `T` is an error, after which the stream continues. Any other
/// error ends the stream. Dropping the cursor closes it on the server, in the background.
pub struct Cursor<T> {
    raw: RawCursor,
    document: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Cursor<T> {
    /// Runs a command that opens a cursor. `batch_size` applies to the later batches.
    pub(super) async fn open(
        target: &Target,
        access: Access,
        command: &Document,
        batch_size: Option<u32>,
    ) -> Result<Self> {
        let batch = Batch::of(&target.run(access, command).await?, "firstBatch")?;
        let (target, runtime) = (target.clone(), Handle::current());
        let raw = RawCursor { target, batch, batch_size, fetch: None, runtime };
        Ok(Self { raw, document: PhantomData })
    }

    /// Returns the next document, or `None` at the end. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<T>> {
        tokio_stream::StreamExt::next(self).await
    }

    /// Like [`Cursor::next`], for use with `?`.
    pub async fn try_next(&mut self) -> Result<Option<T>> {
        self.next().await.transpose()
    }

    /// Like [`Cursor::try_next`], but returns the document's BSON exactly as it was received.
    pub async fn try_next_bytes(&mut self) -> Result<Option<Bytes>> {
        std::future::poll_fn(|cx| self.raw.poll_next(cx)).await.transpose()
    }

    /// Returns all remaining documents, or the first error.
    pub async fn try_collect<C: Default + Extend<T>>(mut self) -> Result<C> {
        let mut all = C::default();
        while let Some(document) = self.try_next().await? {
            all.extend([document]);
        }
        Ok(all)
    }
}

impl<T: DeserializeOwned> Stream for Cursor<T> {
    type Item = Result<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<T>>> {
        Poll::Ready(ready!(self.raw.poll_next(cx)).map(|document| deserialize(&document?)))
    }
}

impl<T> fmt::Debug for Cursor<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cursor").field("id", &self.raw.batch.cursor).finish_non_exhaustive()
    }
}

struct Batch {
    /// The id with which the next batch is requested; 0 after the last one.
    cursor: i64,
    documents: VecDeque<Bytes>,
}

impl Batch {
    fn of(reply: &Reply, field: &str) -> Result<Self> {
        let (cursor, elements) = reply.read(|reply| {
            let cursor = reply.get_document("cursor")?;
            Ok((cursor.get_i64("id")?, cursor.get_array(field)?))
        })?;
        let documents = elements.into_iter().map(|one| Some(reply.share(one.ok()?.as_document()?)));
        let invalid = || reply.invalid("an element of a batch is not a document");
        Ok(Self { cursor, documents: documents.collect::<Option<_>>().ok_or_else(invalid)? })
    }
}

/// A cursor over encoded documents.
struct RawCursor {
    target: Target,
    batch: Batch,
    batch_size: Option<u32>,
    /// The request for the next batch.
    fetch: Option<Pending<'static, Batch>>,
    /// Closes the cursor, which may be dropped on any thread.
    runtime: Handle,
}

impl RawCursor {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes>>> {
        while self.batch.documents.is_empty() && self.batch.cursor != 0 {
            let start = || get_more(self.target.clone(), self.batch.cursor, self.batch_size);
            let fetched = ready!(self.fetch.get_or_insert_with(start).as_mut().poll(cx));
            self.fetch = None;
            self.batch = fetched.inspect_err(|_| self.kill())?;
        }
        Poll::Ready(self.batch.documents.pop_front().map(Ok))
    }

    fn kill(&mut self) {
        let id = std::mem::take(&mut self.batch.cursor);
        if id == 0 {
            return;
        }
        let target = self.target.outside();
        self.runtime.spawn(async move {
            let command = doc! {"killCursors": target.name(), "cursors": [id]};
            if let Err(error) = target.run(Access::Advance, &command).await {
                tracing::debug!(%error, "closing a cursor failed; it expires on the server");
            }
        });
    }
}

impl Drop for RawCursor {
    fn drop(&mut self) {
        self.kill();
    }
}

fn get_more(target: Target, id: i64, batch_size: Option<u32>) -> Pending<'static, Batch> {
    let mut command = doc! {"getMore": id, "collection": target.name()};
    if let Some(size) = batch_size {
        command.insert("batchSize", i64::from(size));
    }
    Box::pin(async move { Batch::of(&target.run(Access::Advance, &command).await?, "nextBatch") })
}
