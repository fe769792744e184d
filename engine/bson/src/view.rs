//! Borrowed values. Reading them neither allocates nor changes a reference count.

use bytes::Bytes;

use crate::{
    Decimal128, Number, ObjectId, SUBTYPE_UUID, StrRef, Timestamp, Type,
    element::{self, EMPTY, Element, Elements},
};

/// A borrowed value of any type.
#[derive(Clone, Copy, Default)]
pub enum ValueRef<'a> {
    /// A 64-bit binary floating point number.
    Double(f64),
    /// Text.
    String(StrRef<'a>),
    /// An embedded document.
    Document(DocumentRef<'a>),
    /// An array.
    Array(ArrayRef<'a>),
    /// Bytes with a subtype.
    Binary {
        /// What the bytes mean.
        subtype: u8,
        /// The bytes.
        bytes: &'a [u8],
    },
    /// The deprecated undefined value.
    Undefined,
    /// A 12-byte identifier.
    ObjectId(ObjectId),
    /// True or false.
    Bool(bool),
    /// Milliseconds since the Unix epoch.
    DateTime(i64),
    /// Null.
    #[default]
    Null,
    /// A regular expression.
    Regex {
        /// The pattern.
        pattern: &'a [u8],
        /// One letter per option.
        options: &'a [u8],
    },
    /// A deprecated reference to a document.
    DbPointer {
        /// The database and collection.
        namespace: &'a [u8],
        /// The document's id.
        id: ObjectId,
    },
    /// JavaScript code.
    Code(StrRef<'a>),
    /// A deprecated kind of string.
    Symbol(StrRef<'a>),
    /// JavaScript code with variables.
    CodeWithScope {
        /// The code.
        code: &'a [u8],
        /// The variables.
        scope: DocumentRef<'a>,
    },
    /// A 32-bit integer.
    Int32(i32),
    /// A logical time.
    Timestamp(Timestamp),
    /// A 64-bit integer.
    Int64(i64),
    /// A 128-bit decimal floating point number.
    Decimal128(Decimal128),
    /// The value above all others.
    MaxKey,
    /// The value below all others.
    MinKey,
}

impl<'a> ValueRef<'a> {
    /// Decodes an element that lies in `owner`. Returns `None` if it is malformed.
    #[inline]
    pub(crate) fn decode(element: Element<'a>, owner: Option<&'a Bytes>) -> Option<Self> {
        let bytes = element.value;
        let text = || Some(StrRef::within(element::split_string(bytes)?.0, owner));
        let word = || Some(u64::from_le_bytes(*bytes.first_chunk()?));
        Some(match element.kind {
            Type::Double => Self::Double(f64::from_bits(word()?)),
            Type::String => Self::String(text()?),
            Type::Document => Self::Document(DocumentRef { bytes, owner }),
            Type::Array => Self::Array(ArrayRef(DocumentRef { bytes, owner })),
            Type::Binary => Self::Binary { subtype: *bytes.get(4)?, bytes: bytes.get(5..)? },
            Type::Undefined => Self::Undefined,
            Type::ObjectId => Self::ObjectId(ObjectId(*bytes.first_chunk()?)),
            Type::Bool => Self::Bool(*bytes.first()? != 0),
            Type::DateTime => Self::DateTime(word()? as i64),
            Type::Null => Self::Null,
            Type::Regex => {
                let (pattern, rest) = element::split_cstring(bytes)?;
                Self::Regex { pattern, options: rest.split_last()?.1 }
            }
            Type::DbPointer => {
                let (namespace, id) = element::split_string(bytes)?;
                Self::DbPointer { namespace, id: ObjectId(*id.first_chunk()?) }
            }
            Type::Code => Self::Code(text()?),
            Type::Symbol => Self::Symbol(text()?),
            Type::CodeWithScope => {
                let (code, bytes) = element::split_string(bytes.get(4..)?)?;
                Self::CodeWithScope { code, scope: DocumentRef { bytes, owner } }
            }
            Type::Int32 => Self::Int32(i32::from_le_bytes(*bytes.first_chunk()?)),
            Type::Timestamp => Self::Timestamp(Timestamp::from_bits(word()?)),
            Type::Int64 => Self::Int64(word()? as i64),
            Type::Decimal128 => Self::Decimal128(Decimal128::from_bytes(*bytes.first_chunk()?)),
            Type::MaxKey => Self::MaxKey,
            Type::MinKey => Self::MinKey,
        })
    }

    /// Returns the document with which the encoding of this value ends, if it has one.
    #[inline]
    pub(crate) fn nested(self) -> Option<DocumentRef<'a>> {
        match self {
            Self::Document(nested)
            | Self::Array(ArrayRef(nested))
            | Self::CodeWithScope { scope: nested, .. } => Some(nested),
            _ => None,
        }
    }

    /// Returns the type.
    #[inline]
    pub fn kind(self) -> Type {
        match self {
            Self::Double(_) => Type::Double,
            Self::String(_) => Type::String,
            Self::Document(_) => Type::Document,
            Self::Array(_) => Type::Array,
            Self::Binary { .. } => Type::Binary,
            Self::Undefined => Type::Undefined,
            Self::ObjectId(_) => Type::ObjectId,
            Self::Bool(_) => Type::Bool,
            Self::DateTime(_) => Type::DateTime,
            Self::Null => Type::Null,
            Self::Regex { .. } => Type::Regex,
            Self::DbPointer { .. } => Type::DbPointer,
            Self::Code(_) => Type::Code,
            Self::Symbol(_) => Type::Symbol,
            Self::CodeWithScope { .. } => Type::CodeWithScope,
            Self::Int32(_) => Type::Int32,
            Self::Timestamp(_) => Type::Timestamp,
            Self::Int64(_) => Type::Int64,
            Self::Decimal128(_) => Type::Decimal128,
            Self::MaxKey => Type::MaxKey,
            Self::MinKey => Type::MinKey,
        }
    }

    /// Returns the type's alias, such as `objectId`.
    #[inline]
    pub fn type_name(self) -> &'static str {
        self.kind().name()
    }

    /// Returns whether this is null.
    #[inline]
    pub fn is_null(self) -> bool {
        matches!(self, Self::Null)
    }

    /// Returns whether this is null or undefined.
    #[inline]
    pub fn is_nullish(self) -> bool {
        matches!(self, Self::Null | Self::Undefined)
    }

    /// Returns whether this is a number of any type.
    #[inline]
    pub fn is_number(self) -> bool {
        self.kind().is_number()
    }

    /// Returns false for false, null, undefined and zero, and true for all other values.
    #[inline]
    pub fn is_truthy(self) -> bool {
        match self {
            Self::Bool(value) => value,
            Self::Null | Self::Undefined => false,
            _ => !self.as_number().is_some_and(Number::is_zero),
        }
    }

    /// Returns a number of any type.
    #[inline]
    pub fn as_number(self) -> Option<Number> {
        match self {
            Self::Int32(value) => Some(Number::Int32(value)),
            Self::Int64(value) => Some(Number::Int64(value)),
            Self::Double(value) => Some(Number::Double(value)),
            Self::Decimal128(value) => Some(Number::Decimal128(value)),
            _ => None,
        }
    }

    /// Returns a number of any type that equals an `i32`.
    #[inline]
    pub fn as_i32(self) -> Option<i32> {
        self.as_number()?.as_i32()
    }

    /// Returns a number of any type that equals an `i64`.
    #[inline]
    pub fn as_i64(self) -> Option<i64> {
        self.as_number()?.as_i64()
    }

    /// Returns the double nearest to a number of any type.
    #[inline]
    pub fn as_f64(self) -> Option<f64> {
        self.as_number().map(Number::to_f64)
    }

    /// Returns a boolean.
    #[inline]
    pub fn as_bool(self) -> Option<bool> {
        if let Self::Bool(value) = self { Some(value) } else { None }
    }

    /// Returns a string, whatever its bytes.
    #[inline]
    pub fn as_string(self) -> Option<StrRef<'a>> {
        if let Self::String(value) = self { Some(value) } else { None }
    }

    /// Returns a string that is valid UTF-8.
    #[inline]
    pub fn as_str(self) -> Option<&'a str> {
        self.as_string()?.as_str()
    }

    /// Returns an embedded document.
    #[inline]
    pub fn as_document(self) -> Option<DocumentRef<'a>> {
        if let Self::Document(value) = self { Some(value) } else { None }
    }

    /// Returns an array.
    #[inline]
    pub fn as_array(self) -> Option<ArrayRef<'a>> {
        if let Self::Array(value) = self { Some(value) } else { None }
    }

    /// Returns the bytes of binary data of any subtype.
    #[inline]
    pub fn as_binary(self) -> Option<&'a [u8]> {
        if let Self::Binary { bytes, .. } = self { Some(bytes) } else { None }
    }

    /// Returns the bytes of a UUID.
    #[inline]
    pub fn as_uuid(self) -> Option<[u8; 16]> {
        match self {
            Self::Binary { subtype: SUBTYPE_UUID, bytes } => bytes.try_into().ok(),
            _ => None,
        }
    }

    /// Returns an ObjectId.
    #[inline]
    pub fn as_object_id(self) -> Option<ObjectId> {
        if let Self::ObjectId(value) = self { Some(value) } else { None }
    }

    /// Returns a date, in milliseconds since the Unix epoch.
    #[inline]
    pub fn as_date_time(self) -> Option<i64> {
        if let Self::DateTime(value) = self { Some(value) } else { None }
    }

    /// Returns a timestamp.
    #[inline]
    pub fn as_timestamp(self) -> Option<Timestamp> {
        if let Self::Timestamp(value) = self { Some(value) } else { None }
    }

    /// Returns the size in BSON, without type and field name.
    #[inline]
    pub fn byte_len(self) -> usize {
        match self {
            Self::Undefined | Self::Null | Self::MinKey | Self::MaxKey => 0,
            Self::Bool(_) => 1,
            Self::Int32(_) => 4,
            Self::Double(_) | Self::DateTime(_) | Self::Timestamp(_) | Self::Int64(_) => 8,
            Self::ObjectId(_) => 12,
            Self::Decimal128(_) => 16,
            Self::String(text) | Self::Code(text) | Self::Symbol(text) => 5 + text.len(),
            Self::Document(document) => document.byte_len(),
            Self::Array(array) => array.byte_len(),
            Self::Binary { bytes, .. } => 5 + bytes.len(),
            Self::Regex { pattern, options } => 2 + pattern.len() + options.len(),
            Self::DbPointer { namespace, .. } => 17 + namespace.len(),
            Self::CodeWithScope { code, scope } => 9 + code.len() + scope.byte_len(),
        }
    }
}

