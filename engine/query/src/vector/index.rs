//! The definition of a vector index, and the entry of a document.

use std::fmt::Display;

use millpond_bson::{ArrayBuilder, Document, DocumentBuilder, DocumentRef, ValueRef, doc};

use super::{
    entry::{self, FIELDS, FIELDS_BYTES_MAX, ITEMS},
    value::{DIMENSIONS_MAX, Similarity, Vector},
};
use crate::{
    Code, Context, Error, Path, Projection, Result,
    error::fail,
    expression::syntax::{Signature, optional},
};

const FIELDS_MAX: usize = 100;
/// The size of all quantised vectors of one document.
const ENTRY_BYTES_MAX: usize = 192 << 10;

/// A vector index: fields with vectors, and fields by which a search can filter.
#[derive(Debug)]
pub struct VectorIndex {
    vectors: Vec<VectorField>,
    /// The array of embedded documents that have the vectors, unless the document itself has them.
    root: Option<Path>,
    /// The fields for filters of the document, and those below `root`.
    filters: Filters,
    nested_filters: Filters,
    has_stored_source: bool,
}

#[derive(Debug, Default)]
struct Filters {
    paths: Vec<Path>,
    /// Keeps these fields, if there are any.
    projection: Option<Projection>,
}

impl Filters {
    fn new(paths: Vec<Path>) -> Result<Self> {
        let outermost =
            paths.iter().filter(|path| !paths.iter().any(|other| is_below(path, other)));
        let mut spec: Vec<_> = outermost.map(|path| (path.to_string(), true)).collect();
        if spec.is_empty() {
            return Ok(Self::default());
        } else if paths.iter().all(|path| path.parts()[0] != "_id") {
            spec.push(("_id".into(), false));
        }
        let spec: Document = spec.into_iter().collect();
        let projection = Some(Projection::project((&spec).into(), &Context::default())?);
        Ok(Self { paths, projection })
    }

    fn write(
        &self,
        document: &Document,
        out: &mut DocumentBuilder,
        context: &Context,
    ) -> Result<()> {
        let fields = self.projection.as_ref().map(|it| it.apply(document, context)).transpose()?;
        out.append_some(FIELDS, fields.filter(|it| it.byte_len() <= FIELDS_BYTES_MAX));
        Ok(())
    }
}

/// A field with vectors.
#[derive(Clone, Debug)]
pub(super) struct VectorField {
    pub(super) path: Path,
    pub(super) dimensions: usize,
    pub(super) similarity: Similarity,
    /// The name of the vector within an entry.
    pub(super) name: String,
}

impl VectorField {
    /// Returns the vector of a document. A value that does not fit the field is not indexed.
    pub(super) fn read(&self, document: &Document, context: &Context) -> Result<Option<Vector>> {
        let value = value_at(document, &self.path, context)?;
        context.charge(value.byte_len().min(16 * DIMENSIONS_MAX) / 4)?;
        Ok(Vector::read(value).filter(|vector| self.accepts(vector)))
    }

    pub(super) fn accepts(&self, vector: &Vector) -> bool {
        vector.values.len() == self.dimensions && self.similarity.accepts(vector)
    }
}

impl VectorIndex {
    /// The field of an index's specification that holds the definition of a vector index.
    pub const DEFINITION: &str = "vectorSearch";

