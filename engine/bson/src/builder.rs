//! Writing documents and arrays.
//!
//! Builders have no limit of their own. Where a client controls the output, the caller checks
//! `byte_len` as it appends, and `depth` before it stores the result. BSON cannot exceed 2 GiB:
//! finishing a larger document panics.

use std::mem;

use crate::{
    Array, ArrayRef, Decimal128, Document, DocumentRef, Number, ObjectId, Str, StrRef, Timestamp,
    Type, Value, ValueRef,
};

/// A Rust value that can be written as BSON. Other crates implement it by delegation.
pub trait Encode {
    /// Appends the value's bytes, without type and name, and returns its type.
    fn encode(&self, out: &mut Vec<u8>) -> Type;
}

/// A writer of one document, field by field. It does not look for duplicate names.
#[derive(Clone, Debug)]
pub struct DocumentBuilder {
    out: Vec<u8>,
    /// The position of the document's length in `out`.
    start: usize,
}

impl DocumentBuilder {
    /// Starts an empty document.
    pub fn new() -> Self {
        Self::with_capacity(128)
    }

    /// Starts an empty document with memory for `bytes` bytes.
    pub fn with_capacity(bytes: usize) -> Self {
        Self::after(Vec::with_capacity(bytes))
    }

    /// Starts a document after the bytes in `out`, which [`into_vec`](Self::into_vec) returns.
    pub fn after(mut out: Vec<u8>) -> Self {
        let start = out.len();
        out.extend_from_slice(&[0; 4]);
        Self { out, start }
    }

    /// Appends a field.
    ///
    /// BSON cannot hold a zero byte in a name or a regular expression; it becomes U+FFFD. Callers
    /// that make names from a client's strings refuse such strings first.
    pub fn append(&mut self, name: impl AsRef<[u8]>, value: impl Encode) -> &mut Self {
        let kind_at = self.begin_field(Type::Null, name.as_ref());
        self.out[kind_at] = value.encode(&mut self.out) as u8;
        self
    }

    /// Appends a field if there is a value.
    pub fn append_some(&mut self, name: impl AsRef<[u8]>, value: Option<impl Encode>) -> &mut Self {
        match value {
            Some(value) => self.append(name, value),
            None => self,
        }
    }

    /// Appends all fields of `document`.
    pub fn append_all<'a>(&mut self, document: impl Into<DocumentRef<'a>>) -> &mut Self {
        if let [_, _, _, _, fields @ .., _] = document.into().as_bytes() {
            self.out.extend_from_slice(fields);
        }
        self
    }

    /// Appends a document that `fill` writes in place, and returns the result of `fill`.
    pub fn document<R>(&mut self, name: impl AsRef<[u8]>, fill: impl FnOnce(&mut Self) -> R) -> R {
        self.begin_field(Type::Document, name.as_ref());
        let mut nested = Self::after(mem::take(&mut self.out));
        let result = fill(&mut nested);
        self.out = nested.into_vec();
        result
    }

    /// Appends an array that `fill` writes in place, and returns the result of `fill`.
    pub fn array<R>(
        &mut self,
        name: impl AsRef<[u8]>,
        fill: impl FnOnce(&mut ArrayBuilder) -> R,
    ) -> R {
        self.begin_field(Type::Array, name.as_ref());
        ArrayBuilder::in_place(&mut self.out, fill)
    }

    /// Returns the size that the document would have if it were finished now.
    pub fn byte_len(&self) -> usize {
        self.out.len() - self.start + 1
    }

    /// Returns the bytes written so far, including those of enclosing documents.
    pub fn total_byte_len(&self) -> usize {
        self.out.len()
    }

    /// Returns whether no field was appended.
    pub fn is_empty(&self) -> bool {
        self.out.len() == self.start + 4
    }

    /// Ends the document.
    pub fn finish(self) -> Document {
        let start = self.start;
        let mut bytes = bytes::Bytes::from(self.into_vec());
        bytes::Buf::advance(&mut bytes, start);
        Document::from_trusted(bytes)
    }

    /// Ends the document and returns the whole buffer.
    pub fn into_vec(mut self) -> Vec<u8> {
        let length = length(self.byte_len());
        self.out[self.start..][..4].copy_from_slice(&length);
        self.out.push(0);
        self.out
    }

    /// Writes a type and a name, and returns the position of the type.
    fn begin_field(&mut self, kind: Type, name: &[u8]) -> usize {
        let kind_at = self.out.len();
        self.out.push(kind as u8);
        put_cstring(&mut self.out, name);
        kind_at
    }
}

