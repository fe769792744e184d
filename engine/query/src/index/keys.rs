//! The keys of a document in an index.
//!
//! A key is the [keys](millpond_bson::key) of the index's fields, joined. An array gives one key per
//! item, and fields under the same array take their values from the same item. A missing value is
//! null, and an empty array is undefined.

use millpond_bson::{
    ArrayRef, Document, DocumentBuilder, Str, StrRef, ValueRef,
    key::{self, Direction},
};

use crate::{Context, Path, Result, error::fail, geo::Grid, path::array_index};

/// The longest key. With the longest `_id` it fits a key of the store.
const KEY_BYTES_MAX: usize = 47 << 10;
/// The number and the size of one document's keys in one index.
const KEYS_MAX: usize = 100_000;
const KEYS_BYTES_MAX: usize = 4 << 20;
/// The largest copy of the indexed fields that an entry holds.
const COPY_BYTES_MAX: usize = 512;

/// One field of a key pattern.
#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) path: Path,
    pub(crate) direction: Direction,
    pub(crate) form: Form,
}

/// What a key holds of a field.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Form {
    Value,
    /// A hash of the value, which supports only tests for equality.
    Hash,
    /// A path, in ascending order, and the value at it.
    Wildcard,
    /// The number of each cell that its locations have; null if there is none.
    Geo(Grid),
}

impl Field {
    /// Turns the ascending key of a value into this field's part of an index key.
    pub(crate) fn encode(&self, mut key: Vec<u8>) -> Vec<u8> {
        if self.form == Form::Hash {
            key = key::encode(ValueRef::Int64(xxhash_rust::xxh3::xxh3_64(&key) as i64));
        }
        if self.direction == Direction::Descending {
            key.iter_mut().for_each(|byte| *byte = !*byte);
        }
        key
    }
}

/// The fields of an index whose paths have led through an array, as bits by their position.
///
/// In a wildcard index of few fields, the other bits are a Bloom filter of the paths with arrays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArrayFields(pub u32);

impl ArrayFields {
    pub(crate) fn contains(self, position: usize) -> bool {
        self.0 >> position & 1 == 1
    }

    /// Returns the bit of a path in a wildcard index with so many fields; none if it has no room.
    fn of_path(path: &[u8], fields: usize) -> Self {
        const POSITIONS: u32 = 8;
        let bit = POSITIONS + xxhash_rust::xxh3::xxh3_64(path) as u32 % (u32::BITS - POSITIONS);
        Self(u32::from(fields <= POSITIONS as usize) << bit)
    }

    /// Returns whether a path of a wildcard index with so many fields may lead through an array.
    pub(crate) fn may_contain_path(self, path: &[Str], fields: usize) -> bool {
        let bit = |length| Self::of_path(&path[..length].join(&b'.'), fields).0;
        (1..=path.len()).any(|length| bit(length) & !self.0 == 0)
    }
}

/// What an index holds for one document.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entries {
    /// The keys: ascending and distinct. None is a prefix of another key of the index.
    pub keys: Vec<Vec<u8>>,
    /// The value of each key: empty, or a document with `_id` and the top-level fields in which the
    /// index's paths begin. A query that needs no other field does not read the document.
    pub value: Vec<u8>,
    /// The fields that have arrays.
    pub arrays: ArrayFields,
}

/// How far the path of a field was followed.
#[derive(Clone, Copy)]
enum Cursor<'a> {
    /// To its end, where the value may be missing.
    Value(Option<ValueRef<'a>>),
    /// To an array, with the rest of the path.
    Array(ArrayRef<'a>, &'a [Str]),
}

/// Receives each key with the values of its fields.
type Visit<'v> = dyn FnMut(Vec<u8>, &[Cursor<'_>]) -> Result<()> + 'v;

impl super::Index {
    /// Returns the entries of a document. `context` must have the collation of the index.
    ///
    /// Fails for parallel arrays, for an array in a hashed field, and beyond the limits of keys.
    pub fn entries(&self, document: &Document, context: &Context) -> Result<Entries> {
        let (mut keys, mut bytes) = (Vec::new(), 0);
        let mut add = |key: Vec<u8>| {
            bytes += key.len();
            if key.len() > KEY_BYTES_MAX {
                fail!(17280, "a key of the index {} exceeds {KEY_BYTES_MAX} bytes", self.name);
            } else if keys.len() == KEYS_MAX || bytes > KEYS_BYTES_MAX {
                fail!(17280, "the document has too many keys for the index {}", self.name);
            }
            keys.push(key);
            Ok(())
        };
        if let Some(search) = &self.search {
            if !self.partial.as_ref().map_or(Ok(true), |it| it.matches(document, context))? {
                return Ok(Entries::default());
            }
            let (found, value) = search.entries(document, context)?;
            found.into_iter().try_for_each(add)?;
            return Ok(Entries { keys, value, arrays: ArrayFields::default() });
        }
        let arrays = self.visit_keys(document, context, &mut |key, _| add(key))?;
        keys.sort_unstable();
        keys.dedup();
        let value = if keys.len() == 1 { self.copy_of(document) } else { None };
        Ok(Entries { keys, value: value.unwrap_or_default(), arrays })
    }

