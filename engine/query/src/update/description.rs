//! The description of an update, as change events carry it.
//!
//! It is stored beside the updated document, which has all the new values. So it repeats only the
//! first 16 KiB of them, and lists the paths of the others in `updatedPaths`.

use millpond_bson::{
    ArrayBuilder, ArrayRef, DOCUMENT_BYTES_MAX, Document, DocumentBuilder, DocumentRef, StrRef,
    ValueRef, doc,
};
use std::collections::BTreeSet;

/// Size of the values that a description stores, and the size that it may always have.
const VALUES_BYTES_MAX: usize = 16 << 10;
/// Size of all paths and values.
const BYTES_MAX: usize = 4 << 20;
/// The most fields of one document that a comparison reports one by one.
const FIELDS_MAX: usize = 16 << 10;
const PATHS: &str = "updatedPaths";
/// Comparison reads each level again. Below this path length, values are described as a whole.
const COMPARED_DEPTH_MAX: usize = 16;

/// The changes of one update, by dotted path.
#[derive(Default)]
pub(super) struct Description {
    updated: DocumentBuilder,
    paths: ArrayBuilder,
    has_paths: bool,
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
        let bytes = path.len() + value.byte_len();
        if self.bytes + bytes <= VALUES_BYTES_MAX {
            self.bytes += bytes;
            self.updated.append(path, value);
        } else if self.admit(path.len()) {
            self.has_paths = true;
            self.paths.push(StrRef::from(path));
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

    /// Returns the stored form, unless it does not fit into a record beside the updated document.
    pub(super) fn finish(self, after: &Document) -> Option<Document> {
        let mut fields = DocumentBuilder::new();
        fields.append("updatedFields", self.updated.finish());
        fields.append("removedFields", self.removed.finish());
        fields.append("truncatedArrays", self.truncated.finish());
        fields.append_some(PATHS, self.has_paths.then(|| self.paths.finish()));
        let (description, room) = (fields.finish(), DOCUMENT_BYTES_MAX + VALUES_BYTES_MAX);
        let fits = self.bytes <= BYTES_MAX && description.byte_len() + after.byte_len() <= room;
        fits.then_some(description)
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
        while changes.len() <= FIELDS_MAX {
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
        let mut names = BTreeSet::new();
        let is_expressible = changes.len() <= FIELDS_MAX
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

/// Returns the `updateDescription` of an event, from its stored form and the updated document.
pub fn complete_description(stored: &Document, after: &Document) -> Document {
    let Some(paths) = stored.get(PATHS).and_then(ValueRef::as_array) else { return stored.clone() };
    let names = |path: StrRef<'_>| Vec::from_iter(path.split(|it| *it == b'.').map(<[u8]>::to_vec));
    let mut paths = Vec::from_iter(paths.iter().filter_map(|path| match path {
        ValueRef::String(path) => Some(names(path)),
        _ => None,
    }));
    paths.sort_unstable();
    let mut updated = DocumentBuilder::new();
    updated
        .extend(stored.get("updatedFields").and_then(ValueRef::as_document).into_iter().flatten());
    append_values(ValueRef::Document(after.view()), &paths, 0, &mut updated);
    doc! {
        "updatedFields": updated.finish(),
        "removedFields": stored.get("removedFields"),
        "truncatedArrays": stored.get("truncatedArrays"),
    }
}

/// Appends the values at ascending `paths`, whose first `depth` names all lead to `value`.
fn append_values(
    value: ValueRef<'_>,
    paths: &[Vec<Vec<u8>>],
    depth: usize,
    updated: &mut DocumentBuilder,
) {
    let Some(first) = paths.first() else { return };
    if first.len() == depth {
        updated.append(first.join(&b'.'), value);
        return;
    }
    let mut descend = |name: &[u8], child| {
        let start = paths.partition_point(|path| path[depth][..] < *name);
        let count = paths[start..].partition_point(|path| path[depth] == name);
        append_values(child, &paths[start..start + count], depth + 1, updated);
    };
    match value {
        ValueRef::Document(fields) => fields.iter().for_each(|(name, it)| descend(&name, it)),
        ValueRef::Array(items) => {
            items.iter().enumerate().for_each(|(at, it)| descend(at.to_string().as_bytes(), it));
        }
        _ => {}
    }
}