impl Default for DocumentBuilder {
    fn default() -> Self {
        Self::new()
    }
}

/// A writer of one array, item by item.
#[derive(Clone, Debug, Default)]
pub struct ArrayBuilder {
    fields: DocumentBuilder,
    len: usize,
}

impl ArrayBuilder {
    /// Starts an empty array.
    pub fn new() -> Self {
        Self::default()
    }

    fn in_place<R>(out: &mut Vec<u8>, fill: impl FnOnce(&mut Self) -> R) -> R {
        let mut array = Self { fields: DocumentBuilder::after(mem::take(out)), len: 0 };
        let result = fill(&mut array);
        *out = array.fields.into_vec();
        result
    }

    /// Appends an item.
    pub fn push(&mut self, value: impl Encode) -> &mut Self {
        self.len += 1;
        self.fields.append(itoa::Buffer::new().format(self.len - 1), value);
        self
    }

    /// Appends a document that `fill` writes in place, and returns the result of `fill`.
    pub fn document<R>(&mut self, fill: impl FnOnce(&mut DocumentBuilder) -> R) -> R {
        self.len += 1;
        self.fields.document(itoa::Buffer::new().format(self.len - 1), fill)
    }

    /// Appends an array that `fill` writes in place, and returns the result of `fill`.
    pub fn array<R>(&mut self, fill: impl FnOnce(&mut Self) -> R) -> R {
        self.len += 1;
        self.fields.array(itoa::Buffer::new().format(self.len - 1), fill)
    }

    /// Returns the number of items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether no item was appended.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the size that the array would have if it were finished now.
    pub fn byte_len(&self) -> usize {
        self.fields.byte_len()
    }

    /// Returns the bytes written so far, including those of enclosing documents.
    pub fn total_byte_len(&self) -> usize {
        self.fields.total_byte_len()
    }

    /// Ends the array.
    pub fn finish(self) -> Array {
        Array(self.fields.finish())
    }
}

impl<K: AsRef<[u8]>, V: Encode> Extend<(K, V)> for DocumentBuilder {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, fields: I) {
        for (name, value) in fields {
            self.append(name, value);
        }
    }
}

impl<V: Encode> Extend<V> for ArrayBuilder {
    fn extend<I: IntoIterator<Item = V>>(&mut self, items: I) {
        for item in items {
            self.push(item);
        }
    }
}

impl<K: AsRef<[u8]>, V: Encode> FromIterator<(K, V)> for Document {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(fields: I) -> Self {
        let mut builder = DocumentBuilder::new();
        builder.extend(fields);
        builder.finish()
    }
}

impl<V: Encode> FromIterator<V> for Array {
    fn from_iter<I: IntoIterator<Item = V>>(items: I) -> Self {
        let mut builder = ArrayBuilder::new();
        builder.extend(items);
        builder.finish()
    }
}

impl<V: Encode> From<Vec<V>> for Value {
    fn from(items: Vec<V>) -> Self {
        Self::Array(items.into_iter().collect())
    }
}

fn length(len: usize) -> [u8; 4] {
    i32::try_from(len).expect("the caller keeps a document below 2 GiB").to_le_bytes()
}

fn put_cstring(out: &mut Vec<u8>, text: &[u8]) {
    if text.contains(&0) {
        out.extend(String::from_utf8_lossy(text).replace('\0', "\u{FFFD}").bytes());
    } else {
        out.extend_from_slice(text);
    }
    out.push(0);
}

