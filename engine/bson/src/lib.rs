//! BSON values: raw view, writer, order, keys, Extended JSON. No I/O.
//!
//! A document is always its encoded bytes, so field order, duplicate keys and invalid UTF-8 stay as
//! received. Bytes are validated once, by [`Document::from_bytes`]; accessors cannot fail.
//!
//! | owned, cheap to clone | borrowed, `Copy` | built by |
//! |---|---|---|
//! | [`Value`] | [`ValueRef`] | `From`, [`value!`] |
//! | [`Document`] | [`DocumentRef`] | [`DocumentBuilder`], [`doc!`] |
//! | [`Array`] | [`ArrayRef`] | [`ArrayBuilder`], [`array!`] |
//! | [`Str`] | [`StrRef`] | `From` |
//!
//! `view` borrows an owned value. `to_value` and its like go back without copying: the result keeps
//! the whole enclosing buffer alive, until `detach` copies it.
//!
//! `==` means the same type and the same bytes. The query language's equality and order are
//! [`compare`] and [`key`]. These, [`json::write`] and `Display` do not recurse, so they accept
//! values of any depth.

mod builder;
mod decimal;
mod display;
mod document;
mod element;
mod error;
mod finder;
pub mod json;
pub mod key;
mod macros;
mod number;
mod object_id;
mod order;
mod string;
#[cfg(test)]
mod tests;
mod timestamp;
mod types;
mod validate;
mod value;
mod view;
mod walk;

pub use builder::{ArrayBuilder, DocumentBuilder, Encode};
pub use decimal::{Decimal128, Rounding};
pub use document::{Array, Document};
pub use error::Error;
pub use finder::{FieldFinder, RawField};
pub use number::Number;
pub use object_id::ObjectId;
pub use order::{Collator, compare, compare_with};
pub use string::{Str, StrRef};
pub use timestamp::Timestamp;
pub use types::Type;
pub use value::{CodeWithScope, DbPointer, IntoItems, Regex, Value};
pub use view::{ArrayRef, DocumentRef, Fields, Items, ValueRef};

/// The size of the largest document that can be stored.
pub const DOCUMENT_BYTES_MAX: usize = 16 << 20;

/// The deepest nesting that is accepted from outside. A flat document has depth 1.
pub const DEPTH_MAX: usize = 200;

/// The binary subtype of a UUID.
pub const SUBTYPE_UUID: u8 = 4;
