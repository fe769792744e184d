//! The shard's part of a `$vectorSearch`: a plan that reads exactly the shard's best documents.
//!
//! The scan of the index gives candidates by their approximate scores. Their documents then give
//! the exact scores. An exact search takes all documents as candidates.

use crate::{execution::Execution, failure::Result, planner::Choice, reader::Reader};
use bytes::Bytes;
use millpond_bson::{Document, doc, key::Direction};
use millpond_query::{
    Code, Context, Error, KeyRange,
    plan::{Access, Leg},
    vector::{Candidates, VectorSearch},
};
use millpond_resources::evaluator::Movable;
use millpond_shard::{CommitTime, PlanRequest, planning::parse_vector_search};

/// The rows of the first page that a scan reads from the store.
const ROWS_EXPECTED: usize = 1024;

type Search = Movable<(VectorSearch, Context)>;

/// Plans the `$vectorSearch` with the argument `spec`, for a read at `time`.
pub(crate) async fn plan(
    shard: &Execution<'_>,
    request: &PlanRequest,
    spec: Document,
    time: CommitTime,
) -> Result<Choice> {
    let (collation, indexes) = (request.collation.clone(), shard.search_indexes().await?);
    let parse =
        move |effort| parse_vector_search(&spec, collation.as_ref(), indexes.clone(), effort);
    let dropped = || Error::new(Code::QUERY_PLAN_KILLED, "the query's index was dropped");
    let mut search = Movable::new(shard.evaluator.parse(parse).await?.ok_or_else(dropped)?);
    let name = parsed(&search).index().to_owned();
    let set = shard.indexes().await?;
    let (definition, _) = set.iter().find(|(it, _)| it.index.name() == name).ok_or_else(dropped)?;

    let (mut ranges, mut stage) = (vec![KeyRange::all()], doc! {"stage": "COLLSCAN"});
    if let Some(candidates) = parsed(&search).candidates() {
        let leg = Leg::new(Some(definition.id), ranges);
        ranges = scan_index(shard, &mut search, leg, time, candidates).await?;
        stage = doc! {"stage": "VECTOR_SCAN", "indexName": name, "candidates": ranges.len() as i32};
    }
    if let Some(best) = parsed(&search).best() {
        ranges = rank_exactly(shard, &mut search, Leg::new(None, ranges), time, best).await?;
    }
    let plans =
        Vec::from_iter(request.explains.then(|| doc! {"stage": "FETCH", "inputStage": stage}));
    Ok(Choice { access: Access::of_ids(ranges, Direction::Ascending), plans })
}

fn parsed(search: &(VectorSearch, Context)) -> &VectorSearch {
    &search.0
}

async fn scan_index(
    shard: &Execution<'_>,
    search: &mut Search,
    entries: Leg,
    time: CommitTime,
    mut candidates: Candidates,
) -> Result<Vec<KeyRange>> {
    let estimate = |(search, context): &mut (VectorSearch, Context), value: &Bytes| {
        search.estimate(value, context)
    };
    let mut reader =
        Reader::open(shard, entries, Direction::Ascending, time, ROWS_EXPECTED).await?;
    while let Some(found) = reader.next().await? {
        if let Some(score) = shard.evaluator.apply(search, &found.value, estimate).await? {
            candidates.offer(score, &found.id)?;
        }
    }
    Ok(candidates.into_ranges())
}

async fn rank_exactly(
    shard: &Execution<'_>,
    search: &mut Search,
    documents: Leg,
    time: CommitTime,
    mut best: Candidates,
) -> Result<Vec<KeyRange>> {
    let score = |(search, context): &mut (VectorSearch, Context), document: &Document| {
        search.score(document, context)
    };
    let mut reader =
        Reader::open(shard, documents, Direction::Ascending, time, ROWS_EXPECTED).await?;
    while let Some(mut found) = reader.next().await? {
        let version = reader.fetch(&mut found).await?;
        let (document, _memory) = shard.examine(&version).await?;
        if let Some(score) = shard.evaluator.apply(search, &document, score).await? {
            best.offer(score, &found.id)?;
        }
    }
    Ok(best.into_ranges())
}
