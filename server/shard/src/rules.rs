//! What the options of a collection demand of a write.
//!
//! The router takes the options from its catalog and sends them with each write, so a shard stores
//! none. The leader checks every new version against them before it stages the change.

use crate::{
    request::{Action, Modify},
    response::Totals,
};
use millpond_bson::{Document, DocumentBuilder, ValueRef, doc};
use millpond_query::{Code, Collator, Context, Error, Filter, Result, filter};

/// A larger explanation of a failed validation is left out.
const DETAILS_BYTES_MAX: usize = 256 << 10;

/// The options of a collection that its shard enforces. The default demands nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rules {
    /// The filter that new versions must match.
    pub validation: Option<Validation>,
    /// The totals of a capped collection, beyond which an insert deletes the oldest documents.
    pub cap: Option<Totals>,
    /// The fields of a time series.
    pub time_series: Option<TimeSeries>,
    /// The collation under which `_id` is unique, unless that is the simple one.
    pub id_collation: Option<Document>,
}

/// A validator with its level and its action.
#[derive(Clone, Debug, PartialEq)]
pub struct Validation {
    filter: Document,
    collation: Option<Document>,
    /// Whether a document that is already invalid may be updated.
    is_moderate: bool,
    /// Whether an invalid document is written nevertheless, with a warning in the log.
    pub only_warns: bool,
}

/// The fields that a time series collection names.
#[derive(Clone, Debug, PartialEq)]
pub struct TimeSeries {
    time_field: String,
    meta_field: Option<String>,
}

/// Returns the options of a collection that a write has to carry, if it has any [`Rules`].
#[must_use]
pub fn select(options: Document, bypasses_validation: bool) -> Option<Document> {
    let options = match bypasses_validation {
        true => options.iter().filter(|(name, _)| *name != "validator").collect(),
        false => options,
    };
    let has_rules = ["validator", "capped", "timeseries", "collation"]
        .iter()
        .any(|it| options.contains_key(it));
    has_rules.then_some(options)
}

impl Rules {
    /// Reads the options of a collection, as `listCollections` reports them.
    #[must_use]
    pub fn of(options: &Document) -> Self {
        let document = |name| Some(options.get(name)?.as_document()?.to_document());
        let text = |name| options.get(name).and_then(ValueRef::as_str);
        let limit = |name| u64::try_from(options.get(name)?.as_i64()?).ok();
        let validator = document("validator").filter(|_| text("validationLevel") != Some("off"));
        Self {
            validation: validator.map(|filter| Validation {
                filter,
                collation: document("collation"),
                is_moderate: text("validationLevel") == Some("moderate"),
                only_warns: text("validationAction") == Some("warn"),
            }),
            cap: limit("size")
                .map(|bytes| Totals { documents: limit("max").unwrap_or(u64::MAX), bytes }),
            time_series: document("timeseries").map(|fields| {
                let name = |field| fields.get(field)?.as_str().map(str::to_owned);
                let time_field = name("timeField").unwrap_or_default();
                TimeSeries { time_field, meta_field: name("metaField") }
            }),
            id_collation: document("collation").filter(|collation| {
                collation.get("locale").and_then(ValueRef::as_str) != Some("simple")
            }),
        }
    }
}

impl TimeSeries {
    /// Fails unless a measurement has its time.
    pub fn check_document(&self, document: &Document) -> Result<()> {
        let name = &self.time_field;
        let missing = || {
            let advice = r#"a string is none; in JSON write {"$date": "2026-01-31T12:00:00Z"}"#;
            Error::bad_value(format!("a measurement needs a date in '{name}' ({advice})"))
        };
        document.get(name).and_then(ValueRef::as_date_time).map(drop).ok_or_else(missing)
    }

    /// Fails unless a statement deletes, or applies operators to the metadata of all its matches.
    pub fn check_statement(&self, modify: &Modify) -> Result<()> {
        let Action::Update { update, upsert, .. } = &modify.action else { return Ok(()) };
        let is_meta = |path: &[u8]| {
            let first = path.split(|byte| *byte == b'.').next();
            first == self.meta_field.as_deref().map(str::as_bytes)
        };
        let changes_meta = |operator: &[u8], fields: ValueRef<'_>| {
            let is_renamed_within =
                |to: ValueRef<'_>| to.as_string().is_some_and(|to| is_meta(&to));
            let mut fields = fields.as_document().unwrap_or_default().iter();
            operator.starts_with(b"$")
                && fields.all(|(path, argument)| {
                    is_meta(&path) && (operator != b"$rename" || is_renamed_within(argument))
                })
        };
        let operators =
            update.as_document().filter(|all| modify.multi && !upsert && !all.is_empty());
        if operators.is_some_and(|all| all.iter().all(|(name, spec)| changes_meta(&name, spec))) {
            return Ok(());
        }
        let message = "an update of a time series must have 'multi', must not upsert, and can \
            only apply operators to the metaField";
        Err(Error::new(Code::INVALID_OPTIONS, message))
    }
}

