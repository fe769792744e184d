//! The policy `rule`: an aggregation expression computes the result of a conflict.

use millpond_bson::{Document, DocumentBuilder, ObjectId, Timestamp, ValueRef};
use millpond_query::{Context, Error, Expression, Result, prepare_insert};

/// The operators and variables whose values differ between regions.
const VOLATILE_OPERATORS: [&str; 2] = ["$rand", "$sampleRate"];
const VOLATILE_VARIABLES: [&str; 2] = ["$$NOW", "$$CLUSTER_TIME"];

/// A deterministic expression over `$$older` and `$$newer`.
#[derive(Clone, Debug)]
pub(super) struct Rule(Expression);

impl Rule {
    pub(super) fn parse(spec: ValueRef<'_>) -> Result<Self> {
        if let Some(name) = find_volatile(spec) {
            return Err(Error::bad_value(format!(
                "a conflict rule must give the same result in every region, so it cannot use {name}"
            )));
        }
        let expression = Expression::compile_with(spec, &["older", "newer"], &context())?;
        if expression.reads_document() {
            return Err(Error::bad_value(
                "a conflict rule has no current document: use $$older.field or $$newer.field",
            ));
        }
        Ok(Self(expression))
    }

    /// Returns the document to store, or `None` to delete it.
    pub(super) fn apply(
        &self,
        older: Option<&Document>,
        newer: Option<&Document>,
    ) -> Result<Option<Document>> {
        let variables = [older, newer]
            .map(|it| Some(it.map_or(ValueRef::Null, |it| ValueRef::Document(it.view()))));
        let result = self.0.evaluate_with(&Document::new(), &variables, &context())?;
        let id = newer.or(older).and_then(|document| document.get("_id"));
        match (result.as_ref().map(|value| value.view()), id) {
            (Some(ValueRef::Null), _) => Ok(None),
            (Some(ValueRef::Document(fields)), Some(id)) => {
                let mut document = DocumentBuilder::new();
                document.append("_id", id).extend(fields.iter().filter(|(name, _)| name != "_id"));
                prepare_insert(&document.finish(), ObjectId::default, None).map(Some)
            }
            _ => Err(Error::bad_value("a conflict rule must return a document or null")),
        }
    }
}

fn context() -> Context {
    Context::new(0, Timestamp::default(), 0)
}

fn find_volatile(spec: ValueRef<'_>) -> Option<&'static str> {
    match spec {
        ValueRef::String(text) => {
            let variable = text.as_bytes().split(|byte| *byte == b'.').next()?;
            VOLATILE_VARIABLES.into_iter().find(|name| name.as_bytes() == variable)
        }
        ValueRef::Array(items) => items.iter().find_map(find_volatile),
        ValueRef::Document(fields) => {
            fields.iter().filter(|(name, _)| name != "$literal").find_map(|(name, value)| {
                let operator = VOLATILE_OPERATORS.into_iter().find(|operator| name == *operator);
                operator.or_else(|| find_volatile(value))
            })
        }
        _ => None,
    }
}
