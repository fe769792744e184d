//! `$unwind`: one document for each item of an array.

use std::iter::{Enumerate, Peekable};

use millpond_bson::{Document, DocumentRef, IntoItems, Str, Value, ValueRef};

use super::group::Group;
use crate::{
    Context, Path, Result,
    error::fail,
    expression::{
        syntax::{Signature, optional},
        writer::DocumentWriter,
    },
};

const OPTIONS: Signature = Signature::new(
    15981,
    28811,
    &[optional("path"), optional("preserveNullAndEmptyArrays"), optional("includeArrayIndex")],
);

#[derive(Debug)]
pub(super) struct Unwind {
    path: Path,
    preserves_empty: bool,
    index_path: Option<Path>,
    /// Whether the next stage groups by the item, and reads nothing else of the path.
    yields_ids: bool,
    /// The document that is being unwound, and its remaining items.
    current: Option<(Document, Peekable<Enumerate<IntoItems>>)>,
}

impl Unwind {
    pub(super) fn parse(spec: ValueRef<'_>) -> Result<Self> {
        let [path, preserve, index] = match spec {
            ValueRef::String(_) => [Some(spec), None, None],
            _ => OPTIONS.arguments("$unwind", spec)?,
        };
        let Some(path) = path.unwrap_or("".into()).as_string() else {
            fail!(28808, "the path of $unwind must be a string");
        };
        let Some(preserves_empty) = preserve.map_or(Some(false), ValueRef::as_bool) else {
            fail!(28809, "'preserveNullAndEmptyArrays' of $unwind must be a boolean");
        };
        let index_path = match index.map(|index| index.as_string().unwrap_or_default().as_bytes()) {
            Some([]) => fail!(28810, "'includeArrayIndex' of $unwind must be a field path"),
            Some([b'$', ..]) => {
                fail!(28822, "'includeArrayIndex' of $unwind cannot start with '$'")
            }
            index => index.map(Path::parse).transpose()?,
        };
        let path = match path.as_bytes() {
            [] => fail!(28812, "$unwind requires a path"),
            _ if path.contains(&0) => fail!(16419, "a field path cannot contain a null byte"),
            [b'$', path @ ..] => Path::parse(path)?,
            _ => fail!(28818, "the path of $unwind must start with '$', found '{path}'"),
        };
        Ok(Self { path, preserves_empty, index_path, yields_ids: false, current: None })
    }

    /// Lets the items go to the next stage as [ids](Self::next_id), if that suffices.
    pub(super) fn precede(&mut self, group: &Group) {
        self.yields_ids = self.index_path.is_none()
            && matches!(self.path.parts(), [name] if group.is_only_by(name));
    }

    /// Returns the next item with its unchanged document, if that spares [pulling](Self::pull) one.
    pub(super) fn next_id(&mut self) -> Option<(Document, Value)> {
        let (document, items) = self.current.as_mut().filter(|_| self.yields_ids)?;
        items.peek().map(|(_, item)| (document.clone(), item.clone()))
    }

    /// Passes the item of [`next_id`](Self::next_id).
    pub(super) fn advance(&mut self) {
        self.current.iter_mut().for_each(|(_, items)| _ = items.next());
    }

    /// Returns the only output for a document without items. Otherwise the output is pulled.
    pub(super) fn push(
        &mut self,
        document: &Document,
        context: &Context,
    ) -> Result<Option<Document>> {
        let mut value = ValueRef::from(document);
        for name in self.path.parts() {
            value =
                context.field(value.as_document().unwrap_or_default(), name)?.unwrap_or_default();
        }
        let output = match value {
            ValueRef::Array(items) if !items.is_empty() => {
                self.current =
                    Some((document.clone(), items.to_array().into_iter().enumerate().peekable()));
                return Ok(None);
            }
            ValueRef::Array(_) | ValueRef::Null | ValueRef::Undefined if !self.preserves_empty => {
                return Ok(None);
            }
            ValueRef::Array(_) => with_path(document.view(), self.path.parts(), None, context)?,
            _ => document.clone(),
        };
        with_index(output, self.index_path.as_ref(), ValueRef::Null, context).map(Some)
    }

    pub(super) fn pull(&mut self, context: &Context) -> Result<Option<Document>> {
        if let Some((document, items)) = &mut self.current
            && let Some((index, item)) = items.peek()
        {
            let output = with_path(document.view(), self.path.parts(), Some(item.view()), context)?;
            let index = ValueRef::Int64(*index as i64);
            let output = with_index(output, self.index_path.as_ref(), index, context)?;
            items.next();
            return Ok(Some(output));
        }
        self.current = None;
        Ok(None)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the paths that the stage changes.
    pub(super) fn paths(&self) -> impl Iterator<Item = &Path> {
        [&self.path].into_iter().chain(&self.index_path)
    }

    /// Returns the output for an item of an array that `document` does not have to contain.
    pub(super) fn with_item(
        &self,
        document: &Document,
        index: usize,
        item: ValueRef<'_>,
        context: &Context,
    ) -> Result<Document> {
        let output = with_path(document.view(), self.path.parts(), Some(item), context)?;
        with_index(output, self.index_path.as_ref(), ValueRef::Int64(index as i64), context)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.current.as_ref().map_or(0, |(document, _)| document.byte_len())
    }
}

fn with_index(
    output: Document,
    path: Option<&Path>,
    index: ValueRef<'_>,
    context: &Context,
) -> Result<Document> {
    let Some(path) = path else { return Ok(output) };
    with_path(output.view(), path.parts(), Some(index), context)
}

/// Sets or removes the value at `path`. Anything on the way that is not a document is replaced.
pub(super) fn with_path(
    fields: DocumentRef<'_>,
    path: &[Str],
    value: Option<ValueRef<'_>>,
    context: &Context,
) -> Result<Document> {
    let (name, rest) = path.split_first().expect("a path is not empty");
    if rest.is_empty() {
        return DocumentWriter::with_field(fields, name, value, context);
    }
    let inner = fields.get(name).and_then(ValueRef::as_document).unwrap_or_default();
    let inner = with_path(inner, rest, value, context)?;
    context.release(inner.byte_len());
    DocumentWriter::with_field(fields, name, Some((&inner).into()), context)
}
