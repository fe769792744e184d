//! The options of a collection, and the arguments that `create` and `collMod` share.
//!
//! Options are stored as `listCollections` reports them. Their order and the types of their numbers
//! are fixed, so that equal options have equal bytes.

use crate::{
    ensure,
    fields::{Argument, Field, Fields, one_of, read_fields, to_integer},
};
use millpond_bson::{Array, ArrayRef, Document, DocumentRef, Number, ValueRef};
use millpond_query::{Code, Error, Result};

/// The options, in their stored order.
const NAMES: [&str; 15] = [
    "capped",
    "size",
    "max",
    "viewOn",
    "pipeline",
    "validator",
    "validationLevel",
    "validationAction",
    "collation",
    "clusteredIndex",
    "expireAfterSeconds",
    "timeseries",
    "changeStreamPreAndPostImages",
    "storageEngine",
    "indexOptionDefaults",
];
const CAPPED_BYTES_MAX: i64 = 1 << 50;
/// Maximum size of a validator or of a view's pipeline. The catalog limits all options to this too.
const DEFINITION_BYTES_MAX: usize = 64 << 10;

/// The kind of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It stores documents, and may be capped or clustered.
    Collection,
    /// It stores nothing.
    View,
    /// It stores measurements.
    TimeSeries,
}

impl Kind {
    /// Returns the kind of a collection with these options.
    pub fn of(options: &Document) -> Self {
        match (options.contains_key("viewOn"), options.contains_key("timeseries")) {
            (true, _) => Self::View,
            (_, true) => Self::TimeSeries,
            _ => Self::Collection,
        }
    }

    /// Returns the `type` in `listCollections`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Collection => "collection",
            Self::View => "view",
            Self::TimeSeries => "timeseries",
        }
    }
}

/// Returns the options `old` with `changes`, in which null removes an option.
pub(super) fn changed(old: &Document, changes: &Document) -> Document {
    let known = NAMES.into_iter().filter_map(|name| {
        let value = changes.get(name).or_else(|| old.get(name))?;
        (!value.is_null()).then_some((name.as_bytes(), value))
    });
    let others = old.iter().filter(|(name, _)| !NAMES.iter().any(|known| *name == *known));
    known.chain(others.map(|(name, value)| (name.as_bytes(), value))).collect()
}

/// Checks the size of a capped collection.
pub(super) fn capped_size(size: Number) -> Result<Number> {
    let size = to_integer(size);
    let is_valid = (1..=CAPPED_BYTES_MAX).contains(&size);
    ensure!(is_valid, Code::BAD_VALUE, "the size of a capped collection must be 1 byte to 1 PiB");
    Ok(Number::narrowest(size))
}

/// Checks the maximum number of documents of a capped collection; `None` stands for no limit.
pub(super) fn capped_max(max: Number) -> Result<Option<i32>> {
    let max = i32::try_from(to_integer(max).max(0));
    let max = max.map_err(|_| Error::bad_value("a capped collection's 'max' must fit 31 bits"))?;
    Ok((max > 0).then_some(max))
}

/// Checks `expireAfterSeconds`, which must not reach back beyond 1970.
pub(super) fn expiry(seconds: Number, now_ms: i64) -> Result<i64> {
    let seconds = to_integer(seconds);
    let is_valid = (0..=now_ms / 1000).contains(&seconds);
    ensure!(is_valid, Code::INVALID_OPTIONS, "'expireAfterSeconds' is out of range");
    Ok(seconds)
}

pub(super) fn check_validation(
    validator: Option<DocumentRef<'_>>,
    level: Option<&str>,
    action: Option<&str>,
) -> Result<()> {
    one_of("validationLevel", level, &["off", "strict", "moderate"])?;
    one_of("validationAction", action, &["error", "errorAndLog", "warn"])?;
    let fits = validator.is_none_or(|filter| filter.byte_len() <= DEFINITION_BYTES_MAX);
    ensure!(fits, Code::BSON_OBJECT_TOO_LARGE, "a validator can have at most 64 KiB");
    Ok(())
}

pub(super) fn check_view_on(source: Option<&str>) -> Result<()> {
    ensure!(source != Some(""), Code::BAD_VALUE, "'viewOn' cannot be empty");
    Ok(())
}

/// The pipeline of a view, without the nulls that it may have.
pub(super) struct Stages(pub(super) Array);

impl<'a> Argument<'a> for Stages {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        let stages = ArrayRef::read(field, value)?;
        ensure!(
            stages.byte_len() <= DEFINITION_BYTES_MAX,
            Code::VIEW_PIPELINE_MAX_SIZE_EXCEEDED,
            "the pipeline of a view can have at most 64 KiB"
        );
        let stages = stages.iter().filter(|stage| !stage.is_null());
        stages.map(|stage| DocumentRef::read(field, stage)).collect::<Result<_>>().map(Self)
    }
}

/// `changeStreamPreAndPostImages`: whether it is enabled.
pub(super) struct Images(pub(super) bool);

impl Images {
    /// Returns the option to store.
    pub(super) fn option(&self) -> Option<Document> {
        self.0.then(|| millpond_bson::doc! {"enabled": true})
    }
}

impl<'a> Argument<'a> for Images {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        read_fields!(field.nested(value)?, { "enabled" => enabled: bool });
        Ok(Self(enabled))
    }
}

/// Checks the form of a `storageEngine`. Its settings are stored, and have no meaning here.
pub(super) fn check_storage_engine(engines: DocumentRef<'_>) -> Result<()> {
    let invalid = Code::INVALID_OPTIONS;
    for (name, settings) in engines.iter().take(crate::fields::FIELDS_MAX) {
        let Some(settings) = settings.as_document() else {
            return Err(Error::bad_value(format!("'storageEngine.{name}' must be an object")));
        };
        ensure!(name == "wiredTiger", invalid, "unknown storage engine '{name}'");
        read_fields!(Fields::new("wiredTiger", settings).lenient(), {
            "configString" => text: Option<&str>,
        });
        let is_alone = settings.len() == usize::from(text.is_some());
        ensure!(is_alone, invalid, "'wiredTiger' has only the option 'configString'");
        let has_null = text.is_some_and(|text| text.contains('\0'));
        ensure!(!has_null, Code::FAILED_TO_PARSE, "'configString' cannot contain a null byte");
    }
    Ok(())
}