fn put_string(out: &mut Vec<u8>, text: &[u8]) {
    out.extend_from_slice(&length(text.len() + 1));
    out.extend_from_slice(text);
    out.push(0);
}

/// Memory reserved after a value, so that the few bytes after a large one do not double the buffer.
const TRAILER_BYTES: usize = 8;

impl Encode for ValueRef<'_> {
    fn encode(&self, out: &mut Vec<u8>) -> Type {
        if out.capacity() - out.len() < self.byte_len() {
            out.reserve(self.byte_len() + TRAILER_BYTES);
        }
        match *self {
            Self::Undefined | Self::Null | Self::MinKey | Self::MaxKey => {}
            Self::Bool(value) => out.push(value.into()),
            Self::Int32(value) => out.extend_from_slice(&value.to_le_bytes()),
            Self::Int64(value) | Self::DateTime(value) => {
                out.extend_from_slice(&value.to_le_bytes())
            }
            Self::Double(value) => out.extend_from_slice(&value.to_le_bytes()),
            Self::Decimal128(value) => out.extend_from_slice(&value.to_bytes()),
            Self::Timestamp(value) => out.extend_from_slice(&value.to_bits().to_le_bytes()),
            Self::ObjectId(id) => out.extend_from_slice(&id.0),
            Self::String(text) | Self::Code(text) | Self::Symbol(text) => put_string(out, &text),
            Self::Document(nested) | Self::Array(ArrayRef(nested)) => {
                out.extend_from_slice(nested.as_bytes())
            }
            Self::Binary { subtype, bytes } => {
                out.extend_from_slice(&length(bytes.len()));
                out.push(subtype);
                out.extend_from_slice(bytes);
            }
            Self::Regex { pattern, options } => {
                put_cstring(out, pattern);
                put_cstring(out, options);
            }
            Self::DbPointer { namespace, id } => {
                put_string(out, namespace);
                out.extend_from_slice(&id.0);
            }
            Self::CodeWithScope { code, scope } => {
                out.extend_from_slice(&length(self.byte_len()));
                put_string(out, code);
                out.extend_from_slice(scope.as_bytes());
            }
        }
        self.kind()
    }
}

macro_rules! encode_as_value {
    (|$value:ident| $view:expr; $($source:ty),*) => {$(
        impl Encode for $source {
            fn encode(&self, out: &mut Vec<u8>) -> Type {
                let $value = self;
                ValueRef::from($view).encode(out)
            }
        }
    )*};
}

encode_as_value!(|value| *value; bool, i32, i64, f64, Decimal128, Number, ObjectId, Timestamp);
encode_as_value!(|value| *value; StrRef<'_>, DocumentRef<'_>, ArrayRef<'_>);
encode_as_value!(|value| value; str, Str, Document, Array, Value);
encode_as_value!(|value| &**value; String, std::borrow::Cow<'_, str>);

impl<T: Encode + ?Sized> Encode for &T {
    fn encode(&self, out: &mut Vec<u8>) -> Type {
        (**self).encode(out)
    }
}

impl<T: Encode> Encode for Option<T> {
    fn encode(&self, out: &mut Vec<u8>) -> Type {
        self.as_ref().map_or(Type::Null, |value| value.encode(out))
    }
}

impl<T: Encode> Encode for [T] {
    fn encode(&self, out: &mut Vec<u8>) -> Type {
        ArrayBuilder::in_place(out, |array| array.extend(self));
        Type::Array
    }
}

impl<T: Encode, const N: usize> Encode for [T; N] {
    fn encode(&self, out: &mut Vec<u8>) -> Type {
        self.as_slice().encode(out)
    }
}

impl<T: Encode> Encode for Vec<T> {
    fn encode(&self, out: &mut Vec<u8>) -> Type {
        self.as_slice().encode(out)
    }
}
