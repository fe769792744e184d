//! Owned values, and conversions into them.

use bytes::Bytes;

use crate::{
    Array, ArrayRef, Decimal128, Document, DocumentRef, Number, ObjectId, SUBTYPE_UUID, Str,
    StrRef, Timestamp, Type, ValueRef, element::Elements,
};

/// An owned value of any type. Clones share their bytes.
#[derive(Clone, Default)]
pub enum Value {
    /// A 64-bit binary floating point number.
    Double(f64),
    /// Text.
    String(Str),
    /// An embedded document.
    Document(Document),
    /// An array.
    Array(Array),
    /// Bytes with a subtype.
    Binary {
        /// What the bytes mean.
        subtype: u8,
        /// The bytes.
        bytes: Bytes,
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
    Regex(Box<Regex>),
    /// A deprecated reference to a document.
    DbPointer(Box<DbPointer>),
    /// JavaScript code.
    Code(Str),
    /// A deprecated kind of string.
    Symbol(Str),
    /// JavaScript code with variables.
    CodeWithScope(Box<CodeWithScope>),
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

/// A regular expression as BSON stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Regex {
    /// The pattern.
    pub pattern: Str,
    /// One letter per option.
    pub options: Str,
}

/// A deprecated reference to a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DbPointer {
    /// The database and collection.
    pub namespace: Str,
    /// The document's id.
    pub id: ObjectId,
}

/// JavaScript code with variables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CodeWithScope {
    /// The code.
    pub code: Str,
    /// The variables.
    pub scope: Document,
}

impl Value {
    /// Returns binary data with a copy of `bytes`.
    pub fn binary(subtype: u8, bytes: impl AsRef<[u8]>) -> Self {
        Self::Binary { subtype, bytes: Bytes::copy_from_slice(bytes.as_ref()) }
    }

    /// Returns a UUID.
    pub fn uuid(bytes: [u8; 16]) -> Self {
        Self::binary(SUBTYPE_UUID, bytes)
    }

    /// Returns a regular expression.
    pub fn regex(pattern: impl Into<Str>, options: impl Into<Str>) -> Self {
        Self::Regex(Box::new(Regex { pattern: pattern.into(), options: options.into() }))
    }