    /// Returns the values from which a document has `key`, by the paths of the key pattern.
    pub fn values_of(
        &self,
        document: &Document,
        key: &[u8],
        context: &Context,
    ) -> Result<Document> {
        if let Some(super::Search::Text(text)) = &self.search {
            return text.values_of(document, key, context);
        }
        let mut values = DocumentBuilder::new();
        self.visit_keys(document, context, &mut |candidate, cursors| {
            if candidate == key && values.is_empty() {
                let names = self.pattern.iter().map(|(name, _)| name);
                values.extend(names.zip(cursors.iter().map(|cursor| cursor.value())));
            }
            Ok(())
        })?;
        Ok(values.finish())
    }

    /// Returns whether [`Entries::value`] has the top-level field of this name.
    pub(crate) fn copies(&self, name: &[u8]) -> bool {
        let begins = |field: &Field| field.path.parts()[0].as_bytes() == name;
        self.wildcard.is_none() && (name == b"_id" || self.fields.iter().any(begins))
    }

    fn copy_of(&self, document: &Document) -> Option<Vec<u8>> {
        let mut copy = DocumentBuilder::new();
        for (name, value) in document.iter().filter(|(name, _)| self.copies(name)) {
            if copy.byte_len() + name.len() + value.byte_len() > COPY_BYTES_MAX {
                return None;
            }
            copy.append(name, value);
        }
        (!copy.is_empty()).then(|| copy.into_vec())
    }

    fn visit_keys(
        &self,
        document: &Document,
        context: &Context,
        visit: &mut Visit<'_>,
    ) -> Result<ArrayFields> {
        let _evaluation = context.begin();
        if let Some(partial) = &self.partial
            && !partial.matches(document, context)?
        {
            return Ok(ArrayFields::default());
        }
        let mut walk = Walk { fields: &self.fields, context, arrays: ArrayFields::default() };
        let mut cursors = Vec::with_capacity(self.fields.len());
        for (position, field) in self.fields.iter().enumerate() {
            cursors.push(match field.form {
                Form::Wildcard => Cursor::Value(None),
                _ => walk.follow(position, document.into(), field.path.parts())?,
            });
        }
        if self.wildcard.is_some() {
            return self.visit_wildcard(document, &walk, &mut cursors, visit);
        }
        let mut repeated = ArrayFields::default();
        walk.expand(&cursors, &mut |walk, cursors| {
            let is_missing = |cursor: &Cursor<'_>| matches!(cursor, Cursor::Value(None));
            if self.is_sparse && cursors.iter().all(is_missing) {
                return Ok(());
            }
            if self.is_geospatial() {
                return walk.visit_cells(cursors, &mut repeated, visit);
            }
            visit(walk.encode(cursors, b"")?, cursors)
        })?;
        Ok(ArrayFields(walk.arrays.0 | repeated.0))
    }

    fn visit_wildcard<'a>(
        &self,
        document: &'a Document,
        walk: &Walk<'_>,
        cursors: &mut [Cursor<'a>],
        visit: &mut Visit<'_>,
    ) -> Result<ArrayFields> {
        let position = self.fields.iter().position(|field| field.form == Form::Wildcard);
        let (Some(wildcard), Some(position), 0) = (&self.wildcard, position, walk.arrays.0) else {
            fail!(7246301, "only the wildcard field of the index {} can hold arrays", self.name);
        };
        if position > 0 {
            // Queries on the leading fields alone must find a document without wildcard values.
            visit(walk.encode(cursors, b"")?, cursors)?;
        }
        let mut arrays = 1 << position;
        wildcard.visit(document.view(), &mut Vec::new(), walk.context, &mut |path, value| {
            let Some(value) = value else {
                arrays |= ArrayFields::of_path(path, self.fields.len()).0;
                return Ok(());
            };
            cursors[position] = Cursor::Value(Some(value));
            visit(walk.encode(cursors, path)?, cursors)
        })?;
        Ok(ArrayFields(arrays))
    }
}

impl<'a> Cursor<'a> {
    fn value(self) -> ValueRef<'a> {
        match self {
            Self::Value(value) => value.unwrap_or(ValueRef::Null),
            Self::Array(items, _) => ValueRef::Array(items),
        }
    }
}

/// The generation of one document's keys.
struct Walk<'w> {
    fields: &'w [Field],
    context: &'w Context,
    arrays: ArrayFields,
}

