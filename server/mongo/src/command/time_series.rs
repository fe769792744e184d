//! The option `timeseries`. Measurements are stored as plain documents, so the settings of buckets
//! are only validated and stored.

use crate::{
    ensure,
    fields::{Argument, Field, Fields, read_fields, to_integer},
};
use millpond_bson::{
    Array, ArrayRef, Document, DocumentBuilder, DocumentRef, Number, ValueRef, doc,
};
use millpond_query::{Code, Error, Result};

/// Each granularity with the span and the rounding of its buckets, in seconds.
const GRANULARITIES: [(&str, i32, i32); 3] =
    [("seconds", 3600, 60), ("minutes", 86_400, 3600), ("hours", 2_592_000, 86_400)];
const SPAN_SECONDS_MAX: i64 = 365 * 86_400;
const INVALID: Code = Code::INVALID_OPTIONS;

/// The validated option of `create`, as it is stored.
pub(super) struct TimeSeries(pub(super) Document);

impl<'a> Argument<'a> for TimeSeries {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        read_fields!(field.nested(value)?, {
            "timeField" => time: &str,
            "metaField" => meta: Option<&str>,
            "granularity" => granularity: Option<&str>,
            "bucketMaxSpanSeconds" => span: Option<Seconds>,
            "bucketRoundingSeconds" => rounding: Option<Seconds>,
        });
        for name in [time].into_iter().chain(meta) {
            ensure!(!name.contains('\0'), Code::BAD_VALUE, "a field's name has a null byte");
            ensure!(!name.contains('.'), INVALID, "'{name}' must be a top-level field");
        }
        let is_distinct = meta.is_none_or(|meta| meta != time && meta != "_id");
        ensure!(is_distinct, INVALID, "'metaField' cannot be the timeField or _id");
        let buckets = Buckets::new(granularity, span, rounding)?;
        Ok(Self(buckets.unwrap_or(Buckets::DEFAULT).describe(time.into(), meta.map(Into::into))))
    }
}

/// Returns a copy of a pipeline in which the option of a final `$out` is as `create` stores it.
pub(super) fn normalize_out(stages: ArrayRef<'_>) -> Result<Array> {
    let last = stages.iter().last().and_then(ValueRef::as_document).filter(|it| it.len() == 1);
    let out = last.and_then(|stage| stage.get("$out")?.as_document()).unwrap_or_default();
    let Some(option @ ValueRef::Document(_)) = out.get("timeseries") else {
        return Ok(stages.to_array().detach());
    };
    let TimeSeries(stored) = Fields::new("$out", out).field("timeseries").read(Some(option))?;
    let mut normal = DocumentBuilder::new();
    for (name, value) in out {
        normal.append(name, if name == "timeseries" { (&stored).into() } else { value });
    }
    let last = doc! {"$out": normal.finish()};
    Ok(stages.iter().take(stages.len() - 1).chain([(&last).into()]).collect())
}

/// The option of `collMod`.
pub(super) struct Rebucketing(Option<Buckets>);

impl<'a> Argument<'a> for Rebucketing {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        read_fields!(field.nested(value)?, {
            "granularity" => granularity: Option<&str>,
            "bucketMaxSpanSeconds" => span: Option<Seconds>,
            "bucketRoundingSeconds" => rounding: Option<Seconds>,
        });
        Buckets::new(granularity, span, rounding).map(Self)
    }
}

impl Rebucketing {
    /// Returns the stored option `old` with the new buckets, which must not be smaller.
    pub(super) fn apply(&self, old: DocumentRef<'_>) -> Result<Document> {
        let (Some(new), Some(time)) = (self.0, old.get("timeField")) else {
            return Ok(old.to_document());
        };
        let seconds = |name| old.get(name).and_then(ValueRef::as_i32).map(Seconds);
        let present = Buckets::new(
            old.get("granularity").and_then(ValueRef::as_str),
            seconds("bucketMaxSpanSeconds"),
            seconds("bucketRoundingSeconds"),
        )?;
        let grows = present.is_none_or(|old| new.span >= old.span && new.rounding >= old.rounding);
        ensure!(grows, INVALID, "the buckets of a time series cannot become smaller");
        Ok(new.describe(time, old.get("metaField")))
    }
}

#[derive(Clone, Copy)]
struct Buckets {
    granularity: Option<&'static str>,
    span: i32,
    rounding: i32,
}

impl Buckets {
    const DEFAULT: Self = Self::of(GRANULARITIES[0]);

    const fn of((name, span, rounding): (&'static str, i32, i32)) -> Self {
        Self { granularity: Some(name), span, rounding }
    }

    fn new(
        granularity: Option<&str>,
        span: Option<Seconds>,
        rounding: Option<Seconds>,
    ) -> Result<Option<Self>> {
        let (span, rounding) = (span.map(|it| it.0), rounding.map(|it| it.0));
        let Some(name) = granularity else {
            let message = "'bucketMaxSpanSeconds' and 'bucketRoundingSeconds' must be equal";
            ensure!(span == rounding, INVALID, "{message}");
            return Ok(span.map(|span| Self { granularity: None, span, rounding: span }));
        };
        let known = GRANULARITIES.into_iter().find(|(known, ..)| *known == name).map(Self::of);
        let buckets = known
            .ok_or_else(|| Error::bad_value("'granularity' must be seconds, minutes or hours"))?;
        let agrees = rounding.is_none() && span.is_none_or(|span| span == buckets.span);
        ensure!(agrees, INVALID, "give either 'granularity' or the seconds of buckets");
        Ok(Some(buckets))
    }

    fn describe(self, time: ValueRef<'_>, meta: Option<ValueRef<'_>>) -> Document {
        let mut option = DocumentBuilder::new();
        option.append("timeField", time).append_some("metaField", meta);
        match self.granularity {
            Some(name) => option.append("granularity", name),
            None => option.append("bucketRoundingSeconds", self.rounding),
        };
        option.append("bucketMaxSpanSeconds", self.span);
        option.finish()
    }
}

struct Seconds(i32);

impl<'a> Argument<'a> for Seconds {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        let seconds = to_integer(Number::read(field, value)?);
        let is_valid = (1..=SPAN_SECONDS_MAX).contains(&seconds);
        ensure!(is_valid, Code::BAD_VALUE, "{field} must be from 1 to {SPAN_SECONDS_MAX}");
        Ok(Self(seconds as i32))
    }
}
