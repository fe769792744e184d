//! The framing of BSON. Every read is checked, so any bytes are safe to pass.
//!
//! ```text
//! document = length i32 | element* | 0          the length counts all of it
//! element  = type u8 | name | 0 | value
//! string   = length i32 | bytes | 0             the length counts what follows it
//! ```

use crate::Type;

/// The document without fields.
pub(crate) const EMPTY: &[u8] = &[5, 0, 0, 0, 0];

/// The deprecated binary subtype whose bytes start with their length once more.
pub(crate) const SUBTYPE_OLD_BINARY: u8 = 2;

/// A field whose value is not decoded yet.
#[derive(Clone, Copy)]
pub(crate) struct Element<'a> {
    pub(crate) kind: Type,
    pub(crate) name: &'a [u8],
    pub(crate) value: &'a [u8],
}

/// An iterator that stops before the end of a document, or before a malformed element.
#[derive(Clone)]
pub(crate) struct Elements<'a> {
    pub(crate) rest: &'a [u8],
}

impl<'a> Iterator for Elements<'a> {
    type Item = Element<'a>;

    // The compiler declines a plain hint, and a call for each field slows every scan.
    #[inline(always)]
    fn next(&mut self) -> Option<Element<'a>> {
        let [kind, rest @ ..] = self.rest else { return None };
        let kind = Type::from_byte(*kind)?;
        let (name, rest) = split_cstring(rest)?;
        let (value, rest) = rest.split_at_checked(value_len(kind, rest)?)?;
        self.rest = rest;
        Some(Element { kind, name, value })
    }
}

/// Whether the size of a value is a constant plus the length with which it begins.
pub(crate) fn has_length(kind: Type) -> bool {
    use Type::{Array, Binary, Code, CodeWithScope, DbPointer, Document, String, Symbol};
    matches!(kind, Document | Array | CodeWithScope | String | Code | Symbol | Binary | DbPointer)
}

#[inline]
fn value_len(kind: Type, bytes: &[u8]) -> Option<usize> {
    Some(match kind {
        Type::Undefined | Type::Null | Type::MinKey | Type::MaxKey => 0,
        Type::Bool => 1,
        Type::Int32 => 4,
        Type::Double | Type::DateTime | Type::Timestamp | Type::Int64 => 8,
        Type::ObjectId => 12,
        Type::Decimal128 => 16,
        Type::Document | Type::Array | Type::CodeWithScope => length(bytes)?,
        Type::String | Type::Code | Type::Symbol => 4 + length(bytes)?,
        Type::Binary => 5 + length(bytes)?,
        Type::DbPointer => 16 + length(bytes)?,
        Type::Regex => bytes.len() - split_cstring(split_cstring(bytes)?.1)?.1.len(),
    })
}

/// Reads the length at the start of `bytes`, unless it is negative.
#[inline]
pub(crate) fn length(bytes: &[u8]) -> Option<usize> {
    usize::try_from(i32::from_le_bytes(*bytes.first_chunk()?)).ok()
}

/// Returns the bytes before and after the first zero.
#[inline]
pub(crate) fn split_cstring(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let len = first_zero(bytes)?;
    Some((&bytes[..len], &bytes[len + 1..]))
}

/// Returns the position of the first zero. Searches a word at a time, since most names are short.
#[inline]
fn first_zero(bytes: &[u8]) -> Option<usize> {
    let (words, rest) = bytes.as_chunks::<8>();
    for (index, word) in words.iter().map(|word| u64::from_le_bytes(*word)).enumerate() {
        // The lowest bit set in `zeros` marks the first zero byte.
        let zeros = word.wrapping_sub(0x0101_0101_0101_0101) & !word & 0x8080_8080_8080_8080;
        if zeros != 0 {
            return Some(8 * index + zeros.trailing_zeros() as usize / 8);
        }
    }
    Some(8 * words.len() + rest.iter().position(|byte| *byte == 0)?)
}

/// Returns the content of the string at the start of `bytes`, and the bytes after the string.
#[inline]
pub(crate) fn split_string(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    match bytes.get(4..)?.split_at_checked(length(bytes)?)? {
        ([text @ .., 0], rest) => Some((text, rest)),
        _ => None,
    }
}