impl Walk<'_> {
    /// Follows a path up to the next array whose items all count.
    fn follow<'a>(
        &mut self,
        position: usize,
        mut value: ValueRef<'a>,
        path: &'a [Str],
    ) -> Result<Cursor<'a>> {
        for (depth, name) in path.iter().enumerate() {
            let child = match value {
                ValueRef::Document(document) => self.context.field(document, name)?,
                ValueRef::Array(items) => {
                    self.note_array(position)?;
                    match self.item_at(items, name)? {
                        Some(item) if depth + 1 == path.len() => {
                            return Ok(Cursor::Value(Some(item)));
                        }
                        Some(item) => Some(item),
                        None => return Ok(Cursor::Array(items, &path[depth..])),
                    }
                }
                _ => None,
            };
            let Some(child) = child else { return Ok(Cursor::Value(None)) };
            value = child;
        }
        // An array can be one location.
        let is_whole = matches!(self.fields[position].form, Form::Geo(_));
        let Some(items) = value.as_array().filter(|_| !is_whole) else {
            return Ok(Cursor::Value(Some(value)));
        };
        self.note_array(position).map(|()| Cursor::Array(items, &[]))
    }

    /// Returns the item whose index `name` spells. Fails if it is also a field of an item.
    fn item_at<'a>(&self, items: ArrayRef<'a>, name: &Str) -> Result<Option<ValueRef<'a>>> {
        let Some(index) = array_index(name) else { return Ok(None) };
        self.context.charge(items.byte_len() / 16)?;
        let has_field =
            |item: ValueRef<'_>| item.as_document().is_some_and(|d| d.contains_key(name));
        let item = items.get(index);
        if item.is_some() && items.iter().any(has_field) {
            fail!(16746, "cannot index '{name}': it names both an array item and a field of one");
        }
        Ok(item)
    }

    fn note_array(&mut self, position: usize) -> Result<()> {
        if self.fields[position].form == Form::Hash {
            fail!(16766, "the hashed field '{}' cannot hold an array", self.fields[position].path);
        }
        self.arrays.0 |= 1 << position;
        Ok(())
    }

    /// Passes each combination of values to `visit`.
    fn expand<'a>(
        &mut self,
        cursors: &[Cursor<'a>],
        visit: &mut dyn FnMut(&Self, &[Cursor<'a>]) -> Result<()>,
    ) -> Result<()> {
        let mut arrays = cursors.iter().filter_map(|cursor| match cursor {
            Cursor::Array(items, _) => Some(*items),
            Cursor::Value(_) => None,
        });
        let Some(items) = arrays.next() else { return visit(self, cursors) };
        let address = |items: ArrayRef<'_>| items.as_document().as_bytes().as_ptr();
        if arrays.any(|other| address(other) != address(items)) {
            fail!(
                171,
                "cannot index parallel arrays: only one field of a compound index may be an array"
            );
        }
        for item in items.iter().chain(items.is_empty().then_some(ValueRef::Undefined)) {
            self.context.charge(4)?;
            let enter = |(position, cursor): (usize, &Cursor<'a>)| match (*cursor, item) {
                (Cursor::Value(_), _) => Ok(*cursor),
                (Cursor::Array(_, []), _) => Ok(Cursor::Value(Some(item))),
                (Cursor::Array(_, rest), ValueRef::Document(_)) => {
                    self.follow(position, item, rest)
                }
                (Cursor::Array(..), _) => Ok(Cursor::Value(None)),
            };
            let entered = cursors.iter().enumerate().map(enter).collect::<Result<Vec<_>>>()?;
            self.expand(&entered, visit)?;
        }
        Ok(())
    }

    /// Passes a key for each combination of cells to `visit`, and none without a location. Adds the
    /// fields with several cells to `repeated`.
    fn visit_cells(
        &self,
        cursors: &[Cursor<'_>],
        repeated: &mut ArrayFields,
        visit: &mut Visit<'_>,
    ) -> Result<()> {
        let (mut keys, mut has_location) = (vec![Vec::new()], false);
        for (position, (field, cursor)) in self.fields.iter().zip(cursors).enumerate() {
            let mut parts = Vec::new();
            if let Form::Geo(grid) = field.form {
                let cells = grid.cells_of(cursor.value(), self.context)?;
                parts.extend(cells.into_iter().map(|cell| key::encode(ValueRef::Int64(cell))));
                has_location |= !parts.is_empty();
                repeated.0 |= u32::from(parts.len() > 1) << position;
                parts.extend(parts.is_empty().then(|| key::encode(ValueRef::Null)));
            } else {
                self.context.charge_for(cursor.value())?;
                parts.push(field.encode(self.context.key(cursor.value())));
            }
            if keys.len() * parts.len() * (keys[0].len() + parts[0].len()) > KEYS_BYTES_MAX {
                fail!(17280, "the document has too many keys for a geospatial index");
            }
            self.context.charge(20 * keys.len() * parts.len())?;
            let extend =
                |key: &Vec<u8>| Vec::from_iter(parts.iter().map(|it| [&key[..], it].concat()));
            keys = keys.iter().flat_map(extend).collect();
        }
        keys.into_iter().filter(|_| has_location).try_for_each(|key| visit(key, cursors))
    }

    /// Returns the key of these values. `path` is that of the wildcard field's value.
    fn encode(&self, cursors: &[Cursor<'_>], path: &[u8]) -> Result<Vec<u8>> {
        let mut key = Vec::with_capacity(32);
        for (field, cursor) in self.fields.iter().zip(cursors) {
            self.context.charge(20)?;
            self.context.charge_for(cursor.value())?;
            if field.form == Form::Wildcard {
                key::append(&mut key, StrRef::from(path));
            }
            key.extend(field.encode(self.context.key(cursor.value())));
        }
        Ok(key)
    }
}
