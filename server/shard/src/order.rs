//! The records by which the log of a partition goes on after its shard was sealed.
//!
//! The changes are then in the logs of other shards. An *order record* gives some of them the next
//! offsets of the partition, as *runs*. It is alone in its batch, which spans these offsets, and has
//! the last of them. Its time is that of its last change, and all changes up to that time are ordered.
//!
//! ```text
//!   value: {v: | shard | offset | count | ... }     varints
//! ```
//!
//! The offset of a run counts from the end of the previous run of its shard in the record, or from 0.
//! It is signed (zigzag), because a transaction may be logged after changes that it precedes.

use crate::{
    error::Malformed,
    record::{Change, ChangeKind},
    time::CommitTime,
};
use bytes::Bytes;
use millpond_batch::{DecompressLimits, Header, records};
use millpond_bson::{ValueRef, doc};
use millpond_runtime::Offset;
use prost::encoding::{decode_varint, encode_varint};
use std::collections::BTreeMap;

/// The most offsets that one record spans: the limit of a batch.
pub const OFFSETS_MAX: u64 = i32::MAX as u64;
/// The key of an order record. No `_id` has it.
const KEY: &[u8] = b"\0order";

/// Consecutive offsets of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// The number of the shard.
    pub shard: u32,
    /// The first offset in the shard's log.
    pub first: Offset,
    /// The number of offsets; at least 1.
    pub count: u64,
}

/// Returns the number of offsets in some runs.
#[must_use]
pub fn span(runs: &[Run]) -> u64 {
    runs.iter().fold(0, |sum, run| sum.saturating_add(run.count))
}

/// Returns the order record with these runs.
#[must_use]
pub fn record(runs: &[Run], time: CommitTime) -> Change {
    let (mut bytes, mut ends) = (Vec::new(), BTreeMap::new());
    for &Run { shard, first, count } in runs {
        let previous_end = ends.insert(shard, first.0 + count).unwrap_or(0);
        let step = first.0.wrapping_sub(previous_end) as i64;
        for number in [shard.into(), (step << 1 ^ step >> 63) as u64, count] {
            encode_varint(number, &mut bytes);
        }
    }
    let document = Some(doc! {"v": ValueRef::Binary { subtype: 0, bytes: &bytes }});
    Change { document, time, ..Change::new(ChangeKind::Order, Bytes::from_static(KEY)) }
}

/// Returns the runs of an order record.
pub fn runs_of(record: &Change) -> Result<Vec<Run>, Malformed> {
    let decode = || {
        let mut bytes = record.document.as_ref()?.get("v")?.as_binary()?;
        let (mut runs, mut ends) = (Vec::new(), BTreeMap::<u32, u64>::new());
        while !bytes.is_empty() {
            let [shard, skipped, count] = [(); 3].map(|()| decode_varint(&mut bytes).ok());
            let (shard, count) = (u32::try_from(shard?).ok()?, count.filter(|it| *it > 0)?);
            let end = ends.entry(shard).or_default();
            let step = skipped.map(|it| (it >> 1) as i64 ^ -((it & 1) as i64))?;
            let first = Offset(end.checked_add_signed(step)?);
            *end = first.0.checked_add(count)?;
            runs.push(Run { shard, first, count });
        }
        Some(runs).filter(|runs| span(runs) <= OFFSETS_MAX)
    };
    decode().ok_or(Malformed("order record"))
}

/// Returns the first offset and the runs of a stored batch, if that has an order record.
pub fn of_batch(batch: &Bytes) -> Result<Option<(Offset, Vec<Run>)>, Malformed> {
    if Header::parse(batch).map_err(|_| Malformed("batch"))?.count != 1 {
        return Ok(None);
    }
    let mut all = records(batch, DecompressLimits::default()).map_err(|_| Malformed("batch"))?;
    let only = all.next().transpose().map_err(|_| Malformed("record"))?;
    let Some(record) = only.filter(|it| it.key.as_deref() == Some(KEY)) else { return Ok(None) };
    let runs = runs_of(&Change::decode(&record)?)?;
    let first = record.offset.saturating_add(1).checked_sub(span(&runs));
    Ok(Some((Offset(first.ok_or(Malformed("order record"))?), runs)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn runs_survive_their_encoding(steps in prop::collection::vec((0..4u32, 0..1u64 << 40, 1..9999u64), 0..50)) {
            let runs = Vec::from_iter(steps.into_iter().map(|(shard, first, count)| Run { shard, first: Offset(first), count }));
            prop_assert_eq!(runs_of(&record(&runs, CommitTime(1))), Ok(runs));
        }
    }
}
