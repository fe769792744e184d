//! Explains why a document does not match a validator: the `details` of MongoDB's `errInfo`.
//!
//! The parsed tree is normalized and has lost the specification. So this module takes the
//! specification apart, and parses and evaluates each part by itself, all under one budget.

use millpond_bson::{Document, DocumentBuilder, DocumentRef, StrRef, ValueRef, doc};

use super::{Filter, Schema};
use crate::{Context, Result, path::is_operator};

/// A larger value or specification is not quoted.
const QUOTED_BYTES_MAX: usize = 1024;
/// Maximum entries of one list of failures.
const LISTED_MAX: usize = 32;
/// Levels of clauses and properties that are taken apart.
const DEPTH_MAX: usize = 8;
/// Keywords that only modify another one.
const MODIFIERS: [(&str, &str); 3] = [
    ("exclusiveMinimum", "minimum"),
    ("exclusiveMaximum", "maximum"),
    ("additionalItems", "items"),
];

/// Returns the conditions of the filter `spec` that `document` does not satisfy.
pub fn report(spec: &Document, document: &Document, context: &Context) -> Result<Document> {
    let context = context.fork();
    let _evaluation = context.begin();
    Reporter { context: &context, depth: 0 }.filter(spec.view(), document)
}

#[derive(Clone, Copy)]
struct Reporter<'a> {
    context: &'a Context,
    depth: usize,
}

impl Reporter<'_> {
    fn nested(self) -> Self {
        Self { depth: self.depth + 1, ..self }
    }

    fn filter(self, spec: DocumentRef<'_>, document: &Document) -> Result<Document> {
        match spec.first() {
            Some((name, argument)) if spec.len() == 1 => self.clause(name, argument, document),
            _ => {
                let clauses = spec.iter().map(|clause| Document::from_iter([clause]));
                self.clauses("$and", clauses, document)
            }
        }
    }

    fn clauses(
        self,
        operator: &str,
        clauses: impl Iterator<Item = Document>,
        document: &Document,
    ) -> Result<Document> {
        let mut failed = Vec::new();
        for (index, clause) in (0_i32..).zip(clauses) {
            if failed.len() < LISTED_MAX
                && !Filter::parse(&clause, self.context)?.matches(document, self.context)?
            {
                let details = self.nested().filter(clause.view(), document)?;
                failed.push(doc! {"index": index, "details": details});
            }
        }
        Ok(doc! {"operatorName": operator, "clausesNotSatisfied": failed})
    }

    fn clause(
        self,
        name: StrRef<'_>,
        argument: ValueRef<'_>,
        document: &Document,
    ) -> Result<Document> {
        let (operator, value) = match (name.as_str(), argument) {
            (Some("$jsonSchema"), ValueRef::Document(schema)) => {
                let rules = self.schema(schema, document.view().into())?;
                let mut report = DocumentBuilder::new();
                report.append("operatorName", name).append_some("title", schema.get("title"));
                report.append("schemaRulesNotSatisfied", rules);
                return Ok(report.finish());
            }
            (Some(operator @ ("$and" | "$or")), ValueRef::Array(clauses))
                if self.depth < DEPTH_MAX =>
            {
                let clauses = clauses.iter().filter_map(ValueRef::as_document);
                return self.clauses(operator, clauses.map(DocumentRef::to_document), document);
            }
            _ if is_operator(&name) => (name, None),
            _ => {
                let first = argument.as_document().and_then(DocumentRef::first);
                let operator = first.map(|(name, _)| name).filter(|name| is_operator(name));
                let mut path = name.as_bytes().split(|byte| *byte == b'.');
                let root = ValueRef::from(document.view());
                let value = path.try_fold(root, |parent, name| parent.as_document()?.get(name));
                (operator.unwrap_or("$eq".into()), value)
            }
        };
        Ok(failure(operator, &Document::from_iter([(name, argument)]), value))
    }

    /// Returns the keywords of a schema that `value` violates.
    fn schema(self, schema: DocumentRef<'_>, value: ValueRef<'_>) -> Result<Vec<Document>> {
        let mut failed = Vec::new();
        for (name, argument) in schema {
            let is_modifier = MODIFIERS.iter().any(|(modifier, _)| name == *modifier);
            let part = keyword_alone(schema, name, argument);
            if is_modifier || self.accepts(part.view().into(), value)? {
                continue;
            }
            let mut report = DocumentBuilder::new();
            report.append("operatorName", name);
            match (name.as_bytes(), argument, value.as_document()) {
                (b"properties", ValueRef::Document(all), Some(fields))
                    if self.depth < DEPTH_MAX =>
                {
                    report.append("propertiesNotSatisfied", self.properties(all, fields)?);
                }
                (b"required", ValueRef::Array(names), Some(fields)) => {
                    let mut missing = Vec::new();
                    for name in names.iter().filter_map(ValueRef::as_string) {
                        if self.context.field(fields, &name)?.is_none() {
                            missing.push(name);
                        }
                    }
                    report.append("specifiedAs", &part).append("missingProperties", missing);
                }
                (b"additionalProperties", ValueRef::Bool(_), Some(fields)) => {
                    let names = self.refused_fields(&part, fields)?;
                    report.append("specifiedAs", doc! {"additionalProperties": argument});
                    report.append("additionalProperties", names);
                }
                _ => {
                    failed.push(failure(name, &part, Some(value)));
                    continue;
                }
            }
            failed.push(report.finish());
        }
        Ok(failed)
    }

    fn properties(self, all: DocumentRef<'_>, fields: DocumentRef<'_>) -> Result<Vec<Document>> {
        let mut failed = Vec::new();
        for (name, schema) in all {
            if failed.len() < LISTED_MAX
                && let Some(value) = self.context.field(fields, &name)?
                && !self.accepts(schema, value)?
            {
                let schema = schema.as_document().unwrap_or_default();
                let mut report = DocumentBuilder::new();
                report.append("propertyName", name).append_some("title", schema.get("title"));
                report.append_some("description", schema.get("description"));
                report.append("details", self.nested().schema(schema, value)?);
                failed.push(report.finish());
            }
        }
        Ok(failed)
    }

    /// Returns the names of the fields that a schema refuses, each in a document of its own.
    fn refused_fields<'a>(
        self,
        schema: &Document,
        fields: DocumentRef<'a>,
    ) -> Result<Vec<StrRef<'a>>> {
        let (schema, mut names) = (Schema::parse(schema.view().into(), self.context)?, Vec::new());
        for (name, _) in fields.iter().filter(|(name, _)| name.len() <= QUOTED_BYTES_MAX) {
            if !schema.accepts(doc! {name: null}.view().into(), self.context)? {
                names.push(name);
            }
            if names.len() == LISTED_MAX {
                break;
            }
        }
        Ok(names)
    }

    fn accepts(self, schema: ValueRef<'_>, value: ValueRef<'_>) -> Result<bool> {
        Schema::parse(schema, self.context)?.accepts(value, self.context)
    }
}

