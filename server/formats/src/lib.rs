//! Files of documents: JSON, CSV and the dumps of `mongodump`. The command line and the console
//! import and export them.
//!
//! - `entry`: a decoded document and its place in the input
//! - `json`, [`csv`], `dump`: the three formats; `columns` builds documents from CSV cells
//!
//! Documents stay encoded, so a dump keeps every byte of them.

mod columns;
pub mod csv;
mod dump;
mod entry;
mod json;

pub use dump::Dump;
pub use entry::{Decoder, Entry, Place};
pub use json::Json;

use millpond_bson::{DocumentRef, ValueRef};

/// What some programs write at the start of a text file. The decoders do not expect it.
pub const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Returns the value at a dotted path, in which a number selects an element of an array.
#[must_use]
pub fn lookup<'a>(document: DocumentRef<'a>, path: &str) -> Option<ValueRef<'a>> {
    path.split('.').try_fold(ValueRef::Document(document), |value, name| match value {
        ValueRef::Document(document) => document.get(name),
        ValueRef::Array(array) => array.get(name.parse().ok()?),
        _ => None,
    })
}
