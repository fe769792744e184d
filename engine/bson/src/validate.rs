//! The check of bytes from outside. It covers structure only: text need not be UTF-8.

use crate::{
    Error, Type, ValueRef,
    element::{self, Element, Elements, SUBTYPE_OLD_BINARY},
};

/// Checks that `bytes` are exactly one document. Recurses at most `depth_max` times.
pub(crate) fn validate(bytes: &[u8], depth_max: usize) -> Result<(), Error> {
    Validator { input: bytes, depth_max }.document(bytes, 1)
}

struct Validator<'a> {
    input: &'a [u8],
    depth_max: usize,
}

impl Validator<'_> {
    fn document(&self, bytes: &[u8], depth: usize) -> Result<(), Error> {
        if depth > self.depth_max {
            return Err(Error::TooDeep { depth_max: self.depth_max });
        }
        if element::length(bytes) != Some(bytes.len()) {
            return Err(self.malformed(bytes, "the length of a document is wrong"));
        }
        let [_, _, _, _, rest @ .., 0] = bytes else {
            return Err(self.malformed(bytes, "a document does not end with a zero byte"));
        };
        let mut elements = Elements { rest };
        for element in &mut elements {
            let value = checked_value(element)
                .ok_or_else(|| self.malformed(element.value, "a value does not fit its type"))?;
            if let Some(nested) = value.nested() {
                self.document(nested.as_bytes(), depth + 1)?;
            }
        }
        let reason = match elements.rest {
            [] => return Ok(()),
            [kind, ..] if Type::from_byte(*kind).is_none() => "a field has an unknown type",
            _ => "a field exceeds its document",
        };
        Err(self.malformed(elements.rest, reason))
    }

    fn malformed(&self, part: &[u8], reason: &'static str) -> Error {
        Error::Malformed { at: part.as_ptr().addr() - self.input.as_ptr().addr(), reason }
    }
}

/// Decodes a value, unless drivers would fail to read it.
fn checked_value(element: Element<'_>) -> Option<ValueRef<'_>> {
    ValueRef::decode(element, None).filter(|value| match value {
        ValueRef::Bool(_) => matches!(element.value, [0 | 1]),
        ValueRef::Binary { subtype: SUBTYPE_OLD_BINARY, bytes } => {
            element::length(bytes).is_some_and(|len| len + 4 == bytes.len())
        }
        _ => true,
    })
}