/// A borrowed document.
#[derive(Clone, Copy)]
pub struct DocumentRef<'a> {
    pub(crate) bytes: &'a [u8],
    /// The shared buffer in which `bytes` lie, if there is one.
    pub(crate) owner: Option<&'a Bytes>,
}

impl<'a> DocumentRef<'a> {
    /// Borrows bytes that were validated earlier, in constant time.
    ///
    /// If they are malformed after all, fields are missing, but nothing panics.
    pub fn from_trusted(bytes: &'a [u8]) -> Self {
        Self { bytes, owner: None }
    }

    /// Returns the encoded bytes.
    #[inline]
    pub fn as_bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the size in BSON.
    #[inline]
    pub fn byte_len(self) -> usize {
        self.bytes.len()
    }

    /// Returns whether there are no fields.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.bytes.len() <= EMPTY.len()
    }

    /// Counts the fields, in linear time.
    #[inline]
    pub fn len(self) -> usize {
        self.elements().count()
    }

    /// Returns the names and values of the fields, in order.
    #[inline]
    pub fn iter(self) -> Fields<'a> {
        Fields { elements: self.elements(), owner: self.owner }
    }

    /// Returns the first field.
    #[inline]
    pub fn first(self) -> Option<(StrRef<'a>, ValueRef<'a>)> {
        self.iter().next()
    }

    /// Returns the value of the first field called `name`, in linear time.
    #[inline]
    pub fn get(self, name: impl AsRef<[u8]>) -> Option<ValueRef<'a>> {
        self.find(name.as_ref())
    }

    /// Returns whether a field is called `name`.
    #[inline]
    pub fn contains_key(self, name: impl AsRef<[u8]>) -> bool {
        self.get(name).is_some()
    }

    fn find(self, name: &[u8]) -> Option<ValueRef<'a>> {
        ValueRef::decode(self.elements().find(|element| element.name == name)?, self.owner)
    }

    #[inline]
    pub(crate) fn elements(self) -> Elements<'a> {
        Elements { rest: self.bytes.get(4..).unwrap_or_default() }
    }
}

