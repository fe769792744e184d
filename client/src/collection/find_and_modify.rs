//! Writes that return their document: `find_one_and_update`, `_replace` and `_delete`.

use super::{
    Collection,
    builder::{Pending, options},
    command::{Access, encode},
    reply::deserialize,
    update::{UpdateModifications, encode_replacement},
};
use crate::error::{Effect, Result};
use bson::{Document, RawBson, doc, raw::cstr};
use serde::{Serialize, de::DeserializeOwned};
use std::borrow::Borrow;

/// The version of the document that a write returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReturnDocument {
    /// The document before the write; none if an upsert inserted it.
    Before,
    /// The document after the write.
    After,
}

impl<T: DeserializeOwned> Collection<T> {
    /// Atomically updates and returns the first document that matches `filter`.
    pub fn find_one_and_update(
        &self,
        filter: Document,
        update: impl Into<UpdateModifications>,
    ) -> FindOneAndUpdate<'_, T> {
        let fields = doc! {"findAndModify": self.name(), "query": filter};
        FindOneAndUpdate { collection: self, fields, change: update.into().encode() }
    }

    /// Atomically replaces and returns the first document that matches `filter`.
    pub fn find_one_and_replace(
        &self,
        filter: Document,
        replacement: impl Borrow<T>,
    ) -> FindOneAndUpdate<'_, T>
    where
        T: Serialize,
    {
        let fields = doc! {"findAndModify": self.name(), "query": filter};
        let change = encode_replacement(replacement.borrow());
        FindOneAndUpdate { collection: self, fields, change }
    }

    /// Atomically deletes and returns the first document that matches `filter`.
    pub fn find_one_and_delete(&self, filter: Document) -> FindOneAndDelete<'_, T> {
        let fields = doc! {"findAndModify": self.name(), "query": filter, "remove": true};
        FindOneAndDelete { collection: self, fields }
    }

    async fn modify(&self, mut fields: Document, change: Option<RawBson>) -> Result<Option<T>> {
        let mut access = Access::WriteOne;
        if let Some(projection) = fields.remove("projection") {
            // The option has another name here, and can fail after the write.
            fields.insert("fields", projection);
            access = Access::WriteBatch;
        }
        let mut command = encode(&fields)?;
        if let Some(change) = change {
            command.append(cstr!("update"), change);
        }
        let reply = self.target.run_raw(access, command).await?;
        let found = reply.read(|reply| reply.get("value"))?.and_then(|value| value.as_document());
        let document = found.map(|document| deserialize(document.as_bytes())).transpose();
        document.map_err(|error| error.with_effect(Effect::Done))
    }
}

/// The builder of [`Collection::find_one_and_update`] and [`Collection::find_one_and_replace`].
#[derive(Debug)]
#[must_use = "a builder does nothing until it is awaited"]
pub struct FindOneAndUpdate<'a, T> {
    collection: &'a Collection<T>,
    fields: Document,
    change: Result<RawBson>,
}

impl<T> FindOneAndUpdate<'_, T> {
    options!(upsert, array_filters, sort, projection, collation);

    /// Selects the version to return. Default: [`ReturnDocument::Before`].
    pub fn return_document(mut self, version: ReturnDocument) -> Self {
        self.fields.insert("new", version == ReturnDocument::After);
        self
    }
}

impl<'a, T: DeserializeOwned> IntoFuture for FindOneAndUpdate<'a, T> {
    type Output = Result<Option<T>>;
    type IntoFuture = Pending<'a, Option<T>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.collection.modify(self.fields, Some(self.change?)).await })
    }
}

/// The builder of [`Collection::find_one_and_delete`].
#[derive(Debug)]
#[must_use = "a builder does nothing until it is awaited"]
pub struct FindOneAndDelete<'a, T> {
    collection: &'a Collection<T>,
    fields: Document,
}

impl<T> FindOneAndDelete<'_, T> {
    options!(sort, projection, collation);
}

impl<'a, T: DeserializeOwned> IntoFuture for FindOneAndDelete<'a, T> {
    type Output = Result<Option<T>>;
    type IntoFuture = Pending<'a, Option<T>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.collection.modify(self.fields, None))
    }
}
