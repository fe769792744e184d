//! Finds the same fields in many documents.
//!
//! Documents of a collection mostly repeat the names, types and order of their predecessor's fields.
//! One comparison confirms that guess for a field, and only a wrong guess parses it. Where the lengths
//! of the values repeat too, one vectorised comparison confirms the places of all fields.

use std::ops::Range;

use crate::{
    DocumentRef, Str, Type, ValueRef,
    element::{self, Element, Elements},
};

/// Fields at later positions are always parsed.
const GUESSES_MAX: usize = 256;
/// The longest type and name that can be guessed.
const HEAD_BYTES: usize = size_of::<u128>();
/// The most layouts that are remembered, and the most bytes that one of them covers.
const LAYOUTS_MAX: usize = 16;
const LAYOUT_BYTES_MAX: usize = 1024;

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
        // These bytes end with the value, so the name need not be read.
        match self.0.first().map(|kind| Type::from_byte(*kind))? {
            Some(Type::Int32) => Some(i32::from_le_bytes(*self.0.last_chunk()?).into()),
            Some(Type::Int64) => Some(i64::from_le_bytes(*self.0.last_chunk()?).into()),
            Some(Type::Double) => Some(f64::from_le_bytes(*self.0.last_chunk()?).into()),
            _ => ValueRef::decode(Elements { rest: self.0 }.next()?, None),
        }
    }
}

/// Finds the top-level fields with some names.
#[derive(Debug)]
pub struct FieldFinder<'a> {
    names: &'a [Str],
    /// By position: the field that was last parsed there.
    guesses: Vec<Guess>,
    layouts: Vec<Layout>,
    /// The size of the last document that had none of the layouts.
    unknown_bytes: usize,
}

/// The types, names and lengths of a document's fields, up to the last wanted one.
#[derive(Debug)]
struct Layout {
    /// The size of all fields.
    bytes: usize,
    /// Their first bytes, where those of `mask` are set.
    pattern: Vec<u8>,
    mask: Vec<u8>,
    /// By wanted name: the place of its field, which is empty for a missing one.
    places: Vec<Range<usize>>,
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
        Self { names, guesses: Vec::new(), layouts: Vec::new(), unknown_bytes: 0 }
    }

    /// Sets each of `found` to the first field with the name at its place, in one pass.
    ///
    /// # Panics
    /// `found` is shorter than the names.
    #[inline]
    pub fn find<'d>(&mut self, document: DocumentRef<'d>, found: &mut [RawField<'d>]) {
        let fields = document.elements().rest;
        if let Some(layout) = self.layouts.iter().find(|layout| layout.fits(fields)) {
            for (slot, place) in found.iter_mut().zip(&layout.places) {
                *slot = RawField(&fields[place.clone()]);
            }
            return;
        }
        self.walk(fields, found);
        let repeats = std::mem::replace(&mut self.unknown_bytes, fields.len()) == fields.len();
        if repeats && self.layouts.len() < LAYOUTS_MAX {
            // One that fits nothing limits the attempts.
            let none = || Layout::new(usize::MAX, 0);
            self.layouts.push(Layout::of(fields, self.names).unwrap_or_else(none));
        }
    }

    fn walk<'d>(&mut self, mut rest: &'d [u8], found: &mut [RawField<'d>]) {
        found.fill(RawField::default());
        let (mut missing, mut position) = (self.names.len(), 0);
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

impl Layout {
    fn new(bytes: usize, names: usize) -> Self {
        Self { bytes, pattern: Vec::new(), mask: Vec::new(), places: vec![0..0; names] }
    }

    /// Returns `None` if it would cover too much, or a value that does not begin with its length.
    fn of(fields: &[u8], names: &[Str]) -> Option<Self> {
        let (mut layout, mut elements) =
            (Self::new(fields.len(), names.len()), Elements { rest: fields });
        let (mut start, mut missing) = (0, names.len());
        layout.mask.reserve(fields.len().min(LAYOUT_BYTES_MAX));
        while missing > 0
            && let Some(element) = elements.next()
        {
            if element.kind == Type::Regex || start > LAYOUT_BYTES_MAX {
                return None;
            }
            let length_bytes = if element::has_length(element.kind) { size_of::<i32>() } else { 0 };
            layout.mask.resize(start, 0);
            layout.mask.resize(start + element.name.len() + 2 + length_bytes, u8::MAX);
            let end = fields.len() - elements.rest.len();
            let wanted = names.iter().position(|name| name.as_bytes() == element.name);
            if let Some(place) = wanted.map(|it| &mut layout.places[it]).filter(|it| it.end == 0) {
                (*place, missing) = (start..end, missing - 1);
            }
            start = end;
        }
        // Whole vectors are compared faster.
        layout.mask.resize(layout.mask.len().next_multiple_of(32).min(fields.len()), 0);
        layout.pattern = fields.iter().zip(&layout.mask).map(|(byte, mask)| byte & mask).collect();
        Some(layout)
    }

    #[inline]
    fn fits(&self, fields: &[u8]) -> bool {
        let known = fields.iter().zip(&self.mask).zip(&self.pattern);
        self.bytes == fields.len()
            && known.fold(0, |differs, ((byte, mask), expected)| differs | (byte & mask) ^ expected)
                == 0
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
        // Neighbours of one size try each other's layouts.
        let mut by_size = documents.clone();
        by_size.sort_by_key(Document::byte_len);
        for (number, document) in
            documents.iter().chain(&by_size).flat_map(|it| [it; 3]).enumerate()
        {
            if number % 100 == 0 {
                finder.layouts.clear();
            }
            finder.find(document.view(), &mut found);
            let expected = Vec::from_iter(names.iter().map(|name| document.get(name)));
            assert_eq!(found.map(RawField::value)[..], expected, "{document}");
        }
    }
}
