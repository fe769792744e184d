//! The distinct values of a field.

use std::collections::{BTreeMap, btree_map::Entry};

use millpond_bson::{Array, DOCUMENT_BYTES_MAX, Document, Str, Value, ValueRef};

use crate::{Context, Path, Result, error::fail, path::array_index};

/// The memory of a value beyond its bytes and those of its key.
const ENTRY_BYTES: usize = 128;

/// A collector of the values at one path. An array there contributes its items.
#[derive(Debug)]
pub struct Distinct {
    path: Path,
    found: Found,
}

impl Distinct {
    /// Starts to collect the values at the dotted path `key`.
    pub fn new(key: impl AsRef<[u8]>) -> Result<Self> {
        if key.as_ref().contains(&0) {
            fail!(31032, "the key of distinct must not contain a null byte");
        }
        Ok(Self { path: Path::split(key)?, found: Found::default() })
    }

    /// Adds the values of `document`. Fails when the result would exceed 16 MiB.
    pub fn add(&mut self, document: &Document, context: &Context) -> Result<()> {
        let _evaluation = context.begin();
        self.found.collect(document.into(), self.path.parts(), context)
    }

    /// Returns an estimate of the memory in use.
    pub fn memory_bytes(&self) -> usize {
        self.found.memory_bytes
    }

    /// Returns the values in BSON order. Of equal values, it has the first that was added.
    pub fn finish(self) -> Array {
        self.found.by_key.into_values().collect()
    }
}

#[derive(Debug, Default)]
struct Found {
    by_key: BTreeMap<Vec<u8>, Value>,
    result_bytes: usize,
    memory_bytes: usize,
}

impl Found {
    fn collect(&mut self, value: ValueRef<'_>, path: &[Str], context: &Context) -> Result<()> {
        let Some((name, rest)) = path.split_first() else {
            return match value {
                ValueRef::Array(items) => items.iter().try_for_each(|v| self.insert(v, context)),
                _ => self.insert(value, context),
            };
        };
        let child = match (value, array_index(name)) {
            (ValueRef::Document(document), _) => context.field(document, name)?,
            (ValueRef::Array(items), Some(index)) => items.get(index),
            (ValueRef::Array(items), None) => {
                let mut documents = items.iter().filter(|item| item.as_document().is_some());
                return documents.try_for_each(|item| self.collect(item, path, context));
            }
            _ => None,
        };
        child.map_or(Ok(()), |child| self.collect(child, rest, context))
    }

    fn insert(&mut self, value: ValueRef<'_>, context: &Context) -> Result<()> {
        context.charge_for(value)?;
        // In the result, a value follows its type, its index in digits, and a zero.
        let header_bytes = 3 + self.by_key.len().max(1).ilog10() as usize;
        if let Entry::Vacant(entry) = self.by_key.entry(context.key(value)) {
            self.result_bytes += header_bytes + value.byte_len();
            if self.result_bytes > DOCUMENT_BYTES_MAX {
                fail!(17217, "the distinct values exceed 16 MiB; use $group instead");
            }
            self.memory_bytes += ENTRY_BYTES + entry.key().len() + value.byte_len();
            entry.insert(value.detach());
        }
        Ok(())
    }
}
