//! `$redact`: an expression decides for each embedded document whether it stays.

use millpond_bson::{ArrayRef, Document, DocumentRef, Value, ValueRef};

use crate::{
    Context, Expression, Result,
    error::fail,
    expression::writer::{ArrayWriter, DocumentWriter},
};

const KEEP: &str = "keep";
const PRUNE: &str = "prune";
const DESCEND: &str = "descend";

#[derive(Debug)]
pub(super) struct Redact(Expression);

impl Redact {
    pub(super) fn parse(spec: ValueRef<'_>, context: &Context) -> Result<Self> {
        Expression::compile_with(spec, &["CURRENT", "KEEP", "PRUNE", "DESCEND"], context).map(Self)
    }

    /// Returns what remains of `root`, if anything.
    pub(super) fn apply(&self, root: &Document, context: &Context) -> Result<Option<Document>> {
        Walk { decision: &self.0, root, context }.document(root.view())
    }
}

/// The redaction of one document. The recursion is bounded by the depth of the document.
struct Walk<'a> {
    decision: &'a Expression,
    root: &'a Document,
    context: &'a Context,
}

impl Walk<'_> {
    fn document(&self, current: DocumentRef<'_>) -> Result<Option<Document>> {
        let variables = [current.into(), KEEP.into(), PRUNE.into(), DESCEND.into()].map(Some);
        let decision = self.decision.evaluate_with(self.root, &variables, self.context)?;
        match decision.as_ref().and_then(Value::as_str) {
            Some(KEEP) => Ok(Some(current.to_document())),
            Some(PRUNE) => Ok(None),
            Some(DESCEND) => self.fields(current).map(Some),
            _ => fail!(17053, "the result of $redact must be $$KEEP, $$PRUNE or $$DESCEND"),
        }
    }

    fn fields(&self, fields: DocumentRef<'_>) -> Result<Document> {
        let mut writer = DocumentWriter::new(self.context);
        for (name, value) in fields {
            self.write(value, |kept| writer.append(&name, kept))?;
        }
        Ok(writer.finish())
    }

    fn items(&self, items: ArrayRef<'_>) -> Result<Value> {
        let mut writer = ArrayWriter::new(self.context);
        for item in items {
            self.write(item, |kept| writer.push(kept))?;
        }
        Ok(writer.finish())
    }

    /// Calls `write` with what remains of `value`, if anything.
    fn write(
        &self,
        value: ValueRef<'_>,
        write: impl FnOnce(ValueRef<'_>) -> Result<()>,
    ) -> Result<()> {
        let before = self.context.allocated_bytes();
        let kept = match value {
            ValueRef::Document(fields) => self.document(fields)?.map(Value::from),
            ValueRef::Array(items) => Some(self.items(items)?),
            _ => return write(value),
        };
        self.context.release(self.context.allocated_bytes().saturating_sub(before));
        kept.map_or(Ok(()), |kept| write(kept.view()))
    }
}
