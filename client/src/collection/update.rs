//! Updates, replacements and deletes.

use super::{
    Collection,
    builder::{Pending, options},
    command::{Access, Target, encode, serialize},
    reply::Written,
};
use crate::error::{Effect, Error, Result};
use bson::{Bson, Document, RawArrayBuf, RawBson, RawDocumentBuf, doc, raw::cstr, rawdoc};
use serde::Serialize;
use std::borrow::Borrow;

/// The change that an update makes. Converts from a `Document` and from a `Vec<Document>`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum UpdateModifications {
    /// Update operators, such as `doc! {"$set": {"paid": true}}`.
    Document(Document),
    /// Aggregation stages that compute the new document.
    Pipeline(Vec<Document>),
}

impl From<Document> for UpdateModifications {
    fn from(operators: Document) -> Self {
        Self::Document(operators)
    }
}

impl From<Vec<Document>> for UpdateModifications {
    fn from(stages: Vec<Document>) -> Self {
        Self::Pipeline(stages)
    }
}

impl UpdateModifications {
    /// Encodes the change. Fails for a document that the server would take for a replacement.
    pub(super) fn encode(self) -> Result<RawBson> {
        match self {
            Self::Pipeline(stages) => {
                Ok(stages.iter().map(encode).collect::<Result<RawArrayBuf>>()?.into())
            }
            Self::Document(operators) => match encode(&operators)? {
                operators if has_operators(&operators) => Ok(operators.into()),
                _ => Err(Error::Invalid("an update needs operators, such as $set".into())),
            },
        }
    }
}

/// Encodes a replacement. Fails for a document that the server would take for an update.
pub(super) fn encode_replacement(document: &impl Serialize) -> Result<RawBson> {
    let document = serialize(document)?;
    if has_operators(&document) {
        return Err(Error::Invalid("a replacement cannot have update operators".into()));
    }
    Ok(document.into())
}

fn has_operators(document: &RawDocumentBuf) -> bool {
    matches!(document.iter().next(), Some(Ok((name, _))) if name.as_str().starts_with('$'))
}

/// The result of an update or a replacement.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct UpdateResult {
    /// Documents that matched the filter.
    pub matched_count: u64,
    /// Matched documents that changed.
    pub modified_count: u64,
    /// The `_id` of the document that an upsert inserted.
    pub upserted_id: Option<Bson>,
}

/// The result of a delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeleteResult {
    /// Documents that were deleted.
    pub deleted_count: u64,
}

impl<T> Collection<T> {
    /// Updates the first document that matches `filter`.
    pub fn update_one(
        &self,
        filter: Document,
        update: impl Into<UpdateModifications>,
    ) -> Update<'_> {
        let (fields, change) = (doc! {"q": filter}, update.into().encode());
        Update { target: &self.target, access: Access::WriteOne, fields, change }
    }

    /// Updates all documents that match `filter`. After an error, some may be updated.
    pub fn update_many(
        &self,
        filter: Document,
        update: impl Into<UpdateModifications>,
    ) -> Update<'_> {
        let (fields, change) = (doc! {"q": filter, "multi": true}, update.into().encode());
        Update { target: &self.target, access: Access::WriteMany, fields, change }
    }

    /// Replaces the first document that matches `filter`, keeping its `_id`.
    pub fn replace_one(&self, filter: Document, replacement: impl Borrow<T>) -> Update<'_>
    where
        T: Serialize,
    {
        let (fields, change) = (doc! {"q": filter}, encode_replacement(replacement.borrow()));
        Update { target: &self.target, access: Access::WriteOne, fields, change }
    }

    /// Deletes the first document that matches `filter`.
    pub fn delete_one(&self, filter: Document) -> Delete<'_> {
        let fields = doc! {"q": filter, "limit": 1};
        Delete { target: &self.target, access: Access::WriteOne, fields }
    }

    /// Deletes all documents that match `filter`. After an error, some may be deleted.
    pub fn delete_many(&self, filter: Document) -> Delete<'_> {
        let fields = doc! {"q": filter, "limit": 0};
        Delete { target: &self.target, access: Access::WriteMany, fields }
    }
}

/// The builder of an update or a replacement.
#[derive(Debug)]
#[must_use = "a builder does nothing until it is awaited"]
pub struct Update<'a> {
    target: &'a Target,
    access: Access,
    fields: Document,
    change: Result<RawBson>,
}

impl Update<'_> {
    options!(upsert, array_filters, sort, collation);
}

impl<'a> IntoFuture for Update<'a> {
    type Output = Result<UpdateResult>;
    type IntoFuture = Pending<'a, UpdateResult>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut statement = encode(&self.fields)?;
            statement.append(cstr!("u"), self.change?);
            let command = rawdoc! {"update": self.target.name(), "updates": [statement]};
            let mut written = write(self.target, self.access, command).await?;
            let upserted_id = written.upserted.pop().map(|upserted| upserted.id);
            let matched_count = if upserted_id.is_some() { 0 } else { written.n };
            Ok(UpdateResult { matched_count, modified_count: written.n_modified, upserted_id })
        })
    }
}

/// The builder of a delete.
#[derive(Debug)]
#[must_use = "a builder does nothing until it is awaited"]
pub struct Delete<'a> {
    target: &'a Target,
    access: Access,
    fields: Document,
}

impl Delete<'_> {
    options!(collation);
}

impl<'a> IntoFuture for Delete<'a> {
    type Output = Result<DeleteResult>;
    type IntoFuture = Pending<'a, DeleteResult>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let command =
                rawdoc! {"delete": self.target.name(), "deletes": [encode(&self.fields)?]};
            Ok(DeleteResult { deleted_count: write(self.target, self.access, command).await?.n })
        })
    }
}

/// Runs a command of one statement, and fails if the statement did.
async fn write(target: &Target, access: Access, command: RawDocumentBuf) -> Result<Written> {
    let reply = target.run_raw(access, command).await?;
    let mut written: Written = reply.fields()?;
    let effect = if access == Access::WriteOne { Effect::None } else { Effect::Unknown };
    reply.check_writes(std::mem::take(&mut written.write_errors), effect)?;
    Ok(written)
}
