//! `system.buckets.NAME`: a time series in the form in which MongoDB's tools dump and restore it.
//! Millpond stores measurements as plain documents, so buckets are made and taken apart here.

use super::call::{Call, Result, compute, not_found};
use millpond_bson::{Array, ArrayRef, Document, DocumentRef, ValueRef, doc};
use millpond_metadata::{
    catalog::Namespace,
    security::acl::Operation::{Read, Write},
};
use millpond_mongo::{bucket, command::write::Writes};
use millpond_query::{Code, Error};
use millpond_router::{Query, ReadOptions, options_of};
use millpond_runtime::Rt;
use millpond_shard::Statement;

/// The measurements of several buckets are written together, up to this size.
const WRITE_BYTES: usize = 1 << 20;

/// Returns the time series whose buckets have this name.
pub(super) fn series_of(buckets: &Namespace) -> Option<Namespace> {
    Namespace::new(buckets.database(), buckets.collection().strip_prefix("system.buckets.")?).ok()
}

/// Returns the option `timeseries` of a collection, if it has that.
pub(super) async fn option_of(call: &Call<'_>, series: &Namespace) -> Result<Option<Document>> {
    let options = call.documents().metadata().collection(series).await?.map(|it| options_of(&it));
    Ok(options.and_then(|it| {
        it.get("timeseries").and_then(ValueRef::as_document).map(DocumentRef::to_document)
    }))
}

/// Plans an aggregation of buckets, if the name is that of the buckets of a time series.
pub(super) async fn plan(
    call: &Call<'_>,
    buckets: &Namespace,
    stages: ArrayRef<'_>,
) -> Result<Option<Query>> {
    let Some(series) = series_of(buckets) else { return Ok(None) };
    call.authorize(&[Read], &series)?;
    let Some(option) = option_of(call, &series).await? else { return Ok(None) };
    let (pack, options) = (bucket::packing_stage(option.view()), ReadOptions::default());
    let stages: Array = [ValueRef::from(&pack)].into_iter().chain(stages).collect();
    let queries = call.documents().queries();
    queries.aggregate(series.database(), Some(&series), stages.view(), &options).await.map(Some)
}

/// Inserts the measurements of buckets.
pub(super) async fn insert(call: &Call<'_>, series: &Namespace, writes: Writes) -> Result {
    call.authorize(&[Write], series)?;
    let option = option_of(call, series).await?.ok_or_else(|| not_found(series))?;
    let (count, mut statements, mut bytes) = (writes.operations.len(), Vec::new(), 0);
    for (number, operation) in (1..).zip(writes.operations) {
        let Statement::Insert(packed) = operation.statement else { continue };
        // A short bucket can have many measurements.
        let (option, work) = (option.clone(), usize::MAX);
        let unpack = move || bucket::unpack(packed.view(), option.view());
        for measurement in compute(call.rt(), work, unpack).await?? {
            bytes += measurement.byte_len();
            statements.push(Statement::Insert(measurement));
        }
        if bytes >= WRITE_BYTES || number == count {
            let statements = std::mem::take(&mut statements);
            let write =
                millpond_shard::Write { statements, keep_empty_timestamps: true, ..<_>::default() };
            let written = call.documents().writes().write(series, write, false).await?;
            if let Some(error) = written.outcomes.into_iter().find_map(|it| it.error) {
                // Tools ignore duplicate keys, but MongoDB's measurements may share an `_id`.
                let message = format!("a measurement of {series} was refused: {}", error.message);
                return Err(Error::new(Code::OPERATION_FAILED, message).into());
            }
            bytes = 0;
        }
        call.rt().yield_if_needed().await;
    }
    Ok(doc! {"n": count as i32}.into())
}
