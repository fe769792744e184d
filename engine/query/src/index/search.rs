//! Text indexes and vector indexes as kinds of index. Only their own operators use them.

use millpond_bson::{Document, key};

use crate::{Context, Result, text::TextIndex, vector::VectorIndex};

/// What makes the entries of an index that has no ordered fields.
#[derive(Debug)]
pub(crate) enum Search {
    Text(TextIndex),
    Vector(VectorIndex),
}

impl Search {
    /// Returns `None` if the specification is that of an ordinary index.
    pub(super) fn parse(spec: &Document) -> Result<Option<Self>> {
        Ok(match VectorIndex::definition_in(spec) {
            Some(definition) => Some(Self::Vector(VectorIndex::parse(definition)?)),
            None if TextIndex::is_described_by(spec) => Some(Self::Text(TextIndex::parse(spec)?)),
            None => None,
        })
    }

    /// Returns the keys of a document in ascending order, and their value.
    pub(super) fn entries(
        &self,
        document: &Document,
        context: &Context,
    ) -> Result<(Vec<Vec<u8>>, Vec<u8>)> {
        Ok(match self {
            Self::Text(text) => (text.keys(document, context)?.into_iter().collect(), Vec::new()),
            Self::Vector(vectors) => {
                let entry = vectors.entry(document, context)?;
                entry.map(|value| (vec![key::encode(0)], value)).unwrap_or_default()
            }
        })
    }
}
