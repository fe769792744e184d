//! The buckets in which MongoDB stores and dumps a time series.
//!
//! ```text
//!   {_id, control: {version, min: {FIELD: value}, max: {..}}, meta, data: {FIELD: column}}
//! ```
//!
//! In version 1 a column is a document from the numbers of measurements to values. In the later ones
//! it is [compressed](column).

mod column;

use crate::ensure;
use millpond_bson::{
    DOCUMENT_BYTES_MAX, Document, DocumentBuilder, DocumentRef, Value, ValueRef, doc,
};
use millpond_query::{Code, Error, Result};

/// MongoDB's buckets have at most a thousand by default.
const MEASUREMENTS_MAX: usize = 100_000;
/// The most values in the compressed columns of a bucket.
const VALUES_MAX: usize = 2 << 20;

fn invalid(why: &str) -> Error {
    Error::bad_value(format!("a bucket of a time series is invalid: {why}"))
}

/// Returns the stage that makes a bucket of each measurement. `option` is `timeseries`.
#[must_use]
pub fn packing_stage(option: DocumentRef<'_>) -> Document {
    let (time, meta) = (option.get("timeField"), option.get("metaField"));
    let rounding_s = match option.get("granularity").and_then(ValueRef::as_str) {
        Some("hours") => 86_400,
        Some("minutes") => 3_600,
        _ => option.get("bucketRoundingSeconds").and_then(ValueRef::as_i64).unwrap_or(60),
    };
    let field = |name| doc! {"$getField": {"$literal": name}};
    let with_values = |value: Value| {
        doc! {"$arrayToObject": {"$map": {"input": "$$fields", "in": {"k": "$$this.k", "v": value}}}}
    };
    // The `_id` begins with the rounded time in seconds, and goes on at random.
    let digit = |value: Document| doc! {"$substrBytes": ["0123456789abcdef", {"$toInt": {"$floor": value}}, 1]};
    let seconds =
        doc! {"$mod": [{"$add": [{"$mod": ["$$start", 1_i64 << 32]}, 1_i64 << 32]}, 1_i64 << 32]};
    let of_time = (0..8)
        .rev()
        .map(|place| digit(doc! {"$mod": [{"$divide": [&seconds, 1_i64 << (4 * place)]}, 16]}));
    let digits = Vec::from_iter(
        of_time.chain((0..16).map(|_| digit(doc! {"$multiply": [{"$rand": {}}, 16]}))),
    );
    let rounded =
        doc! {"k": {"$literal": time}, "v": {"$toDate": {"$multiply": ["$$start", 1000]}}};
    let mut bucket = DocumentBuilder::new();
    bucket.append("_id", doc! {"$toObjectId": {"$concat": digits}});
    let minimum = doc! {"$arrayToObject": {"$concatArrays": ["$$fields", [rounded]]}};
    bucket.append(
        "control",
        doc! {"version": {"$literal": 1}, "min": minimum, "max": {"$arrayToObject": "$$fields"}},
    );
    bucket.append_some("meta", meta.map(|name| field(Some(name))));
    bucket.append("data", with_values(doc! {"0": "$$this.v"}.into()));
    let periods = doc! {"$floor": {"$divide": [{"$toLong": field(time)}, 1000 * rounding_s]}};
    let variables = doc! {
        "fields": {"$filter": {"input": {"$objectToArray": "$$ROOT"}, "cond": {"$ne": ["$$this.k", {"$literal": meta}]}}},
        "start": {"$multiply": [{"$toLong": periods}, rounding_s]},
    };
    doc! {"$replaceWith": {"$let": {"vars": variables, "in": bucket.finish()}}}
}

/// Returns the measurements of a bucket. `option` is `timeseries`.
pub fn unpack(bucket: DocumentRef<'_>, option: DocumentRef<'_>) -> Result<Vec<Document>> {
    let data = bucket
        .get("data")
        .and_then(ValueRef::as_document)
        .ok_or_else(|| invalid("it has no data"))?;
    let meta = option.get("metaField").and_then(ValueRef::as_str).zip(bucket.get("meta"));
    let (mut all, mut bytes, mut steps) = (Vec::<DocumentBuilder>::new(), 0, VALUES_MAX);
    for (name, values) in data {
        let mut add = |index: usize, value: ValueRef<'_>| {
            ensure!(
                index < MEASUREMENTS_MAX,
                Code::BAD_VALUE,
                "a bucket has too many measurements"
            );
            while all.len() <= index {
                let mut measurement = DocumentBuilder::new();
                measurement.extend(meta);
                bytes += measurement.byte_len();
                ensure!(
                    bytes <= 4 * DOCUMENT_BYTES_MAX,
                    Code::BSON_OBJECT_TOO_LARGE,
                    "a bucket is too large"
                );
                all.push(measurement);
            }
            bytes += name.len() + value.byte_len();
            ensure!(
                bytes <= 4 * DOCUMENT_BYTES_MAX,
                Code::BSON_OBJECT_TOO_LARGE,
                "a bucket is too large"
            );
            all[index].append(name, value);
            Ok(())
        };
        match values {
            ValueRef::Document(values) => values.iter().try_for_each(|(index, value)| {
                add(
                    index.to_str_lossy().parse().map_err(|_| invalid("a position is no number"))?,
                    value,
                )
            })?,
            _ => column::decode(
                values.as_binary().ok_or_else(|| invalid("a column has another type"))?,
                &mut steps,
                &mut add,
            )?,
        }
    }
    Ok(all.into_iter().map(DocumentBuilder::finish).collect())
}
