//! Text search: text indexes and the `$text` operator.
//!
//! An index has one key for each term of a document, and holds no scores. A query scans the keys of
//! its terms, and then analyzes each of these documents again. That decides phrases, negations,
//! case and diacritics, and gives the score.

mod analyzer;
mod index;
mod language;
mod query;
mod search;
#[cfg(test)]
mod tests;

pub use self::{index::TextIndex, search::TextSearch};
