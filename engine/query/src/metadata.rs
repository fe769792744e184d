//! The metadata of documents, such as scores, which `$meta` reads.
//!
//! A pipeline moves one document at a time, so its context holds the metadata of that document, and
//! stages that pass documents on need not know of it. While a query is parsed, the context holds an
//! example instead, which shows the metadata that the stages so far provide.

use std::cell::RefCell;

use millpond_bson::{Document, Value, doc};

use crate::{Error, Result, error::fail};

/// The name of the score of `$text`.
pub(crate) const TEXT_SCORE: &str = "textScore";
/// The name of the score of `$vectorSearch`.
pub(crate) const VECTOR_SCORE: &str = "vectorSearchScore";
/// The name of any score, whichever stage has computed it.
pub(crate) const SCORE: &str = "score";
/// The name of the explanation of the score of `$rankFusion`.
pub(crate) const SCORE_DETAILS: &str = "scoreDetails";
/// The names of the distance that `$near` has found, and of the location that has it.
pub(crate) const NEAR_DISTANCE: &str = "geoNearDistance";
pub(crate) const NEAR_POINT: &str = "geoNearPoint";

/// The metadata of the current document, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Metadata(RefCell<Document>);

impl Metadata {
    pub(crate) fn all(&self) -> Document {
        self.0.borrow().clone()
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<Value> {
        self.0.borrow().get(name).map(|value| value.to_value())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    pub(crate) fn set(&self, all: Document) {
        self.0.replace(all);
    }

    pub(crate) fn clear(&self) {
        self.0.take();
    }

    /// Replaces the metadata by a score, under `name` and under [`SCORE`].
    pub(crate) fn set_score(&self, name: &str, score: f64) {
        self.set(doc! {(name): score, (SCORE): score});
    }

    /// Returns whether the stages that were parsed so far provide `name`.
    ///
    /// Fails if the name is unknown, or is one that a query must not read in vain.
    pub(crate) fn provides(&self, name: &str) -> Result<bool> {
        match name {
            _ if self.0.borrow().contains_key(name) => Ok(true),
            TEXT_SCORE | SCORE | SCORE_DETAILS | NEAR_DISTANCE | NEAR_POINT => {
                fail!(40218, "the query requires the metadata '{name}', which is not available")
            }
            VECTOR_SCORE
            | "indexKey"
            | "randVal"
            | "searchScore"
            | "searchScoreDetails"
            | "searchHighlights"
            | "searchSequenceToken" => Ok(false),
            "recordId" | "sortKey" => Err(Error::unsupported(format!("the metadata '{name}'"))),
            _ => fail!(17308, "$meta does not know '{name}'"),
        }
    }
}
