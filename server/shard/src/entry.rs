//! A version of a document as a value in the store.
//!
//! ```text
//!   | offset of its record u64 | the document, or only its length u32 if it is large |
//! ```
//!
//! A large document is read from the log, so that compactions of the store do not rewrite it.

use crate::{error::Malformed, wire::Wire};
use bytes::Bytes;
use millpond_bson::Document;
use millpond_runtime::Offset;

/// The largest document that the store holds a copy of, in bytes.
pub const INLINE_BYTES_MAX: usize = 4096;
/// Bytes of the length with which a BSON document begins.
const LENGTH_BYTES: usize = 4;

/// A version of a document.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The record that wrote it.
    pub offset: Offset,
    /// The size of the document.
    pub bytes: usize,
    /// The document, unless it has to be read from the log.
    pub document: Option<Document>,
}

impl Entry {
    /// Appends the value for a document to `out`.
    pub fn encode(offset: Offset, document: &Document, out: &mut Vec<u8>) {
        let bytes = document.as_bytes();
        offset.put(out);
        let kept = if bytes.len() <= INLINE_BYTES_MAX { bytes } else { &bytes[..LENGTH_BYTES] };
        out.extend_from_slice(kept);
    }

    /// Decodes a value without copying.
    pub fn decode(mut value: Bytes) -> Result<Self, Malformed> {
        let offset = Offset::take(&mut value)?;
        let length = value.first_chunk().ok_or(Malformed("store entry"))?;
        let bytes = u32::from_le_bytes(*length) as usize;
        let document = match value.len() {
            LENGTH_BYTES => None,
            len if len == bytes => Some(Document::from_trusted(value)),
            _ => return Err(Malformed("store entry")),
        };
        Ok(Self { offset, bytes, document })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millpond_bson::doc;

    #[test]
    fn only_small_documents_are_stored_inline() {
        for (bytes, is_inline) in [(INLINE_BYTES_MAX, true), (INLINE_BYTES_MAX + 1, false)] {
            let (document, mut value) = (doc! { "a": "x".repeat(bytes - 13) }, Vec::new());
            Entry::encode(Offset(7), &document, &mut value);
            assert!(Entry::decode(Bytes::copy_from_slice(&value[..value.len() - 1])).is_err());
            let entry = Entry { offset: Offset(7), bytes, document: is_inline.then_some(document) };
            assert_eq!(Entry::decode(value.into()), Ok(entry));
        }
    }
}
