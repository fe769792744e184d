//! The description of an update, as change events carry it.

use millpond_bson::{
    ArrayBuilder, ArrayRef, Document, DocumentBuilder, DocumentRef, StrRef, ValueRef, doc,
};

const BYTES_MAX: usize = 16 << 10;
/// Comparison reads each level again. Below this path length, values are described as a whole.
const COMPARED_DEPTH_MAX: usize = 16;

/// The changes of one update, by dotted path.
#[derive(Default)]
pub(super) struct Description {
    updated: DocumentBuilder,
    removed: ArrayBuilder,
    truncated: ArrayBuilder,
    /// The size of all paths and values. Above the maximum, nothing more is recorded.
    bytes: usize,
}

impl Description {
    /// Compares two documents. Returns `None` if paths cannot express the difference.
    pub(super) fn between(old: DocumentRef<'_>, new: DocumentRef<'_>) -> Option<Self> {
        let mut description = Self::default();
        description.compare_documents(&[], old, new).then_some(description)
    }

    pub(super) fn set(&mut self, path: &[u8], value: ValueRef<'_>) {
        if self.admit(path.len() + value.byte_len()) {
            self.updated.append(path, value);
        }
    }

    pub(super) fn remove(&mut self, path: &[u8]) {
        if self.admit(path.len()) {
            self.removed.push(StrRef::from(path));
        }
    }

    /// Records an array by its new items if it only grew, and otherwise as a whole.
    pub(super) fn set_array(&mut self, path: &[u8], old: ArrayRef<'_>, new: ArrayRef<'_>) {
        let mut items = new.iter();
        if !old.is_empty() && old.iter().all(|item| items.next() == Some(item)) {
            self.compare_arrays(&[path], old, new);
        } else {
            self.set(path, new.into());
        }
    }

    /// Returns the description unless it exceeds 16 KiB.
    pub(super) fn finish(self) -> Option<Document> {
        let description = doc! {
            "updatedFields": self.updated.finish(),
            "removedFields": self.removed.finish(),
            "truncatedArrays": self.truncated.finish(),
        };
        (self.bytes.max(description.byte_len()) <= BYTES_MAX).then_some(description)
    }

    fn admit(&mut self, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_add(bytes);
        self.bytes <= BYTES_MAX
    }

    fn compare(
        &mut self,
        parent: &[&[u8]],
        name: &[u8],
        old: Option<ValueRef<'_>>,
        new: Option<ValueRef<'_>>,
    ) {
        if self.bytes > BYTES_MAX || old == new {
            return;
        }
        let path = [parent, &[name]].concat();
        match (old.filter(|_| path.len() < COMPARED_DEPTH_MAX), new) {
            (Some(ValueRef::Document(old)), Some(ValueRef::Document(new)))
                if self.compare_documents(&path, old, new) => {}
            (Some(ValueRef::Array(old)), Some(ValueRef::Array(new))) => {
                self.compare_arrays(&path, old, new);
            }
            (_, Some(new)) => self.set(&path.join(&b'.'), new),
            (_, None) => self.remove(&path.join(&b'.')),
        }
    }

    /// Records nothing and returns false if fields moved, or a changed one has an ambiguous name.
    fn compare_documents(
        &mut self,
        path: &[&[u8]],
        old: DocumentRef<'_>,
        new: DocumentRef<'_>,
    ) -> bool {
        let mut changes = Vec::new();
        let (mut old, mut new) = (old.iter(), new.iter().peekable());
        while changes.len() <= BYTES_MAX {
            let (name, before, after) = if let Some((name, before)) = old.next() {
                (name, Some(before), new.next_if(|(next, _)| *next == name).map(|(_, after)| after))
            } else if let Some((name, after)) = new.next() {
                (name, None, Some(after))
            } else {
                break;
            };
            if before != after {
                changes.push((name, before, after));
            }
        }
        // A field that moved appears twice, as removed and as added.
        let mut names = std::collections::BTreeSet::new();
        let is_expressible = changes.len() <= BYTES_MAX
            && changes.iter().all(|(name, ..)| !name.contains(&b'.') && names.insert(*name));
        if is_expressible {
            changes.into_iter().for_each(|(name, old, new)| self.compare(path, &name, old, new));
        }
        is_expressible
    }

    fn compare_arrays(&mut self, path: &[&[u8]], old: ArrayRef<'_>, new: ArrayRef<'_>) {
        let mut old = old.iter();
        for (index, item) in new.iter().enumerate() {
            let before = old.next();
            if before != Some(item) {
                self.compare(path, index.to_string().as_bytes(), before, Some(item));
            }
        }
        if old.next().is_some()
            && let path = path.join(&b'.')
            && self.admit(path.len())
        {
            let (field, size) = (StrRef::from(&path[..]), new.len() as i32);
            self.truncated.push(doc! {"field": field, "newSize": size});
        }
    }
}