/// Returns a schema of one keyword, and of what the meaning of that keyword depends on.
fn keyword_alone(schema: DocumentRef<'_>, name: StrRef<'_>, argument: ValueRef<'_>) -> Document {
    let mut part = DocumentBuilder::new();
    part.append(name, argument);
    for (modifier, _) in MODIFIERS.iter().filter(|(_, keyword)| name == *keyword) {
        part.append_some(modifier, schema.get(modifier));
    }
    if name == "additionalProperties" {
        for keyword in ["properties", "patternProperties"] {
            let known = schema.get(keyword).and_then(ValueRef::as_document).unwrap_or_default();
            let unrestricted = known.iter().map(|(name, _)| (name, Document::new()));
            part.append(keyword, Document::from_iter(unrestricted));
        }
    }
    part.finish()
}

fn failure(operator: StrRef<'_>, spec: &Document, value: Option<ValueRef<'_>>) -> Document {
    let is_about_type = matches!(operator.as_bytes(), b"type" | b"bsonType" | b"$type");
    let reason = match operator.as_bytes() {
        b"$expr" | b"$and" | b"$or" | b"$nor" => "expression did not match",
        _ if value.is_none() => "field was missing",
        _ if is_about_type => "type did not match",
        b"enum" => "value was not found in enum",
        b"pattern" | b"$regex" => "regular expression did not match",
        b"minLength" | b"maxLength" => "specified string length was not satisfied",
        _ => "comparison failed",
    };
    let mut report = DocumentBuilder::new();
    report.append("operatorName", operator);
    report.append_some("specifiedAs", (spec.byte_len() <= QUOTED_BYTES_MAX).then_some(spec));
    report.append("reason", reason);
    report.append_some("consideredValue", value.filter(|it| it.byte_len() <= QUOTED_BYTES_MAX));
    report.append_some("consideredType", value.filter(|_| is_about_type).map(ValueRef::type_name));
    report.finish()
}