    /// Borrows the value.
    #[inline]
    pub fn view(&self) -> ValueRef<'_> {
        match self {
            Self::Double(value) => ValueRef::Double(*value),
            Self::String(value) => ValueRef::String(value.view()),
            Self::Document(value) => ValueRef::Document(value.view()),
            Self::Array(value) => ValueRef::Array(value.view()),
            Self::Binary { subtype, bytes } => ValueRef::Binary { subtype: *subtype, bytes },
            Self::Undefined => ValueRef::Undefined,
            Self::ObjectId(value) => ValueRef::ObjectId(*value),
            Self::Bool(value) => ValueRef::Bool(*value),
            Self::DateTime(value) => ValueRef::DateTime(*value),
            Self::Null => ValueRef::Null,
            Self::Regex(regex) => {
                ValueRef::Regex { pattern: &regex.pattern, options: &regex.options }
            }
            Self::DbPointer(pointer) => {
                ValueRef::DbPointer { namespace: &pointer.namespace, id: pointer.id }
            }
            Self::Code(value) => ValueRef::Code(value.view()),
            Self::Symbol(value) => ValueRef::Symbol(value.view()),
            Self::CodeWithScope(value) => {
                ValueRef::CodeWithScope { code: &value.code, scope: value.scope.view() }
            }
            Self::Int32(value) => ValueRef::Int32(*value),
            Self::Timestamp(value) => ValueRef::Timestamp(*value),
            Self::Int64(value) => ValueRef::Int64(*value),
            Self::Decimal128(value) => ValueRef::Decimal128(*value),
            Self::MaxKey => ValueRef::MaxKey,
            Self::MinKey => ValueRef::MinKey,
        }
    }

    /// Returns a copy that does not keep a larger buffer alive.
    pub fn detach(&self) -> Self {
        self.view().detach()
    }

    /// Returns the levels of nesting, in linear time: 0 for a scalar, 1 for a flat document.
    pub fn depth(&self) -> usize {
        self.view().depth()
    }

    /// Returns the type.
    #[inline]
    pub fn kind(&self) -> Type {
        self.view().kind()
    }

    /// Returns the type's alias, such as `objectId`.
    #[inline]
    pub fn type_name(&self) -> &'static str {
        self.view().type_name()
    }

    /// Returns whether this is null.
    #[inline]
    pub fn is_null(&self) -> bool {
        self.view().is_null()
    }

    /// Returns whether this is null or undefined.
    #[inline]
    pub fn is_nullish(&self) -> bool {
        self.view().is_nullish()
    }

    /// Returns whether this is a number of any type.
    #[inline]
    pub fn is_number(&self) -> bool {
        self.view().is_number()
    }

    /// Returns false for false, null, undefined and zero, and true for all other values.
    #[inline]
    pub fn is_truthy(&self) -> bool {
        self.view().is_truthy()
    }

    /// Returns a number of any type.
    #[inline]
    pub fn as_number(&self) -> Option<Number> {
        self.view().as_number()
    }

    /// Returns a number of any type that equals an `i32`.
    #[inline]
    pub fn as_i32(&self) -> Option<i32> {
        self.view().as_i32()
    }

    /// Returns a number of any type that equals an `i64`.
    #[inline]
    pub fn as_i64(&self) -> Option<i64> {
        self.view().as_i64()
    }

    /// Returns the double nearest to a number of any type.
    #[inline]
    pub fn as_f64(&self) -> Option<f64> {
        self.view().as_f64()
    }

    /// Returns a boolean.
    #[inline]
    pub fn as_bool(&self) -> Option<bool> {
        self.view().as_bool()
    }

    /// Returns a string, whatever its bytes.
    #[inline]
    pub fn as_string(&self) -> Option<StrRef<'_>> {
        self.view().as_string()
    }

    /// Returns a string that is valid UTF-8.
    #[inline]
    pub fn as_str(&self) -> Option<&str> {
        self.view().as_str()
    }

    /// Returns an embedded document.
    #[inline]
    pub fn as_document(&self) -> Option<DocumentRef<'_>> {
        self.view().as_document()
    }

    /// Returns an array.
    #[inline]
    pub fn as_array(&self) -> Option<ArrayRef<'_>> {
        self.view().as_array()
    }

    /// Returns the bytes of binary data of any subtype.
    #[inline]
    pub fn as_binary(&self) -> Option<&[u8]> {
        self.view().as_binary()
    }

    /// Returns the bytes of a UUID.
    #[inline]
    pub fn as_uuid(&self) -> Option<[u8; 16]> {
        self.view().as_uuid()
    }

    /// Returns an ObjectId.
    #[inline]
    pub fn as_object_id(&self) -> Option<ObjectId> {
        self.view().as_object_id()
    }

    /// Returns a date, in milliseconds since the Unix epoch.
    #[inline]
    pub fn as_date_time(&self) -> Option<i64> {
        self.view().as_date_time()
    }

    /// Returns a timestamp.
    #[inline]
    pub fn as_timestamp(&self) -> Option<Timestamp> {
        self.view().as_timestamp()
    }

    /// Returns the size in BSON, without type and field name.
    #[inline]
    pub fn byte_len(&self) -> usize {
        self.view().byte_len()
    }
}

impl ValueRef<'_> {
    /// Returns the owned value. Strings, documents and arrays share the buffer they lie in.
    pub fn to_value(self) -> Value {
        match self {
            Self::Double(value) => Value::Double(value),
            Self::String(value) => Value::String(value.into()),
            Self::Document(value) => Value::Document(value.to_document()),
            Self::Array(value) => Value::Array(value.to_array()),
            Self::Binary { subtype, bytes } => Value::binary(subtype, bytes),
            Self::Undefined => Value::Undefined,
            Self::ObjectId(value) => Value::ObjectId(value),
            Self::Bool(value) => Value::Bool(value),
            Self::DateTime(value) => Value::DateTime(value),
            Self::Null => Value::Null,
            Self::Regex { pattern, options } => Value::regex(pattern, options),
            Self::DbPointer { namespace, id } => {
                Value::DbPointer(Box::new(DbPointer { namespace: namespace.into(), id }))
            }
            Self::Code(value) => Value::Code(value.into()),
            Self::Symbol(value) => Value::Symbol(value.into()),
            Self::CodeWithScope { code, scope } => Value::CodeWithScope(Box::new(CodeWithScope {
                code: code.into(),
                scope: scope.to_document(),
            })),
            Self::Int32(value) => Value::Int32(value),
            Self::Timestamp(value) => Value::Timestamp(value),
            Self::Int64(value) => Value::Int64(value),
            Self::Decimal128(value) => Value::Decimal128(value),
            Self::MaxKey => Value::MaxKey,
            Self::MinKey => Value::MinKey,
        }
    }

    /// Returns an owned copy that does not keep a larger buffer alive.
    pub fn detach(mut self) -> Value {
        match &mut self {
            Self::String(text) | Self::Code(text) | Self::Symbol(text) => {
                *text = text.as_bytes().into()
            }
            Self::Document(nested)
            | Self::Array(ArrayRef(nested))
            | Self::CodeWithScope { scope: nested, .. } => nested.owner = None,
            _ => {}
        }
        self.to_value()
    }
}