    /// Returns the definition in the specification of an index, if it is a vector index.
    pub fn definition_in(spec: &Document) -> Option<DocumentRef<'_>> {
        spec.get(Self::DEFINITION)?.as_document()
    }

    /// Parses the `definition` of `createSearchIndexes`.
    pub fn parse(definition: DocumentRef<'_>) -> Result<Self> {
        const OPTIONS: Signature = Signature::new(
            8,
            8,
            &[optional("fields"), optional("nestedRoot"), optional("storedSource")],
        );
        let [fields, root, stored] = OPTIONS.arguments("a vector index", definition.into())?;
        let (vectors, filters) = parse_fields(fields.unwrap_or_default())?;
        let root = root.map(|root| path("nestedRoot", Some(root))).transpose()?;
        let is_nested = |path: &Path| root.as_ref().is_some_and(|root| is_below(path, root));
        if root.is_some() && !vectors.iter().all(|vector| is_nested(&vector.path)) {
            fail!(Code::COMMAND_FAILED, "all vectors of the index must be below its 'nestedRoot'");
        }
        let (nested, others) = filters.into_iter().partition(is_nested);
        Ok(Self {
            vectors,
            root,
            filters: Filters::new(others)?,
            nested_filters: Filters::new(nested)?,
            has_stored_source: stored.map_or(Ok(false), parse_stored_source)?,
        })
    }

    /// Returns the value of a document's entry, or `None` if the document has no vector.
    pub fn entry(&self, document: &Document, context: &Context) -> Result<Option<Vec<u8>>> {
        let _evaluation = context.begin();
        let mut value = DocumentBuilder::new();
        if self.is_nested() {
            let mut items = ArrayBuilder::new();
            self.visit_holders(document, context, |holder| {
                let mut item = DocumentBuilder::new();
                self.write_vectors(holder, &mut item, context)?;
                if !item.is_empty() {
                    self.nested_filters.write(holder, &mut item, context)?;
                    items.push(item.finish());
                }
                if items.byte_len() > ENTRY_BYTES_MAX {
                    fail!(17280, "the vectors of a document exceed {ENTRY_BYTES_MAX} dimensions");
                }
                Ok(())
            })?;
            value.append_some(ITEMS, Some(items.finish()).filter(|items| !items.is_empty()));
        } else {
            self.write_vectors(document, &mut value, context)?;
        }
        if value.is_empty() {
            return Ok(None);
        }
        self.filters.write(document, &mut value, context)?;
        Ok(Some(value.into_vec()))
    }

    /// Visits the document or, for each item of the nested root, a document with only that item.
    pub(super) fn visit_holders(
        &self,
        document: &Document,
        context: &Context,
        mut visit: impl FnMut(&Document) -> Result<()>,
    ) -> Result<()> {
        let Some(root) = &self.root else { return visit(document) };
        let value = value_at(document, root, context)?;
        for item in value.as_array().unwrap_or_default().iter().chain([value]) {
            context.charge(4)?;
            if let ValueRef::Document(item) = item {
                context.charge(root.parts().len() * (8 + item.byte_len() / 64))?;
                let names = root.parts().iter().rev();
                visit(&names.fold(item.to_document(), |inner, name| doc! {(name.view()): inner}))?;
            }
        }
        Ok(())
    }

    pub(super) fn vector_at(&self, path: &Path) -> Option<&VectorField> {
        self.vectors.iter().find(|field| field.path == *path)
    }

    pub(super) fn is_nested(&self) -> bool {
        self.root.is_some()
    }

    pub(super) fn has_stored_source(&self) -> bool {
        self.has_stored_source
    }

    /// Returns the paths that `parentFilter` can use.
    pub(super) fn parent_filter_paths(&self) -> &[Path] {
        &self.filters.paths
    }

    /// Returns the paths that `filter` can use.
    pub(super) fn filter_paths(&self) -> &[Path] {
        if self.is_nested() { &self.nested_filters.paths } else { &self.filters.paths }
    }

    fn write_vectors(
        &self,
        holder: &Document,
        out: &mut DocumentBuilder,
        context: &Context,
    ) -> Result<()> {
        for field in &self.vectors {
            if let Some(vector) = field.read(holder, context)? {
                let bytes = &entry::quantise(&vector);
                out.append(&field.name, ValueRef::Binary { subtype: 0, bytes });
            }
        }
        Ok(())
    }
}