impl Default for DocumentRef<'_> {
    fn default() -> Self {
        Self::from_trusted(EMPTY)
    }
}

impl PartialEq for DocumentRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for DocumentRef<'_> {}

impl<'a> IntoIterator for DocumentRef<'a> {
    type Item = (StrRef<'a>, ValueRef<'a>);
    type IntoIter = Fields<'a>;

    fn into_iter(self) -> Fields<'a> {
        self.iter()
    }
}

/// An iterator over the fields of a document.
#[derive(Clone)]
pub struct Fields<'a> {
    elements: Elements<'a>,
    owner: Option<&'a Bytes>,
}

impl<'a> Iterator for Fields<'a> {
    type Item = (StrRef<'a>, ValueRef<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let element = self.elements.next()?;
        Some((StrRef::within(element.name, self.owner), ValueRef::decode(element, self.owner)?))
    }
}

/// A borrowed array. Items count by position, whatever their encoded names.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct ArrayRef<'a>(pub(crate) DocumentRef<'a>);

impl<'a> ArrayRef<'a> {
    /// Returns the array as it is encoded: a document whose field names are indexes.
    #[inline]
    pub fn as_document(self) -> DocumentRef<'a> {
        self.0
    }

    /// Returns the size in BSON.
    #[inline]
    pub fn byte_len(self) -> usize {
        self.0.byte_len()
    }

    /// Returns whether there are no items.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Counts the items, in linear time.
    #[inline]
    pub fn len(self) -> usize {
        self.0.len()
    }

    /// Returns the items, in order.
    #[inline]
    pub fn iter(self) -> Items<'a> {
        Items(self.0.iter())
    }

    /// Returns the item at `index`, in linear time.
    #[inline]
    pub fn get(self, index: usize) -> Option<ValueRef<'a>> {
        ValueRef::decode(self.0.elements().nth(index)?, self.0.owner)
    }
}

impl<'a> IntoIterator for ArrayRef<'a> {
    type Item = ValueRef<'a>;
    type IntoIter = Items<'a>;

    fn into_iter(self) -> Items<'a> {
        self.iter()
    }
}

/// An iterator over the items of an array.
#[derive(Clone)]
pub struct Items<'a>(Fields<'a>);

impl<'a> Iterator for Items<'a> {
    type Item = ValueRef<'a>;

    #[inline]
    fn next(&mut self) -> Option<ValueRef<'a>> {
        self.0.next().map(|(_, value)| value)
    }
}