impl ArrayRef<'_> {
    /// Returns the items as owned values, for access by index.
    pub fn to_vec(self) -> Vec<Value> {
        self.iter().map(ValueRef::to_value).collect()
    }
}

impl Array {
    /// Returns the items as owned values, for access by index.
    pub fn to_vec(&self) -> Vec<Value> {
        self.view().to_vec()
    }
}

impl IntoIterator for Array {
    type Item = Value;
    type IntoIter = IntoItems;

    fn into_iter(self) -> IntoItems {
        IntoItems { array: self, bytes_read: 0 }
    }
}

/// An iterator that owns its array.
#[derive(Clone, Debug, Default)]
pub struct IntoItems {
    array: Array,
    bytes_read: usize,
}

impl Iterator for IntoItems {
    type Item = Value;

    fn next(&mut self) -> Option<Value> {
        let document = self.array.as_document();
        let all = document.elements().rest;
        let mut elements = Elements { rest: &all[self.bytes_read..] };
        let element = elements.next()?;
        self.bytes_read = all.len() - elements.rest.len();
        ValueRef::decode(element, document.owner).map(ValueRef::to_value)
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.view() == other.view()
    }
}

impl Eq for Value {}

macro_rules! conversions {
    ($target:ty, |$value:ident| $($source:ty => $result:expr,)*) => {$(
        impl<'a> From<$source> for $target {
            #[inline]
            fn from($value: $source) -> Self {
                $result
            }
        }
    )*};
}

conversions! { ValueRef<'a>, |value|
    f64 => Self::Double(value),
    ObjectId => Self::ObjectId(value),
    bool => Self::Bool(value),
    i32 => Self::Int32(value),
    i64 => Self::Int64(value),
    Timestamp => Self::Timestamp(value),
    Decimal128 => Self::Decimal128(value),
    &'a str => Self::String(value.into()),
    StrRef<'a> => Self::String(value),
    DocumentRef<'a> => Self::Document(value),
    ArrayRef<'a> => Self::Array(value),
    &'a Str => Self::String(value.view()),
    &'a Document => Self::Document(value.view()),
    &'a Array => Self::Array(value.view()),
    &'a Value => value.view(),
    Number => match value {
        Number::Int32(value) => Self::Int32(value),
        Number::Int64(value) => Self::Int64(value),
        Number::Double(value) => Self::Double(value),
        Number::Decimal128(value) => Self::Decimal128(value),
    },
}

conversions! { Value, |value|
    f64 => Self::Double(value),
    ObjectId => Self::ObjectId(value),
    bool => Self::Bool(value),
    i32 => Self::Int32(value),
    i64 => Self::Int64(value),
    Timestamp => Self::Timestamp(value),
    Decimal128 => Self::Decimal128(value),
    &'a str => Self::String(value.into()),
    String => Self::String(value.into()),
    StrRef<'a> => Self::String(value.into()),
    DocumentRef<'a> => Self::Document(value.to_document()),
    ArrayRef<'a> => Self::Array(value.to_array()),
    Str => Self::String(value),
    Document => Self::Document(value),
    Array => Self::Array(value),
    ValueRef<'a> => value.to_value(),
    Number => ValueRef::from(value).to_value(),
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}
