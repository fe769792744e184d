//! Foreign documents in memory, with an index of their join key.

use std::collections::{BTreeMap, BTreeSet};

use millpond_bson::{Document, Str, Value, ValueRef};

use crate::{
    Context, Path, Result,
    expression::writer::{ENTRY_BYTES, entry_key},
    path::array_index,
};

#[derive(Debug, Default)]
pub(super) struct Table {
    documents: Vec<Document>,
    /// The positions of the documents that equal each key, ascending.
    positions: BTreeMap<Vec<u8>, Vec<usize>>,
    memory_bytes: usize,
}

impl Table {
    /// Adds a document, under each value that the field `key` equals in a filter.
    pub(super) fn insert(
        &mut self,
        document: Document,
        key: Option<&Path>,
        context: &Context,
    ) -> Result<()> {
        context.charge(4)?;
        let mut keys = Keys { found: BTreeSet::new(), context };
        key.map_or(Ok(()), |path| keys.follow((&document).into(), path.parts()))?;
        for key in keys.found {
            let positions = self.positions.entry(key).or_insert_with_key(|key| {
                self.memory_bytes += ENTRY_BYTES + key.len();
                Vec::new()
            });
            positions.push(self.documents.len());
            self.memory_bytes += 2 * size_of::<usize>();
        }
        self.memory_bytes += ENTRY_BYTES + document.byte_len();
        self.documents.push(document);
        Ok(())
    }

    pub(super) fn all(&self, context: &Context) -> Result<Vec<Document>> {
        context.charge(2 * self.documents.len())?;
        Ok(self.documents.clone())
    }

    /// Returns the documents whose key equals one of `values`, in the order of their insertion.
    pub(super) fn find(&self, values: &[Value], context: &Context) -> Result<Vec<Document>> {
        let keys = values.iter().map(|value| entry_key(value.view(), context));
        let mut found = Vec::new();
        for key in keys.collect::<Result<BTreeSet<_>>>()? {
            let positions = self.positions.get(&key).map_or(&[][..], Vec::as_slice);
            context.charge(4 * positions.len())?;
            found.extend_from_slice(positions);
        }
        found.sort_unstable();
        found.dedup();
        Ok(found.into_iter().map(|position| self.documents[position].clone()).collect())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }
}

/// Collects the keys of the values that a filter compares, by the rules of its paths.
struct Keys<'a> {
    found: BTreeSet<Vec<u8>>,
    context: &'a Context,
}

impl Keys<'_> {
    fn follow(&mut self, value: ValueRef<'_>, path: &[Str]) -> Result<()> {
        match (value, path) {
            (_, []) => {
                value.as_array().unwrap_or_default().iter().try_for_each(|item| self.add(item))?;
                self.add(value)
            }
            (ValueRef::Document(fields), [name, rest @ ..]) => {
                self.follow(self.context.field(fields, name)?.unwrap_or_default(), rest)
            }
            (ValueRef::Array(items), [name, rest @ ..]) => {
                for item in items {
                    self.context.charge(1)?;
                    if item.as_document().is_some() {
                        self.follow(item, path)?;
                    }
                }
                match array_index(name).and_then(|index| items.get(index)) {
                    Some(item) if rest.is_empty() => self.add(item),
                    Some(item @ (ValueRef::Document(_) | ValueRef::Array(_))) => {
                        self.follow(item, rest)
                    }
                    _ => Ok(()),
                }
            }
            _ => self.add(ValueRef::Null),
        }
    }

    fn add(&mut self, value: ValueRef<'_>) -> Result<()> {
        let key = entry_key(value, self.context)?;
        let bytes = ENTRY_BYTES + key.len();
        if self.found.insert(key) { self.context.allocate(bytes) } else { Ok(()) }
    }
}
