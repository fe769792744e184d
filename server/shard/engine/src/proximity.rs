//! Plans a `$near` that needs only its nearest matches.
//!
//! It searches ever larger circles until one has enough matches. The distance of the last that is needed
//! then bounds the scan of the query, which must read at the same time.

use crate::{execution::Execution, failure::Result, legs::Legs};
use millpond_bson::Document;
use millpond_query::plan::{Access, Available};
use millpond_resources::evaluator::{Movable, Parsed};
use millpond_shard::{CommitTime, planning::Selection};
use std::collections::BTreeSet;

/// With a higher limit, the query reads all of its matches.
const LIMIT_MAX: u64 = 10_000;
/// The factors by which a circle grows: while it is empty, and while it has too few matches.
const EMPTY_GROWTH: f64 = 8.0;
const GROWTH: f64 = 2.0;

/// Returns a scan that has the `limit` nearest matches at `time`.
pub(crate) async fn plan<S: Selection + Parsed>(
    shard: &Execution<'_>,
    it: &mut Movable<S>,
    indexes: &[Available],
    limit: u64,
    time: CommitTime,
) -> Result<Access> {
    let reaches = it.query().filter.near().map(|(_, near)| near.reaches());
    let (mut reach, end) =
        reaches.filter(|_| limit <= LIMIT_MAX).map_or((0.0, 0.0), |it| it.into_inner());
    while reach < end {
        let access = within(shard, it, indexes, reach).await?;
        let distances = distances(shard, it, access, limit as usize, time).await?;
        if let Some(last) = distances.get(limit.saturating_sub(1) as usize) {
            return within(shard, it, indexes, *last).await;
        }
        reach *= if distances.is_empty() { EMPTY_GROWTH } else { GROWTH };
    }
    within(shard, it, indexes, f64::INFINITY).await
}

async fn within<S: Selection + Parsed>(
    shard: &Execution<'_>,
    it: &mut Movable<S>,
    indexes: &[Available],
    reach: f64,
) -> Result<Access> {
    let plan = |it: &mut S, (indexes, reach): &(Vec<Available>, f64)| {
        it.query().by_distance(indexes, *reach)
    };
    Ok(shard.evaluator.apply(it, &(indexes.to_vec(), reach), plan).await?)
}

/// Returns the ascending distances of some different matches of a scan: of all, or of many more than
/// `limit`.
async fn distances<S: Selection + Parsed>(
    shard: &Execution<'_>,
    it: &mut Movable<S>,
    access: Access,
    limit: usize,
    time: CommitTime,
) -> Result<Vec<f64>> {
    let (is_covered, mut distances, mut ids) = (access.covers_filter, Vec::new(), BTreeSet::new());
    let mut legs = Legs::open(shard, access, time, limit).await?;
    while ids.len() < 16 * limit
        && let Some(mut found) = legs.next().await?
    {
        if found.is_excluded || ids.contains(&found.id[..]) {
            continue;
        }
        let version = match is_covered.then(|| found.copy()).flatten() {
            Some(copy) => copy,
            None => legs.reader().fetch(&mut found).await?,
        };
        let (document, _memory) = shard.examine(&version).await?;
        if let Some(distance) = shard.evaluator.apply(it, &document, measure).await? {
            ids.insert(found.id.to_vec());
            distances.push(distance);
        }
    }
    distances.sort_by(f64::total_cmp);
    Ok(distances)
}

fn measure<S: Selection>(it: &mut S, document: &Document) -> millpond_query::Result<Option<f64>> {
    let query = it.query();
    match query.filter.matches(document, query.context)? {
        true => query.filter.distance(document, query.context),
        false => Ok(None),
    }
}
