//! Queries: `find`, `find_one`, `count_documents` and `aggregate`.

use super::{
    Collection,
    builder::{Pending, options},
    command::{Access, Target},
    cursor::Cursor,
};
use crate::error::Result;
use bson::{Document, doc};
use serde::{Deserialize, de::DeserializeOwned};
use std::marker::PhantomData;

impl<T> Collection<T> {
    /// Returns a [`Cursor`] over the documents that match `filter`.
    pub fn find(&self, filter: Document) -> Find<'_, T> {
        let fields = doc! {"find": self.name(), "filter": filter};
        Find { collection: self, fields, batch_size: None }
    }

    /// Returns the first document that matches `filter`, if any does.
    pub fn find_one(&self, filter: Document) -> FindOne<'_, T> {
        let fields = doc! {"find": self.name(), "filter": filter, "limit": 1, "singleBatch": true};
        FindOne { collection: self, fields }
    }

    /// Returns the exact number of documents that match `filter`.
    pub fn count_documents(&self, filter: Document) -> CountDocuments<'_> {
        CountDocuments {
            target: &self.target,
            fields: doc! {"count": self.name(), "query": filter},
        }
    }

    /// Returns a [`Cursor`] over the output of an aggregation pipeline.
    pub fn aggregate(&self, pipeline: impl IntoIterator<Item = Document>) -> Aggregate<'_> {
        let stages: Vec<Document> = pipeline.into_iter().collect();
        let writes = |stage: &Document| stage.contains_key("$out") || stage.contains_key("$merge");
        Aggregate {
            target: &self.target,
            access: if stages.iter().any(writes) { Access::WriteMany } else { Access::Read },
            fields: doc! {"aggregate": self.name(), "pipeline": stages, "cursor": {}},
            batch_size: None,
            output: PhantomData,
        }
    }
}

/// The builder of [`Collection::find`].
#[derive(Debug)]
#[must_use = "a builder does nothing until it is awaited"]
pub struct Find<'a, T> {
    collection: &'a Collection<T>,
    fields: Document,
    batch_size: Option<u32>,
}

impl<T> Find<'_, T> {
    options!(sort, skip, projection, collation);

    /// Returns at most `count` documents; the sign is ignored. Default: 0, for no limit.
    pub fn limit(mut self, count: i64) -> Self {
        self.fields.insert("limit", count.saturating_abs());
        self
    }

    /// Sets the maximum documents per batch. Default: 101 in the first, then as many as fit.
    pub fn batch_size(mut self, count: u32) -> Self {
        self.fields.insert("batchSize", i64::from(count));
        Self { batch_size: Some(count), ..self }
    }
}

impl<'a, T: DeserializeOwned> IntoFuture for Find<'a, T> {
    type Output = Result<Cursor<T>>;
    type IntoFuture = Pending<'a, Cursor<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { collection: Collection { target, .. }, fields, batch_size } = self;
        Box::pin(async move { Cursor::open(target, Access::Read, &fields, batch_size).await })
    }
}

/// The builder of [`Collection::find_one`].
#[derive(Debug)]
#[must_use = "a builder does nothing until it is awaited"]
pub struct FindOne<'a, T> {
    collection: &'a Collection<T>,
    fields: Document,
}

impl<T> FindOne<'_, T> {
    options!(sort, skip, projection, collation);
}

impl<'a, T: DeserializeOwned> IntoFuture for FindOne<'a, T> {
    type Output = Result<Option<T>>;
    type IntoFuture = Pending<'a, Option<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let find = Find { collection: self.collection, fields: self.fields, batch_size: None };
        Box::pin(async move { find.await?.try_next().await })
    }
}

/// The builder of [`Collection::count_documents`].
#[derive(Debug)]
#[must_use = "a builder does nothing until it is awaited"]
pub struct CountDocuments<'a> {
    target: &'a Target,
    fields: Document,
}

impl CountDocuments<'_> {
    options!(skip, collation);

    /// Stops counting at `count`. Default: 0, for no limit.
    pub fn limit(mut self, count: u64) -> Self {
        self.fields.insert("limit", i64::try_from(count).unwrap_or(i64::MAX));
        self
    }
}

impl<'a> IntoFuture for CountDocuments<'a> {
    type Output = Result<u64>;
    type IntoFuture = Pending<'a, u64>;

    fn into_future(self) -> Self::IntoFuture {
        #[derive(Deserialize)]
        struct Counted {
            n: u64,
        }
        Box::pin(async move {
            if !self.target.reads_snapshot() {
                return Ok(self
                    .target
                    .run(Access::Read, &self.fields)
                    .await?
                    .fields::<Counted>()?
                    .n);
            }
            let command = as_aggregation(self.fields);
            let mut counts =
                Cursor::<Counted>::open(self.target, Access::Read, &command, None).await?;
            Ok(counts.try_next().await?.map_or(0, |counted| counted.n))
        })
    }
}

/// Converts a `count`, which cannot read a snapshot.
fn as_aggregation(mut count: Document) -> Document {
    let mut stages = Vec::new();
    for (field, stage) in [("query", "$match"), ("skip", "$skip"), ("limit", "$limit")] {
        let argument = count.remove(field).filter(|value| value.as_i64() != Some(0));
        stages.extend(argument.map(|argument| doc! {stage: argument}));
    }
    stages.push(doc! {"$count": "n"});
    let mut command = doc! {"aggregate": count.remove("count"), "pipeline": stages, "cursor": {}};
    command.extend(count);
    command
}

/// The builder of [`Collection::aggregate`].
#[derive(Debug)]
#[must_use = "a builder does nothing until it is awaited"]
pub struct Aggregate<'a, T = Document> {
    target: &'a Target,
    access: Access,
    fields: Document,
    batch_size: Option<u32>,
    output: PhantomData<fn() -> T>,
}

impl<'a, T> Aggregate<'a, T> {
    options!(collation);

    /// Sets the maximum documents per batch. Default: 101 in the first, then as many as fit.
    pub fn batch_size(mut self, count: u32) -> Self {
        self.fields.insert("cursor", doc! {"batchSize": i64::from(count)});
        Self { batch_size: Some(count), ..self }
    }

    /// Deserializes the output to `U` instead of [`Document`].
    pub fn with_type<U>(self) -> Aggregate<'a, U> {
        let Self { target, access, fields, batch_size, .. } = self;
        Aggregate { target, access, fields, batch_size, output: PhantomData }
    }
}

impl<'a, T: DeserializeOwned + 'a> IntoFuture for Aggregate<'a, T> {
    type Output = Result<Cursor<T>>;
    type IntoFuture = Pending<'a, Cursor<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { target, access, fields, batch_size, .. } = self;
        Box::pin(async move { Cursor::open(target, access, &fields, batch_size).await })
    }
}
