//! Vector search: vector indexes and `$vectorSearch`.
//!
//! An index holds a quantised copy of each vector, one byte for each dimension. A search compares
//! its vector with all of them, and keeps the best as candidates. Their documents
//! are then ranked by their exact scores. So the index decides only which documents are
//! read, and an exact search reads all.

mod arguments;
mod candidates;
mod entry;
mod index;
mod search;
#[cfg(test)]
mod tests;
mod value;

pub use self::{candidates::Candidates, index::VectorIndex, search::VectorSearch};
