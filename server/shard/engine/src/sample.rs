//! Draws documents at random without reading all of them.
//!
//! The log has the newest version of each document exactly once. So a random offset that holds one is
//! a uniform draw, and any other is drawn again (rejection sampling).

use crate::{
    execution::Execution,
    failure::{Result, of_log},
    planner::Choice,
};
use millpond_bson::{Document, doc, key, key::Direction};
use millpond_query::{KeyRange, plan::Access};
use millpond_runtime::{Offset, Rt};
use millpond_shard::CommitTime;
use std::collections::BTreeSet;

/// A draw costs about as much as a scan of so many documents.
const DOCUMENTS_PER_DRAW: u64 = 100;
/// The most draws of one request.
const DRAWS_MAX: u64 = 4096;

/// Returns a plan that reads at least `size` random documents; `None` if a scan costs less.
pub(crate) async fn plan(
    shard: &Execution<'_>,
    size: u64,
    time: CommitTime,
    explains: bool,
) -> Result<Option<Choice>> {
    let (storage, log, group) =
        (shard.replica.storage(), &shard.partition.log, shard.partition.group);
    let (state, start) = (storage.state(), log.start_offset(group).unwrap_or_default().0);
    let (documents, offsets) = (state.totals.documents, state.end.0.saturating_sub(start));
    // Some may be deleted before they are read.
    let wanted = size.saturating_add(size / 4 + 2);
    let draws = (documents / DOCUMENTS_PER_DRAW).min(DRAWS_MAX);
    if offsets == 0 || wanted.saturating_mul(2 * offsets.div_ceil(documents.max(1))) > draws {
        return Ok(None);
    }
    let (snapshot, mut ids) = (storage.pin(time)?, BTreeSet::new());
    for _ in 0..draws {
        let offset = Offset(start + shard.rt().rand() % offsets);
        let record = Box::pin(log.read_record(group, offset)).await.map_err(of_log)?;
        let document = record.and_then(|it| Document::from_bytes(it.value?).ok());
        let Some(id) = document.and_then(|it| Some(key::encode(it.get("_id")?))) else { continue };
        if storage.get(&id, snapshot.time()).await?.is_some_and(|it| it.offset == offset) {
            ids.insert(id);
        }
        if ids.len() as u64 == wanted {
            let access = Access::of_ids(
                ids.into_iter().map(KeyRange::point).collect(),
                Direction::Ascending,
            );
            let plans =
                Vec::from_iter(explains.then(|| doc! {"stage": "SAMPLE_FROM_RANDOM_CURSOR"}));
            return Ok(Some(Choice { access, plans }));
        }
    }
    Ok(None)
}
