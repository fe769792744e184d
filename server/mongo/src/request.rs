//! A command whose BSON is valid, and whose arguments are not checked yet.

use crate::{
    COMMAND_BYTES_MAX, STATEMENTS_MAX, ensure,
    fields::{COMMON, FIELDS_MAX, Fields},
};
use millpond_bson::{Document, DocumentBuilder, DocumentRef, StrRef, ValueRef};
use millpond_query::{Code, Error, Result};
use std::sync::Arc;

/// The commands and fields whose sequences are not copied into the body, which they may outgrow.
const BATCHES: [(&str, &str); 5] = [
    ("insert", "documents"),
    ("update", "updates"),
    ("delete", "deletes"),
    ("bulkWrite", "ops"),
    ("bulkWrite", "nsInfo"),
];

/// An array of a command that was sent beside its body.
#[derive(Debug)]
pub(crate) struct Sequence {
    pub(crate) name: String,
    pub(crate) documents: Vec<Document>,
}

/// A command document with its document sequences. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Request {
    body: Document,
    sequences: Vec<Arc<Sequence>>,
    bytes: usize,
}

impl From<Document> for Request {
    fn from(body: Document) -> Self {
        Self { bytes: body.byte_len(), body, sequences: Vec::new() }
    }
}

impl Request {
    pub(crate) fn new(body: Document, sequences: Vec<Sequence>) -> Result<Self> {
        let mut request = Self::from(body);
        for sequence in sequences {
            let name = sequence.name.as_str();
            let is_new = !request.body.contains_key(name) && request.sequence(name).is_none();
            ensure!(is_new, Code::IDL_DUPLICATE_FIELD, "field '{name}' is given twice");
            request.bytes += sequence.documents.iter().map(Document::byte_len).sum::<usize>();
            if BATCHES.contains(&(request.name(), name)) {
                request.sequences.push(Arc::new(sequence));
                continue;
            }
            let fits = request.bytes <= COMMAND_BYTES_MAX;
            ensure!(fits, Code::BSON_OBJECT_TOO_LARGE, "the command exceeds the limit of 16 MiB");
            let mut body = DocumentBuilder::new();
            body.append_all(&request.body).append(name, &sequence.documents);
            // The array adds two levels, so the depth is checked again.
            request.body = Document::from_bytes(body.into_vec())?;
        }
        Ok(request)
    }

    /// Returns the name of the command: that of the first field, or else the empty string.
    pub fn name(&self) -> &str {
        self.body.first().and_then(|(name, _)| name.as_str()).unwrap_or_default()
    }

    /// Returns the value of the first field.
    pub fn value(&self) -> ValueRef<'_> {
        self.body.first().map_or(ValueRef::Null, |(_, value)| value)
    }

    /// Returns the value of the first field as the name of a collection.
    pub fn collection(&self) -> Result<&str> {
        self.value().as_str().ok_or_else(|| {
            let message = format!("a collection's name must be a string, not {}", self.value());
            Error::new(Code::INVALID_NAMESPACE, message)
        })
    }

    /// Returns the size of all documents.
    pub fn byte_len(&self) -> usize {
        self.bytes
    }

    /// Returns the number of statements of a write, with the namespaces of a `bulkWrite`.
    pub fn statement_count(&self) -> usize {
        let inline = |field: &str| {
            let (_, value) = self
                .body
                .iter()
                .take(FIELDS_MAX)
                .find(|(name, _)| name.as_bytes() == field.as_bytes())?;
            Some(value.as_array()?.iter().take(STATEMENTS_MAX).count())
        };
        let name = self.name();
        let batches = BATCHES.iter().filter(|(command, _)| *command == name);
        batches
            .filter_map(|(_, field)| self.sequence(field).map(<[_]>::len).or_else(|| inline(field)))
            .sum()
    }

    /// Returns the first statement of a write, and the name of the field that lists it.
    pub fn first_statement(&self) -> Option<(&'static str, DocumentRef<'_>)> {
        let (_, field) = BATCHES.into_iter().find(|(command, _)| *command == self.name())?;
        let statement = match self.sequence(field) {
            Some(documents) => documents.first()?.view(),
            None => self.body.get(field)?.as_array()?.get(0)?.as_document()?,
        };
        Some((field, statement))
    }

    /// Returns the command without its document sequences.
    pub fn body(&self) -> &Document {
        &self.body
    }

    /// Returns the fields other than the first one and the common arguments.
    pub(crate) fn own_fields(&self) -> impl Iterator<Item = (StrRef<'_>, ValueRef<'_>)> {
        self.body.iter().skip(1).filter(|(name, _)| !COMMON.iter().any(|common| *name == *common))
    }

    /// Returns the command's own arguments.
    pub(crate) fn arguments(&self) -> Fields<'_> {
        Fields::of_command(self.name(), self.body.view())
    }

    /// Returns the documents of a required array, which is either `inline` or a sequence.
    pub(crate) fn documents(
        &self,
        name: &str,
        inline: Option<Vec<Document>>,
    ) -> Result<Vec<Document>> {
        let documents = inline.or_else(|| self.sequence(name).map(<[_]>::to_vec));
        documents.ok_or_else(|| self.arguments().field(name).missing())
    }

    /// Like [`Request::documents`], for the statements of a write.
    pub(crate) fn statements(
        &self,
        name: &str,
        inline: Option<Vec<Document>>,
    ) -> Result<Vec<Document>> {
        let statements = self.documents(name, inline)?;
        ensure!(
            !statements.is_empty(),
            Code::INVALID_LENGTH,
            "'{name}' must have 1 to {STATEMENTS_MAX} elements"
        );
        Ok(statements)
    }

    fn sequence(&self, name: &str) -> Option<&[Document]> {
        self.sequences.iter().find(|sequence| sequence.name == name).map(|found| &*found.documents)
    }
}