/// Returns the fields with vectors, and the paths for filters.
fn parse_fields(fields: ValueRef<'_>) -> Result<(Vec<VectorField>, Vec<Path>)> {
    let (mut vectors, mut filters) = (Vec::<VectorField>::new(), Vec::new());
    for (position, field) in fields.as_array().unwrap_or_default().iter().enumerate() {
        let Some(field) = field.as_document().filter(|_| position < FIELDS_MAX) else {
            return Err(invalid(format!("'fields' must be at most {FIELDS_MAX} objects")));
        };
        let path = path("path", field.get("path"))?;
        if filters.contains(&path) || vectors.iter().any(|vector| vector.path == path) {
            return Err(invalid(format!("the vector index has the path '{path}' twice")));
        }
        match field.get("type").and_then(ValueRef::as_str) {
            Some("filter") if field.len() == 2 => filters.push(path),
            Some("vector") => vectors.push(parse_vector(field, path, vectors.len().to_string())?),
            _ => return Err(invalid(format!("{field} is neither a 'vector' nor a 'filter'"))),
        }
    }
    match vectors.iter().map(|vector| vector.dimensions).sum() {
        0 => Err(invalid("'fields' must have a field of the type 'vector'")),
        1..=ENTRY_BYTES_MAX => Ok((vectors, filters)),
        _ => Err(invalid(format!("an index has at most {ENTRY_BYTES_MAX} dimensions"))),
    }
}

fn parse_vector(field: DocumentRef<'_>, path: Path, name: String) -> Result<VectorField> {
    field.iter().try_for_each(|(name, value)| check_option(&name, value))?;
    let dimensions = field.get("numDimensions").and_then(ValueRef::as_i32).unwrap_or(0) as usize;
    if !(1..=DIMENSIONS_MAX).contains(&dimensions) {
        return Err(invalid(format!("'numDimensions' must be 1 to {DIMENSIONS_MAX}")));
    }
    match field.get("similarity").and_then(ValueRef::as_str).and_then(Similarity::named) {
        Some(similarity) => Ok(VectorField { path, dimensions, similarity, name }),
        None => Err(invalid("'similarity' must be 'cosine', 'dotProduct' or 'euclidean'")),
    }
}

/// Checks `storedSource`, which has no meaning here: the index is where the documents are.
fn parse_stored_source(spec: ValueRef<'_>) -> Result<bool> {
    let fields = spec.as_document().filter(|fields| fields.len() == 1);
    match fields.and_then(|fields| fields.get("include").or(fields.get("exclude"))) {
        Some(ValueRef::Array(paths)) if paths.iter().all(|it| it.as_str().is_some()) => Ok(true),
        _ if spec.as_bool() == Some(false) => Ok(false),
        _ => Err(invalid("'storedSource' must have the paths to 'include' or to 'exclude'")),
    }
}

/// Checks an option of a vector. Those that tune Atlas' data structures have no meaning here.
fn check_option(name: &[u8], value: ValueRef<'_>) -> Result<()> {
    match (name, value.as_str()) {
        (b"type" | b"path" | b"numDimensions" | b"similarity", _)
        | (b"quantization", Some("none" | "scalar" | "binary"))
        | (b"indexingMethod", Some("flat" | "hnsw")) => Ok(()),
        (b"hnswOptions", _) if value.as_document().is_some() => Ok(()),
        _ => Err(invalid(format!("a vector cannot have {}: {value}", name.escape_ascii()))),
    }
}

/// Parses the argument `name`, which is a path.
pub(super) fn path(name: &str, argument: Option<ValueRef<'_>>) -> Result<Path> {
    Path::parse(argument.and_then(ValueRef::as_str).unwrap_or_default())
        .map_err(|_| invalid(format!("'{name}' must be the path of a field")))
}

fn is_below(path: &Path, other: &Path) -> bool {
    path != other && path.parts().starts_with(other.parts())
}

/// Follows a path through embedded documents. A missing value is null.
fn value_at<'a>(document: &'a Document, path: &Path, context: &Context) -> Result<ValueRef<'a>> {
    path.parts().iter().try_fold(document.into(), |value: ValueRef<'a>, name| {
        Ok(context.field(value.as_document().unwrap_or_default(), name)?.unwrap_or_default())
    })
}

/// Returns an error with the code that Atlas has for all mistakes in vector indexes and searches.
pub(super) fn invalid(problem: impl Display) -> Error {
    Error::new(Code::UNKNOWN_ERROR, problem.to_string())
}
