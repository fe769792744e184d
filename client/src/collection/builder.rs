//! The options that several builders share. Each sets one entry of the builder's `fields`.

use crate::error::Result;
use std::pin::Pin;

/// The future of an awaited builder.
pub(super) type Pending<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + Send + 'a>>;

/// Defines the setters of the named options.
macro_rules! options {
    ($($option:ident),+) => { $(options!(@$option);)+ };
    (@sort) => {
        /// Sets the order of the matches, such as `doc! {"total": -1}`. Default: by `_id`.
        pub fn sort(mut self, sort: bson::Document) -> Self {
            self.fields.insert("sort", sort);
            self
        }
    };
    (@projection) => {
        /// Selects the fields to return, such as `doc! {"total": 1}`. Default: all.
        pub fn projection(mut self, projection: bson::Document) -> Self {
            self.fields.insert("projection", projection);
            self
        }
    };
    (@skip) => {
        /// Omits the first `count` matches.
        pub fn skip(mut self, count: u64) -> Self {
            self.fields.insert("skip", i64::try_from(count).unwrap_or(i64::MAX));
            self
        }
    };
    (@collation) => {
        /// Sets how strings compare, such as `doc! {"locale": "de"}`. Default: the collection's.
        pub fn collation(mut self, collation: bson::Document) -> Self {
            self.fields.insert("collation", collation);
            self
        }
    };
    (@upsert) => {
        /// Sets whether a document is inserted if none matches. Default: false.
        pub fn upsert(mut self, upsert: bool) -> Self {
            self.fields.insert("upsert", upsert);
            self
        }
    };
    (@array_filters) => {
        /// Sets the conditions of the array elements that an update names as `$[name]`.
        pub fn array_filters(mut self, filters: Vec<bson::Document>) -> Self {
            self.fields.insert("arrayFilters", filters);
            self
        }
    };
}

pub(super) use options;
