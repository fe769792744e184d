//! Passes a page of a scan through the stages that its query has given to the shard.
//!
//! A filter runs on the store's pages while they are read. A sort with a limit, or a group, then
//! takes the matches, and copies what it keeps. Its page ends when it holds the size limit, so that
//! may cover many pages of a plain scan.

use crate::{execution::Execution, failure::Result, page_filter::PAGE_NS, read};
use millpond_bson::Document;
use millpond_query::{
    Code, Error,
    pipeline::{ShardPipeline, ShardStages, Step},
};
use millpond_resources::{Activity, Charge, bytes_of, evaluator::Movable};
use millpond_runtime::Rt;
use millpond_shard::{ReadConcern, Scan, Scanned};

/// Size of the plain pages that feed the stages.
const INPUT_BYTES_MAX: u32 = 128 << 10;
/// Plain pages, and documents examined, after which the page ends.
const INPUTS_MAX: usize = 1024;
const EXAMINED_MAX: u64 = 1 << 20;
/// Memory of the stages at which the query fails. Their results must fit into one response.
const STAGES_BYTES_MAX: usize = 17 << 20;
/// Memory of a page that counts as part of its request, as that of a plain page does.
const UNCHARGED_BYTES_MAX: usize = 2 << 20;
/// Groups may exceed the size limit by this factor. They take several times the size of their results,
/// and a page that ends before its keys repeat has reduced nothing.
const GROUPS_GROWTH: usize = 11;

/// Reads one page, and returns the results of the stages in place of its documents.
pub(crate) async fn scan(
    shard: &Execution<'_>,
    scan: Scan,
    request: ShardStages,
) -> Result<Scanned> {
    let cached = shard.resources.stages.borrow_mut().take(&request);
    let (key, parsed) = match cached {
        Some(cached) => cached,
        None => parse(shard, request.detach()).await?,
    };
    let mut stages = Movable::new(parsed);
    let page = match stages.reduces() {
        true => Box::pin(reduce(shard, scan, &mut stages)).await?,
        false => read::scan(shard, scan, Some(&mut stages)).await?,
    };
    let stage_counts = stages.counts(page.documents.len());
    shard.resources.stages.borrow_mut().put(key, stages.into_inner());
    Ok(Scanned { stage_counts, ..page })
}

async fn parse(shard: &Execution<'_>, key: ShardStages) -> Result<(ShardStages, ShardPipeline)> {
    shard.resources.count(|counters| counters.stages_parsed += 1);
    let text = key.clone();
    Ok((key, shard.evaluator.parse(move |effort| ShardPipeline::parse(&text, effort)).await?))
}

async fn reduce(
    shard: &Execution<'_>,
    mut scan: Scan,
    stages: &mut Movable<ShardPipeline>,
) -> Result<Scanned> {
    let mut results = Results {
        documents: Vec::new(),
        bytes: 0,
        largest_input: 0,
        granted: 0,
        charge: shard.host.query_memory(),
    };
    let (mut page, held_max) = (Scanned::default(), scan.bytes_max.min(1 << 20) as usize);
    (scan.documents_max, scan.bytes_max) = (1024, scan.bytes_max.min(INPUT_BYTES_MAX));
    let deadline = shard.rt().mono() + PAGE_NS;
    for _ in 0..INPUTS_MAX {
        let mut input = read::scan(shard, scan.clone(), Some(stages)).await?;
        for document in input.documents.drain(..) {
            results.largest_input = results.largest_input.max(document.byte_len());
            stages.rest().push(document);
        }
        results.pull(shard, stages).await?;
        let (examined, keys) = (page.examined + input.examined, page.keys + input.keys);
        page = Scanned { examined, keys, ..input };
        let held = stages.rest().stage_bytes() + results.bytes;
        if held >= held_max && stages.needs_only_columns() {
            results.ask_for(GROUPS_GROWTH * held_max);
        }
        if page.resume_after.is_none()
            || examined.max(keys) >= EXAMINED_MAX
            || held >= held_max + results.granted
            || shard.rt().mono() >= deadline
        {
            break;
        }
        scan.resume_after.clone_from(&page.resume_after);
        scan.concern = match scan.concern {
            ReadConcern::Snapshot | ReadConcern::At(_) => ReadConcern::At(page.time),
            _ => ReadConcern::Committed,
        };
    }
    stages.rest().finish();
    results.pull(shard, stages).await?;
    Ok(Scanned { documents: results.documents, ..page })
}

/// The results of one page, and the memory of these and of the stages.
struct Results {
    documents: Vec<Document>,
    bytes: usize,
    /// The size of the largest document that the stages were given.
    largest_input: usize,
    /// The memory by which the page may exceed its size limit.
    granted: usize,
    charge: Charge,
}

impl Results {
    /// Lets the page hold up to so much further memory, as far as that is free.
    fn ask_for(&mut self, bytes: usize) {
        if self.granted == 0 {
            let bytes = bytes.min(self.charge.limit(Activity::Running) / 2);
            self.granted = self.charge.resize(bytes, Activity::Running).map_or(0, |()| bytes);
        }
    }

    /// Works until the stages need input or have ended.
    async fn pull(
        &mut self,
        shard: &Execution<'_>,
        stages: &mut Movable<ShardPipeline>,
    ) -> Result<()> {
        // A value is held as its key too, and the stages cannot spill it as a router does.
        let large_bytes = 2 * self.largest_input;
        stages.rest().set_memory_limit(STAGES_BYTES_MAX + large_bytes);
        loop {
            let bytes = stages.rest().memory_bytes() + self.bytes;
            let charged = bytes.saturating_sub(UNCHARGED_BYTES_MAX + large_bytes);
            self.charge.resize(charged.max(self.granted), Activity::Running)?;
            shard.rt().yield_if_needed().await;
            match shard.evaluator.apply(stages, &(), |all, ()| all.rest().step()).await? {
                Step::Document(result) if self.bytes <= STAGES_BYTES_MAX => {
                    self.bytes += bytes_of(&result);
                    self.documents.push(result);
                }
                Step::Yield => {}
                Step::NeedsInput | Step::Done => return Ok(()),
                _ => {
                    let message = "the partial results of a shard are too large";
                    return Err(Error::new(Code::EXCEEDED_MEMORY_LIMIT, message).into());
                }
            }
        }
    }
}
