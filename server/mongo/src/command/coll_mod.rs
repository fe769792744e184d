//! `collMod`.

use super::{
    options::{self, Images, Kind, Stages},
    time_series::Rebucketing,
};
use crate::{
    Request, ensure,
    fields::{Argument, Field, Flag, NotNull, Uuid, read_fields},
};
use millpond_bson::{Document, DocumentBuilder, DocumentRef, Number, ValueRef};
use millpond_query::{Code, Result};

const INVALID: Code = Code::INVALID_OPTIONS;

/// A request to change the options of a collection, or one of its indexes.
pub struct CollMod<'a> {
    /// The change of an index.
    pub index: Option<DocumentRef<'a>>,
    /// Whether the change of the index is only checked.
    pub is_dry_run: bool,
    /// The UUID that the collection must have.
    pub uuid: Option<[u8; 16]>,
    /// The new values of options; null removes one.
    changes: Document,
    buckets: Option<Rebucketing>,
}

/// Parses `collMod` at the time `now_ms`.
pub fn coll_mod(request: &Request, now_ms: i64) -> Result<CollMod<'_>> {
    read_fields!(request.arguments(), {
        "validator" => validator: Option<DocumentRef<'_>>,
        "validationLevel" => level: Option<&str>,
        "validationAction" => action: Option<&str>,
        "index" => index: Option<DocumentRef<'_>>,
        "viewOn" => view_on: Option<&str>,
        "pipeline" => stages: Option<Stages>,
        "cappedSize" => size: Option<Number>,
        "cappedMax" => max: Option<Number>,
        "timeseries" => buckets: Option<Rebucketing>,
        "expireAfterSeconds" => expiry: NotNull<Expiry>,
        "changeStreamPreAndPostImages" => images: Option<Images>,
        "dryRun" => dry_run: Flag,
        "collectionUUID" => uuid: Option<Uuid>,
    });
    options::check_validation(validator, level, action)?;
    options::check_view_on(view_on)?;
    let expiry = expiry.0.map(|it| it.0.map(|it| options::expiry(it, now_ms)).transpose());
    let mut changes = DocumentBuilder::new();
    changes
        .append_some("size", size.map(options::capped_size).transpose()?)
        .append_some("max", max.map(options::capped_max).transpose()?)
        .append_some("viewOn", view_on)
        .append_some("pipeline", stages.map(|stages| stages.0))
        .append_some("validator", validator.map(|filter| (!filter.is_empty()).then_some(filter)))
        .append_some("validationLevel", level)
        .append_some("validationAction", action)
        .append_some("expireAfterSeconds", expiry.transpose()?)
        .append_some("changeStreamPreAndPostImages", images.as_ref().map(Images::option));
    let is_of_index = index.is_some() && changes.is_empty() && buckets.is_none();
    ensure!(!dry_run.0 || is_of_index, INVALID, "'dryRun' applies only to the change of an index");
    Ok(CollMod { index, is_dry_run: dry_run.0, uuid, changes: changes.finish(), buckets })
}

impl CollMod<'_> {
    /// Whether the request names any option.
    pub fn changes_options(&self) -> bool {
        !self.changes.is_empty() || self.buckets.is_some()
    }

    /// Returns the new options of a collection. Fails if a change does not apply to its kind.
    pub fn apply(&self, old: &Document) -> Result<Document> {
        let kind = Kind::of(old);
        for (name, _) in &self.changes {
            let applies = match name.as_bytes() {
                b"size" | b"max" => old.contains_key("capped"),
                b"viewOn" | b"pipeline" => kind == Kind::View,
                b"expireAfterSeconds" => {
                    kind == Kind::TimeSeries || old.contains_key("clusteredIndex")
                }
                _ => kind == Kind::Collection,
            };
            ensure!(applies, INVALID, "this {} has no option '{name}'", kind.name());
        }
        ensure!(self.index.is_none() || kind != Kind::View, INVALID, "a view has no indexes");
        let mut changes = DocumentBuilder::new();
        changes.append_all(&self.changes);
        if let Some(buckets) = &self.buckets {
            ensure!(kind == Kind::TimeSeries, INVALID, "the collection is not a time series");
            let present = old.get("timeseries").and_then(ValueRef::as_document);
            changes.append("timeseries", buckets.apply(present.unwrap_or_default())?);
        }
        if self.changes.contains_key("validator") {
            for (name, default) in [("validationLevel", "strict"), ("validationAction", "error")] {
                let is_set = old.contains_key(name) || self.changes.contains_key(name);
                changes.append_some(name, (!is_set).then_some(default));
            }
        }
        Ok(options::changed(old, &changes.finish()))
    }
}

/// `expireAfterSeconds`; `None` for "off".
struct Expiry(Option<Number>);

impl<'a> Argument<'a> for Expiry {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        let Some(text) = value.as_str() else {
            return Number::read(field, value).map(|seconds| Self(Some(seconds)));
        };
        ensure!(text == "off", INVALID, "{field} must be a number or \"off\"");
        Ok(Self(None))
    }
}
