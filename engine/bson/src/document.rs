//! Owned documents and arrays: encoded bytes behind a reference count.

use bytes::Bytes;

use crate::{
    ArrayRef, DEPTH_MAX, DocumentRef, Error, Fields, Items, StrRef, ValueRef,
    element::{self, EMPTY},
    string::share,
    validate::validate,
};

/// An immutable document. Clones and embedded documents share its buffer.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Document(Bytes);

impl Document {
    /// Returns the empty document.
    pub const fn new() -> Self {
        Self(Bytes::from_static(EMPTY))
    }

    /// Validates bytes from outside. The caller limits their size.
    ///
    /// # Errors
    /// The bytes are not exactly one document, or are nested deeper than [`DEPTH_MAX`].
    pub fn from_bytes(bytes: impl Into<Bytes>) -> Result<Self, Error> {
        let bytes = bytes.into();
        validate(&bytes, DEPTH_MAX)?;
        Ok(Self(bytes))
    }

    /// Validates the document at the start of `input` and removes it from there.
    ///
    /// # Errors
    /// As [`from_bytes`](Self::from_bytes); `input` is then unchanged.
    pub fn split_from(input: &mut Bytes) -> Result<Self, Error> {
        let len = element::length(input).unwrap_or(0).min(input.len());
        validate(&input[..len], DEPTH_MAX)?;
        Ok(Self(input.split_to(len)))
    }

    /// Wraps bytes that were validated earlier and have had a checksum since, in constant time.
    ///
    /// If they are malformed after all, fields are missing, but nothing panics.
    pub fn from_trusted(bytes: impl Into<Bytes>) -> Self {
        Self(bytes.into())
    }

    /// Borrows the document.
    #[inline]
    pub fn view(&self) -> DocumentRef<'_> {
        DocumentRef { bytes: &self.0, owner: Some(&self.0) }
    }

    /// Returns the encoded bytes without copying.
    pub fn into_bytes(self) -> Bytes {
        self.0
    }

    /// Returns a copy that does not keep a larger buffer alive.
    pub fn detach(&self) -> Self {
        Self(Bytes::copy_from_slice(&self.0))
    }

    /// Returns the levels of nesting, in linear time: 1 for a flat document.
    pub fn depth(&self) -> usize {
        ValueRef::Document(self.view()).depth()
    }

    /// Returns the encoded bytes.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        self.view().as_bytes()
    }

    /// Returns the size in BSON.
    #[inline]
    pub fn byte_len(&self) -> usize {
        self.view().byte_len()
    }

    /// Returns whether there are no fields.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.view().is_empty()
    }

    /// Counts the fields, in linear time.
    #[inline]
    pub fn len(&self) -> usize {
        self.view().len()
    }

    /// Returns the names and values of the fields, in order.
    #[inline]
    pub fn iter(&self) -> Fields<'_> {
        self.view().iter()
    }

    /// Returns the first field.
    #[inline]
    pub fn first(&self) -> Option<(StrRef<'_>, ValueRef<'_>)> {
        self.view().first()
    }

    /// Returns the value of the first field called `name`, in linear time.
    #[inline]
    pub fn get(&self, name: impl AsRef<[u8]>) -> Option<ValueRef<'_>> {
        self.view().get(name)
    }

    /// Returns whether a field is called `name`.
    #[inline]
    pub fn contains_key(&self, name: impl AsRef<[u8]>) -> bool {
        self.view().contains_key(name)
    }
}

impl Default for Document {
    fn default() -> Self {
        Self::new()
    }
}

impl<'a> IntoIterator for &'a Document {
    type Item = (StrRef<'a>, ValueRef<'a>);
    type IntoIter = Fields<'a>;

    fn into_iter(self) -> Fields<'a> {
        self.iter()
    }
}

impl<'a> From<&'a Document> for DocumentRef<'a> {
    fn from(document: &'a Document) -> Self {
        document.view()
    }
}

impl<'a> DocumentRef<'a> {
    /// Validates and borrows bytes from outside.
    ///
    /// # Errors
    /// As [`Document::from_bytes`].
    pub fn from_bytes(bytes: &'a [u8]) -> Result<Self, Error> {
        validate(bytes, DEPTH_MAX).map(|()| Self::from_trusted(bytes))
    }

    /// Returns the owned document. It shares the buffer, unless this was borrowed from a slice.
    pub fn to_document(self) -> Document {
        Document(share(self.bytes, self.owner))
    }
}

/// An immutable array. Clones and items share its buffer.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Array(pub(crate) Document);

impl Array {
    /// Returns the empty array.
    pub const fn new() -> Self {
        Self(Document::new())
    }

    /// Borrows the array.
    #[inline]
    pub fn view(&self) -> ArrayRef<'_> {
        ArrayRef(self.0.view())
    }

    /// Returns a copy that does not keep a larger buffer alive.
    pub fn detach(&self) -> Self {
        Self(self.0.detach())
    }

    /// Returns the array as it is encoded: a document whose field names are indexes.
    #[inline]
    pub fn as_document(&self) -> DocumentRef<'_> {
        self.view().as_document()
    }

    /// Returns the size in BSON.
    #[inline]
    pub fn byte_len(&self) -> usize {
        self.view().byte_len()
    }

    /// Returns whether there are no items.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.view().is_empty()
    }

    /// Counts the items, in linear time.
    #[inline]
    pub fn len(&self) -> usize {
        self.view().len()
    }

    /// Returns the items, in order.
    #[inline]
    pub fn iter(&self) -> Items<'_> {
        self.view().iter()
    }

    /// Returns the item at `index`, in linear time.
    #[inline]
    pub fn get(&self, index: usize) -> Option<ValueRef<'_>> {
        self.view().get(index)
    }
}

impl<'a> IntoIterator for &'a Array {
    type Item = ValueRef<'a>;
    type IntoIter = Items<'a>;

    fn into_iter(self) -> Items<'a> {
        self.iter()
    }
}

impl ArrayRef<'_> {
    /// Returns the owned array. It shares the buffer, unless this was borrowed from a slice.
    pub fn to_array(self) -> Array {
        Array(self.0.to_document())
    }
}
