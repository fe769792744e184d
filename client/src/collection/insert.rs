//! `insert_one` and `insert_many`.

use super::{
    Collection,
    builder::Pending,
    command::{Access, Target, serialize},
    reply::Written,
};
use crate::error::{Effect, Error, Result, WriteError};
use bson::{Bson, RawArrayBuf, RawDocumentBuf, oid::ObjectId, raw::cstr, rawdoc};
use serde::Serialize;
use std::{borrow::Borrow, collections::HashMap};

/// Maximum size of the documents of one command, unless there is only one. A document has at least
/// 10 bytes, so this also keeps the limit of 100,000 statements.
const BATCH_BYTES_MAX: usize = 1_000_000;

/// The result of [`Collection::insert_one`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct InsertOneResult {
    /// The `_id` of the document.
    pub inserted_id: Bson,
}

/// The result of [`Collection::insert_many`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct InsertManyResult {
    /// The `_id` of each document, by its position in the input.
    pub inserted_ids: HashMap<usize, Bson>,
}

impl<T: Serialize> Collection<T> {
    /// Inserts a document. One without an `_id` receives a new [`ObjectId`].
    ///
    /// # Errors
    /// If the `_id` exists ([`Error::is_duplicate_key`]), or the document exceeds 16 MiB.
    pub async fn insert_one(&self, document: impl Borrow<T>) -> Result<InsertOneResult> {
        let mut result = self.insert_many([document]).await?;
        Ok(InsertOneResult { inserted_id: result.inserted_ids.remove(&0).unwrap_or_default() })
    }

    /// Inserts any number of documents, in batches that each have the API timeout.
    ///
    /// The insert is not atomic. An error has [`Effect::Done`] if some documents were inserted,
    /// and [`Error::Command`] lists those that were refused.
    pub fn insert_many(&self, documents: impl IntoIterator<Item: Borrow<T>>) -> InsertMany<'_> {
        let documents = documents.into_iter().map(|one| serialize(one.borrow())).collect();
        InsertMany { target: &self.target, documents, ordered: true }
    }
}

/// The builder of [`Collection::insert_many`].
#[derive(Debug)]
#[must_use = "a builder does nothing until it is awaited"]
pub struct InsertMany<'a> {
    target: &'a Target,
    documents: Result<Vec<RawDocumentBuf>>,
    ordered: bool,
}

impl InsertMany<'_> {
    /// Sets whether the first refused document ends the insert. Default: true.
    pub fn ordered(self, ordered: bool) -> Self {
        Self { ordered, ..self }
    }

    async fn run(self) -> Result<InsertManyResult> {
        let (target, ordered, mut documents) = (self.target, self.ordered, self.documents?);
        let ids: Result<Vec<Bson>, _> = documents.iter_mut().map(identify).collect();
        let ids = ids.map_err(|error| Error::bson("reading an _id", &error))?;
        let (mut sent, mut effect, mut errors) = (0, Effect::None, Vec::new());
        while sent < documents.len() {
            let batch = first_batch(&documents[sent..]);
            let access = if batch.len() == 1 { Access::WriteOne } else { Access::WriteBatch };
            let array: RawArrayBuf = batch.iter().collect();
            let command = rawdoc! {"insert": target.name(), "ordered": ordered, "documents": array};
            let reply = target.run_raw(access, command).await.map_err(|error| {
                if error.effect() == Effect::None { error.with_effect(effect) } else { error }
            })?;
            let Written { n, write_errors, .. } = reply.fields()?;
            if n > 0 {
                effect = Effect::Done;
            }
            let in_input = |error: WriteError| WriteError { index: sent + error.index, ..error };
            errors.extend(write_errors.into_iter().map(in_input));
            sent += batch.len();
            if ordered || sent == documents.len() {
                reply.check_writes(std::mem::take(&mut errors), effect)?;
            }
        }
        Ok(InsertManyResult { inserted_ids: ids.into_iter().enumerate().collect() })
    }
}

impl<'a> IntoFuture for InsertMany<'a> {
    type Output = Result<InsertManyResult>;
    type IntoFuture = Pending<'a, InsertManyResult>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

/// Returns the `_id`, which is added if it is missing. The server moves it to the front.
fn identify(document: &mut RawDocumentBuf) -> bson::error::Result<Bson> {
    if let Some(id) = document.get("_id")? {
        return id.try_into();
    }
    let id = ObjectId::new();
    document.append(cstr!("_id"), id);
    Ok(id.into())
}

/// Returns the documents of the next command. `documents` must not be empty.
fn first_batch(documents: &[RawDocumentBuf]) -> &[RawDocumentBuf] {
    let mut bytes = 0;
    let fitting = documents.iter().take_while(|document| {
        bytes += document.as_bytes().len();
        bytes <= BATCH_BYTES_MAX
    });
    &documents[..fitting.count().max(1)]
}
