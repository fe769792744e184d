//! Turns records into the fields of the events of change streams.

use crate::{
    ambiguous_paths::disambiguate,
    indexes::{Definitions, Phase},
    record::{Change, ChangeKind},
    response::Changed,
    transaction::TransactionId,
};
use millpond_bson::{Document, DocumentBuilder, Value, ValueRef, doc};
use millpond_query::{
    Code, Error, Result, complete_description,
    pipeline::{ChangeStream, ImageMode},
};
use millpond_runtime::Offset;

/// Memory of a [`Changed`] besides its documents, in bytes.
const OVERHEAD_BYTES: usize = 256;

impl Changed {
    /// Copies a record, so that it does not keep its batch in memory.
    #[must_use]
    pub fn of(offset: Offset, change: &Change) -> Self {
        let document = change.document.as_ref().or(change.deleted_id.as_ref());
        let provenance = change.provenance.as_deref();
        Self {
            offset,
            time: change.commit_time(),
            logged: change.time,
            closed: change.closed(),
            // A transaction that executes a retryable write is not the client's.
            transaction: change
                .committed
                .filter(|_| change.origin.is_none())
                .map(|it| it.transaction),
            write_number: change.write_number,
            kind: change.kind,
            document: document.map(Document::detach).unwrap_or_default(),
            description: change.description.as_ref().map(Document::detach),
            previous: change.previous,
            before: None,
            copied: provenance.and_then(|it| it.copied),
            has_several_writers: provenance.is_some_and(|it| it.version.has_several_writers()),
        }
    }

    /// Its memory, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let optional = self.description.iter().chain(&self.before);
        OVERHEAD_BYTES + self.document.byte_len() + optional.map(Document::byte_len).sum::<usize>()
    }

    /// Returns the `operationType` of a change of a document. An update without a description is
    /// reported as a replacement.
    #[must_use]
    pub fn operation(&self) -> &'static str {
        match self.kind {
            ChangeKind::Insert => "insert",
            ChangeKind::Delete => "delete",
            ChangeKind::Update if self.description.is_some() => "update",
            _ => "replace",
        }
    }

    /// Appends the fields that describe a change of a document to its event.
    ///
    /// # Errors
    /// `NoMatchingDocument` if the stream requires a version that is not available.
    pub fn describe(
        &self,
        stream: &ChangeStream,
        collection_options: &Document,
        shard_key: Option<&Document>,
        event: &mut DocumentBuilder,
    ) -> Result<()> {
        let has_images = collection_options.contains_key("changeStreamPreAndPostImages");
        if let Some(TransactionId { session, number }) = self.transaction {
            event.append("lsid", doc! {"id": Value::uuid(session.uuid)});
            event.append("txnNumber", number as i64);
        }
        event.append("documentKey", self.document_key(shard_key));
        match self.description.as_ref().filter(|_| self.kind == ChangeKind::Update) {
            Some(description) => {
                let description = &complete_description(description, &self.document);
                let is_expanded = stream.is_expanded == Some(true);
                let paths =
                    is_expanded.then(|| disambiguate(description, &self.document)).flatten();
                event.document("updateDescription", |fields| {
                    fields.append_all(description).append_some("disambiguatedPaths", paths);
                });
                let is_available = has_images || stream.after == ImageMode::Always;
                let after = Some(&self.document).filter(|_| is_available);
                append_image(event, "fullDocument", stream.after, after)?;
            }
            None if self.kind == ChangeKind::Delete => {}
            None => _ = event.append("fullDocument", &self.document),
        }
        if self.kind == ChangeKind::Insert {
            return Ok(());
        }
        let before = self.before.as_ref().filter(|_| has_images);
        append_image(event, "fullDocumentBeforeChange", stream.before, before)
    }

    /// Returns the fields of the shard key that the record has, and `_id`.
    fn document_key(&self, shard_key: Option<&Document>) -> Document {
        let (mut key, whole) = (DocumentBuilder::new(), ValueRef::Document(self.document.view()));
        for (path, _) in shard_key.into_iter().flatten().filter(|(path, _)| *path != "_id") {
            let mut names = path.split(|byte| *byte == b'.');
            key.append_some(path, names.try_fold(whole, |it, name| it.as_document()?.get(name)));
        }
        key.append_some("_id", self.document.get("_id"));
        key.finish()
    }

    /// Returns the `operationType` and the `operationDescription` of a change of the indexes;
    /// `None` unless an index has become ready or was dropped.
    #[must_use]
    pub fn describe_indexes(&self) -> Option<(&'static str, Document)> {
        let ready = |record: &Document| {
            let mut all = Definitions::decode(record).unwrap_or_default().all;
            all.retain(|definition| definition.phase == Phase::Ready && !definition.index.is_id());
            all
        };
        let (old, new) =
            (self.before.as_ref().map(ready).unwrap_or_default(), ready(&self.document));
        [("createIndexes", &new, &old), ("dropIndexes", &old, &new)].into_iter().find_map(
            |(operation, these, those)| {
                let only = these.iter().filter(|it| those.iter().all(|other| other.id != it.id));
                let specs = Vec::from_iter(only.map(|definition| definition.index.spec()));
                (!specs.is_empty()).then(|| (operation, doc! {"indexes": specs}))
            },
        )
    }
}

fn append_image(
    event: &mut DocumentBuilder,
    name: &str,
    mode: ImageMode,
    image: Option<&Document>,
) -> Result<()> {
    if mode == ImageMode::Required && image.is_none() {
        let which = if name == "fullDocument" { "post-image" } else { "pre-image" };
        let message = format!(
            "the {which} of an event is required and not available: the collection lacks \
             changeStreamPreAndPostImages, or the version has left its history"
        );
        return Err(Error::new(Code::NO_MATCHING_DOCUMENT, message));
    }
    if mode != ImageMode::Off {
        event.append(name, image);
    }
    Ok(())
}