/// A parsed [`Validation`].
#[derive(Debug)]
pub struct Validator {
    validation: Validation,
    filter: Filter,
    context: Context,
}

impl Validator {
    /// Fails unless a collection can have this validator.
    pub fn check(spec: &Document, context: &Context) -> Result<()> {
        filter::refuse_searches(spec.view())?;
        Filter::parse(spec, context).map(drop)
    }

    /// Parses a validator in a context without variables.
    pub fn parse(validation: &Validation, context: Context) -> Result<Self> {
        let collator = validation.collation.as_ref().map(Collator::parse).transpose()?.flatten();
        let context = context.with_collator(collator);
        let filter = Filter::parse(&validation.filter, &context)?;
        Ok(Self { validation: validation.clone(), filter, context })
    }

    /// Returns the context of the validator.
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Returns why `after` must not replace `before`. Fails only if the evaluation is deferred.
    pub fn violation(&self, before: Option<&Document>, after: &Document) -> Result<Option<Error>> {
        // A document for which `$expr` fails is invalid.
        let is_valid = |version| {
            unless_failed(self.filter.matches(version, &self.context)).map(|it| it == Some(true))
        };
        if is_valid(after)? {
            return Ok(None);
        }
        if let Some(before) = before.filter(|_| self.validation.is_moderate)
            && !is_valid(before)?
        {
            return Ok(None);
        }
        let details = unless_failed(filter::report(&self.validation.filter, after, &self.context))?;
        let mut info = DocumentBuilder::new();
        info.append_some("failingDocumentId", after.get("_id"));
        info.append_some("details", details.filter(|it| it.byte_len() <= DETAILS_BYTES_MAX));
        let error = Error::new(Code::DOCUMENT_VALIDATION_FAILURE, "Document failed validation");
        Ok(Some(error.with_details(doc! {"errInfo": info.finish()})))
    }
}

fn unless_failed<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_deferred() => Err(error),
        result => Ok(result.ok()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn validator(options: &Document) -> Validator {
        let validation = Rules::of(options).validation.expect("the options have a validator");
        Validator::parse(&validation, Context::default()).expect("it is valid")
    }

    #[test]
    fn moderate_level_exempts_only_documents_that_were_invalid() {
        let moderate = validator(&doc! {"validator": {"a": 1}, "validationLevel": "moderate"});
        let (valid, invalid) = (doc! {"a": 1}, doc! {"a": 2});
        let is_refused = |before| moderate.violation(before, &invalid).expect("it runs").is_some();
        assert!(is_refused(None) && is_refused(Some(&valid)) && !is_refused(Some(&invalid)));
        let off = doc! {"validator": {"a": 1}, "validationLevel": "off"};
        assert_eq!(Rules::of(&off), Rules::default());
    }

    #[test]
    fn violation_names_the_rules_that_failed() {
        let properties = doc! {"a": {"bsonType": "int"}, "b": {"minimum": 1}};
        let schema = doc! {"required": ["a", "c"], "properties": properties};
        let validator = validator(&doc! {"validator": {"$jsonSchema": schema}});
        let error = validator
            .violation(None, &doc! {"_id": 7, "a": "x", "b": 1})
            .expect("it runs")
            .expect("it is invalid");
        let wrong_type = doc! {
            "operatorName": "bsonType",
            "specifiedAs": {"bsonType": "int"},
            "reason": "type did not match",
            "consideredValue": "x",
            "consideredType": "string",
        };
        let missing = doc! {
            "operatorName": "required",
            "specifiedAs": {"required": ["a", "c"]},
            "missingProperties": ["c"],
        };
        let wrong = doc! {
            "operatorName": "properties",
            "propertiesNotSatisfied": [{"propertyName": "a", "details": [wrong_type]}],
        };
        let details =
            doc! {"operatorName": "$jsonSchema", "schemaRulesNotSatisfied": [missing, wrong]};
        let info = doc! {"errInfo": {"failingDocumentId": 7, "details": details}};
        assert_eq!(error.details, Some(info));
    }
}
