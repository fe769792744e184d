//! The input of a `$group` whose memory is used up.
//!
//! The groups in memory stay as they are. All further documents are sorted by their group, on disk
//! if necessary, and are added when that group is about to be returned. Each group thus receives
//! its documents in their order, and no accumulator has to write or combine partial states.

use std::collections::BTreeSet;

use millpond_bson::{Document, DocumentRef, Value, ValueRef, doc};

use super::sorter::Sorter;
use crate::{Context, Result, expression::writer::DocumentWriter};

/// A document that has yet to be added to its group.
#[derive(Clone, Debug)]
pub(super) struct Postponed {
    pub(super) key: Vec<u8>,
    pub(super) id: Value,
    pub(super) document: Document,
}

#[derive(Debug)]
pub(super) struct Overflow {
    /// The fields that the accumulators may read; `None` for all.
    fields: Option<BTreeSet<Vec<u8>>>,
    sorter: Sorter,
    first: Option<Postponed>,
}

impl Overflow {
    /// Creates the overflow of the `$group` with this argument.
    pub(super) fn new(spec: &Document) -> Self {
        let mut fields = BTreeSet::new();
        let mut accumulators = spec.iter().filter(|(name, _)| name != "_id");
        let is_known = accumulators.all(|(_, accumulator)| add_fields(accumulator, &mut fields));
        Self { fields: is_known.then_some(fields), sorter: Sorter::smallest(u64::MAX), first: None }
    }

    /// Adds a document, whose group has the `_id` and the key that `group` returns.
    pub(super) fn push(
        &mut self,
        document: &Document,
        group: impl FnOnce() -> Result<(Value, Vec<u8>)>,
        bytes_max: usize,
        context: &Context,
    ) -> Result<()> {
        self.sorter.make_room(bytes_max, context)?;
        let (id, key) = group()?;
        let record = doc! {"id": id, "document": self.reduce(document, context)?};
        self.sorter.insert("$group", || Ok(key), &record, bytes_max, context)
    }

    fn reduce(&self, document: &Document, context: &Context) -> Result<Document> {
        let Some(fields) = &self.fields else { return Ok(document.clone()) };
        let mut writer = DocumentWriter::new(context);
        for (name, value) in document {
            context.charge_skip(&name, value)?;
            if fields.contains(name.as_bytes()) {
                writer.append(&name, value)?;
            }
        }
        Ok(writer.finish())
    }

    /// Returns the first document by key, and keeps it until [`advance`](Self::advance).
    pub(super) fn peek(
        &mut self,
        bytes_max: usize,
        context: &Context,
    ) -> Result<Option<Postponed>> {
        context.pause_if_due()?;
        self.sorter.set_memory_limit(bytes_max);
        if self.first.is_none() {
            self.first = self.sorter.pop(context)?.map(|(key, record)| {
                let document = record.get("document").and_then(ValueRef::as_document);
                let id = record.get("id").unwrap_or_default().to_value();
                Postponed { key, id, document: document.unwrap_or_default().to_document() }
            });
        }
        Ok(self.first.clone())
    }

    pub(super) fn advance(&mut self) {
        self.first = None;
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.sorter.memory_bytes() + self.first.as_ref().map_or(0, |it| it.document.byte_len())
    }
}

/// Adds the top-level fields that `spec` names. Returns false if it may also read others.
fn add_fields(spec: ValueRef<'_>, fields: &mut BTreeSet<Vec<u8>>) -> bool {
    let mut add_all = |operands: DocumentRef<'_>| {
        operands.iter().all(|(name, value)| {
            !matches!(name.as_bytes(), b"$getField" | b"$meta" | b"sortBy")
                && add_fields(value, fields)
        })
    };
    match spec {
        ValueRef::Document(operands) => add_all(operands),
        ValueRef::Array(items) => add_all(items.as_document()),
        ValueRef::String(text) => match text.split(|byte| *byte == b'.').next() {
            Some(b"$$ROOT" | b"$$CURRENT") => false,
            Some([b'$', name @ ..]) => {
                fields.insert(name.to_vec());
                true
            }
            _ => true,
        },
        _ => true,
    }
}
