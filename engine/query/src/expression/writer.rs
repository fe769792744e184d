//! Builds arrays, documents and strings within the limits of an evaluation.

use std::collections::BTreeMap;

use millpond_bson::{
    ArrayBuilder, DEPTH_MAX, DOCUMENT_BYTES_MAX, Document, DocumentBuilder, DocumentRef, Str,
    StrRef, Value, ValueRef,
};

use crate::{Context, Result, error::fail};

/// The size of the largest computed array or document.
const VALUE_BYTES_MAX: usize = 64 << 20;
/// The length of the longest string.
pub(super) const STRING_BYTES_MAX: usize = DOCUMENT_BYTES_MAX - 1;
/// The bytes that are examined in one step of work.
pub(crate) const SCAN_BYTES_PER_STEP: usize = 16;
/// The bytes that are copied in one step of work.
pub(crate) const COPY_BYTES_PER_STEP: usize = 128;
/// The memory of an entry of a map, without the contents of its key and its value.
pub(crate) const ENTRY_BYTES: usize = 128;
/// The work of finding an entry in a map.
pub(crate) const ENTRY_STEPS: usize = 12;

/// Accounts for a value that has grown from `before` to `after` bytes.
fn grow(before: usize, after: usize, context: &Context) -> Result<()> {
    if after > VALUE_BYTES_MAX {
        fail!(146, "a computed value is larger than {VALUE_BYTES_MAX} bytes");
    }
    context.charge(1 + (after - before) / COPY_BYTES_PER_STEP)?;
    context.allocate(after - before)
}

/// Refuses a value that is nested more deeply than a client may send.
pub(crate) fn check_depth(value: ValueRef<'_>, context: &Context) -> Result<()> {
    const LEVEL_BYTES_MIN: usize = 7;
    if value.byte_len() > DEPTH_MAX * LEVEL_BYTES_MIN {
        context.charge(value.byte_len() / SCAN_BYTES_PER_STEP)?;
        if value.depth() > DEPTH_MAX {
            fail!(15, "a computed value is nested more than {DEPTH_MAX} levels deep");
        }
    }
    Ok(())
}

pub(super) fn check_string_length(bytes: usize) -> Result<()> {
    if bytes > STRING_BYTES_MAX {
        fail!(16493, "a string is longer than {STRING_BYTES_MAX} bytes");
    }
    Ok(())
}

/// Returns the key by which `value` is sorted or kept in a set, and charges for its entry.
pub(crate) fn entry_key(value: ValueRef<'_>, context: &Context) -> Result<Vec<u8>> {
    context.charge(ENTRY_STEPS)?;
    context.charge_for(value)?;
    Ok(context.key(value))
}

pub(crate) struct ArrayWriter<'a> {
    builder: ArrayBuilder,
    context: &'a Context,
}

impl<'a> ArrayWriter<'a> {
    pub(crate) fn new(context: &'a Context) -> Self {
        Self { builder: ArrayBuilder::new(), context }
    }

    /// Returns the array of `items`.
    pub(crate) fn collect<'v>(
        items: impl IntoIterator<Item = ValueRef<'v>>,
        context: &'a Context,
    ) -> Result<Value> {
        let mut writer = Self::new(context);
        for item in items {
            writer.push(item)?;
        }
        Ok(writer.finish())
    }

    pub(crate) fn push(&mut self, item: ValueRef<'_>) -> Result<()> {
        let before = self.builder.byte_len();
        grow(before, self.builder.push(item).byte_len(), self.context)
    }

    pub(crate) fn finish(self) -> Value {
        self.builder.finish().into()
    }
}

pub(crate) struct DocumentWriter<'a> {
    builder: DocumentBuilder,
    context: &'a Context,
}

impl<'a> DocumentWriter<'a> {
    pub(crate) fn new(context: &'a Context) -> Self {
        Self { builder: DocumentBuilder::new(), context }
    }

    /// Returns `fields` with the field `name` replaced, added at the end, or removed for `None`.
    pub(crate) fn with_field(
        fields: DocumentRef<'_>,
        name: &[u8],
        mut value: Option<ValueRef<'_>>,
        context: &'a Context,
    ) -> Result<Document> {
        let mut writer = Self::new(context);
        for (field, old) in fields {
            if let Some(kept) = if field == name { value.take() } else { Some(old) } {
                writer.append(&field, kept)?;
            }
        }
        if let Some(value) = value {
            writer.append(name, value)?;
        }
        Ok(writer.finish())
    }

    pub(crate) fn append(&mut self, name: &[u8], value: ValueRef<'_>) -> Result<()> {
        let before = self.builder.byte_len();
        grow(before, self.builder.append(name, value).byte_len(), self.context)
    }

    pub(crate) fn finish(self) -> Document {
        self.builder.finish()
    }
}

pub(super) struct StringWriter<'a> {
    bytes: Vec<u8>,
    context: &'a Context,
}

impl<'a> StringWriter<'a> {
    pub(super) fn new(context: &'a Context) -> Self {
        Self { bytes: Vec::new(), context }
    }

    pub(super) fn push(&mut self, text: &[u8]) -> Result<()> {
        check_string_length(self.bytes.len() + text.len())?;
        self.bytes.extend_from_slice(text);
        grow(0, text.len(), self.context)
    }

    pub(super) fn finish(self) -> Value {
        Value::String(self.bytes.into())
    }
}

/// A document in which a repeated field keeps its first position and takes its last value.
#[derive(Debug, Default)]
pub(crate) struct MergedFields {
    positions: BTreeMap<Str, usize>,
    fields: Vec<(Str, Value)>,
    memory_bytes: usize,
}

impl MergedFields {
    pub(crate) fn set(
        &mut self,
        name: StrRef<'_>,
        value: ValueRef<'_>,
        context: &Context,
    ) -> Result<()> {
        context.charge(ENTRY_STEPS + (name.len() + value.byte_len()) / COPY_BYTES_PER_STEP)?;
        let before = self.memory_bytes;
        self.memory_bytes += value.byte_len();
        if let Some(&position) = self.positions.get(name.as_bytes()) {
            self.memory_bytes -= self.fields[position].1.byte_len();
            self.fields[position].1 = value.detach();
        } else {
            self.memory_bytes += 2 * ENTRY_BYTES + name.len();
            let name = Str::from(name.as_bytes());
            self.positions.insert(name.clone(), self.fields.len());
            self.fields.push((name, value.detach()));
        }
        context.allocate(self.memory_bytes.saturating_sub(before))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub(crate) fn finish(self, context: &Context) -> Result<Value> {
        let mut writer = DocumentWriter::new(context);
        for (name, value) in self.fields {
            writer.append(&name, value.view())?;
        }
        Ok(writer.finish().into())
    }
}
