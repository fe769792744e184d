//! Finds the same fields in many documents.
//!
//! Documents of a collection mostly repeat the names, types and order of their predecessor's fields.
//! One comparison confirms that guess for a field, and only a wrong guess parses it.

use crate::{
    DocumentRef, Str, Type, ValueRef,
    element::{self, Element, Elements},
};

/// Fields at later positions are always parsed.
const GUESSES_MAX: usize = 256;
/// The longest type and name that can be guessed.
const HEAD_BYTES: usize = size_of::<u128>();

/// The encoding of one field with its type and name. The default stands for a missing field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RawField<'a>(&'a [u8]);

impl<'a> RawField<'a> {
    /// Borrows the bytes of another one. If they are malformed, the field is missing.
    #[inline]
    pub fn from_trusted(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Returns the encoded bytes.
    #[inline]
    pub fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// Returns the value, unless the field is missing.
    #[inline]
    pub fn value(self) -> Option<ValueRef<'a>> {
        ValueRef::decode(Elements { rest: self.0 }.next()?, None)
    }
}

/// Finds the top-level fields with some names.
#[derive(Debug)]
pub struct FieldFinder<'a> {
    names: &'a [Str],
    /// By position: the field that was last parsed there.
    guesses: Vec<Guess>,
}

#[derive(Clone, Copy, Debug)]
struct Guess {
    /// The type, the name and its terminator, in the bytes that are set in `mask`.
    head: u128,
    mask: u128,
    /// The place of the length with which the value begins, if it has one.
    length_at: Option<usize>,
    /// The size of the field, less that length.
    fixed_bytes: usize,
    /// The place of its name among those to find.
    wanted: Option<usize>,
}

impl<'a> FieldFinder<'a> {
    /// Prepares to find fields by these different names.
    pub fn new(names: &'a [Str]) -> Self {
        Self { names, guesses: Vec::new() }
    }

    /// Sets each of `found` to the first field with the name at its place, in one pass.
    ///
    /// # Panics
    /// `found` is shorter than the names.
    #[inline]
    pub fn find<'d>(&mut self, document: DocumentRef<'d>, found: &mut [RawField<'d>]) {
        found.fill(RawField::default());
        let (mut rest, mut missing, mut position) = (document.elements().rest, self.names.len(), 0);
        while missing > 0 {
            let guessed = self.guesses.get(position).and_then(|guess| guess.confirm(rest));
            let Some((bytes, wanted)) = guessed.or_else(|| self.parse(position, rest)) else {
                break;
            };
            let Some((field, later)) = rest.split_at_checked(bytes) else { break };
            if let Some(slot) = wanted.map(|place| &mut found[place]).filter(|it| it.0.is_empty()) {
                (*slot, missing) = (RawField(field), missing - 1);
            }
            (rest, position) = (later, position + 1);
        }
    }

    /// Returns the size of the first field of `rest` and the place of its name, and guesses it next.
    fn parse(&mut self, position: usize, rest: &[u8]) -> Option<(usize, Option<usize>)> {
        let element = Elements { rest }.next()?;
        // Most names differ in their first byte, which spares a call.
        let is_named = |name: &Str| {
            let (a, b) = (name.as_bytes(), element.name);
            a.first() == b.first() && a == b
        };
        let guess = Guess::of(element, rest, self.names.iter().position(is_named));
        match self.guesses.get_mut(position) {
            Some(old) => *old = guess,
            None if position < GUESSES_MAX => self.guesses.push(guess),
            None => {}
        }
        Some((element.name.len() + 2 + element.value.len(), guess.wanted))
    }
}

impl Guess {
    /// Describes `element`, with which `rest` begins.
    fn of(element: Element<'_>, rest: &[u8], wanted: Option<usize>) -> Self {
        let head_bytes = element.name.len() + 2;
        let start =
            rest.first_chunk().filter(|_| head_bytes <= HEAD_BYTES && element.kind != Type::Regex);
        let Some(start) = start else {
            // No bytes confirm this.
            return Self { head: 1, mask: 0, length_at: None, fixed_bytes: 0, wanted };
        };
        let length = element::length(element.value).filter(|_| element::has_length(element.kind));
        let mask = u128::MAX >> (8 * (HEAD_BYTES - head_bytes));
        Self {
            head: u128::from_le_bytes(*start) & mask,
            mask,
            length_at: length.map(|_| head_bytes),
            fixed_bytes: head_bytes + element.value.len() - length.unwrap_or(0),
            wanted,
        }
    }

    /// Returns what [`FieldFinder::parse`] would, if `rest` begins with the guessed type and name.
    #[inline]
    fn confirm(&self, rest: &[u8]) -> Option<(usize, Option<usize>)> {
        if u128::from_le_bytes(*rest.first_chunk()?) & self.mask != self.head {
            return None;
        }
        let length = match self.length_at {
            Some(place) => element::length(rest.get(place..)?)?,
            None => 0,
        };
        Some((self.fixed_bytes + length, self.wanted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Document, DocumentBuilder, doc};

    #[test]
    fn wrong_guesses_find_the_same_fields() {
        let kinds = doc! {"a": 1, "b": 2.5, "c": "", "d": "text", "e": null, "f": {"a": [3]}};
        let mut values = Vec::from_iter(kinds.iter().map(|(_, value)| value));
        values.push(ValueRef::Binary { subtype: 0, bytes: b"bytes" });
        let all =
            ["a", "ab", "", "fourteen_bytes", "fifteen_bytes__", "other"].map(Str::from_static);
        let names = &all[..5];
        let (mut finder, mut found) = (FieldFinder::new(names), [RawField::default(); 5]);
        let mut documents = Vec::<Document>::new();
        // The digits of `number` choose the fields, so that neighbours differ little.
        for number in (0..all.len() * values.len()).flat_map(|n| (0..500).map(move |m| n + 41 * m))
        {
            let (mut builder, mut digits) = (DocumentBuilder::new(), number * 7919);
            while digits > 0 {
                builder.append(&all[digits % all.len()], values[digits / 6 % values.len()]);
                digits /= 42;
            }
            documents.push(builder.finish());
        }
        for document in documents.iter().flat_map(|document| [document, document]) {
            finder.find(document.view(), &mut found);
            let expected = Vec::from_iter(names.iter().map(|name| document.get(name)));
            assert_eq!(found.map(RawField::value)[..], expected, "{document}");
        }
    }
}
