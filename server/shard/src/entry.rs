//! A version of a document as a value in the store.
//!
//! ```text
//!   | offset of its record u64 | position u64 | the document, or its length u32 if it is large |
//! ```
//!
//! Only a document of a capped collection has a position. The highest bit of the offset marks it.
//! A large document is read from the log, so that compactions of the store do not rewrite it.

use crate::{codec::Wire, error::Malformed};
use bytes::Bytes;
use millpond_bson::{Document, DocumentRef};
use millpond_runtime::Offset;

/// The largest document that the store holds a copy of, in bytes.
pub const INLINE_BYTES_MAX: usize = 4096;
/// Bytes of the length with which a BSON document begins.
const LENGTH_BYTES: usize = 4;
const HAS_POSITION: u64 = 1 << 63;

/// Returns the key under which the store lists a document of a capped collection.
#[must_use]
pub fn position_key(position: Offset) -> [u8; 8] {
    position.0.to_be_bytes()
}

/// Copies a document if it is small enough to be part of a page of the store, which it would
/// otherwise keep in memory.
#[must_use]
pub fn detach_inline(document: Document) -> Document {
    if document.byte_len() <= INLINE_BYTES_MAX { document.detach() } else { document }
}

/// A version of a document.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The record that wrote it.
    pub offset: Offset,
    /// The size of the document.
    pub bytes: usize,
    /// The document, unless it has to be read from the log.
    pub document: Option<Document>,
    /// In a capped collection: the offset of the document's insert.
    pub position: Option<Offset>,
}

impl Entry {
    /// Appends the value for a document to `out`.
    pub fn encode(
        offset: Offset,
        position: Option<Offset>,
        document: &Document,
        out: &mut Vec<u8>,
    ) {
        let bytes = document.as_bytes();
        (offset.0 | position.map_or(0, |_| HAS_POSITION)).put(out);
        if let Some(position) = position {
            position.put(out);
        }
        let kept = if bytes.len() <= INLINE_BYTES_MAX { bytes } else { &bytes[..LENGTH_BYTES] };
        out.extend_from_slice(kept);
    }

    /// Returns the document in a value, unless it is large, or the value needs [`Entry::decode`].
    #[inline]
    #[must_use]
    pub fn inline_document(value: &[u8]) -> Option<DocumentRef<'_>> {
        let (offset, document) = value.split_first_chunk()?;
        let is_whole = u32::from_le_bytes(*document.first_chunk()?) as usize == document.len();
        (u64::from_le_bytes(*offset) & HAS_POSITION == 0 && is_whole)
            .then(|| DocumentRef::from_trusted(document))
    }

    /// Decodes a value without copying.
    #[inline]
    pub fn decode(mut value: Bytes) -> Result<Self, Malformed> {
        let marked = u64::take(&mut value)?;
        let offset = Offset(marked & !HAS_POSITION);
        let position = (marked != offset.0).then(|| Offset::take(&mut value)).transpose()?;
        let length = value.first_chunk().ok_or(Malformed("store entry"))?;
        let bytes = u32::from_le_bytes(*length) as usize;
        let document = match value.len() {
            LENGTH_BYTES => None,
            len if len == bytes => Some(Document::from_trusted(value)),
            _ => return Err(Malformed("store entry")),
        };
        Ok(Self { offset, bytes, document, position })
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
            let position = is_inline.then_some(Offset(3));
            Entry::encode(Offset(7), position, &document, &mut value);
            assert!(Entry::decode(Bytes::copy_from_slice(&value[..value.len() - 1])).is_err());
            let mut plain = Vec::new();
            Entry::encode(Offset(7), None, &document, &mut plain);
            assert!(Entry::inline_document(&plain) == is_inline.then(|| document.view()));
            assert!(Entry::inline_document(&value).is_none());
            let document = is_inline.then_some(document);
            let entry = Entry { offset: Offset(7), bytes, document, position };
            assert_eq!(Entry::decode(value.into()), Ok(entry));
        }
    }
}
