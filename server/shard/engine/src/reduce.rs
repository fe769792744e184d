//! Passes a page of a scan through the first stages of its query: a sort with a limit, or a group.
//!
//! The page ends when the stages hold its size limit, so it may cover many pages of a plain scan.

use crate::{execution::Execution, failure::Result, read};
use millpond_bson::{Array, Document};
use millpond_query::{Code, Collator, Context, Error, Pipeline, pipeline::Step};
use millpond_resources::{Activity, Charge, bytes_of, evaluator::Movable};
use millpond_runtime::Rt;
use millpond_shard::{ReadConcern, Reduction, Response, Scan, Scanned, entry::detach_inline};

/// Size of the plain pages that feed the stages.
const INPUT_BYTES_MAX: u32 = 128 << 10;
/// Plain pages, and documents examined, after which the page ends.
const INPUTS_MAX: usize = 256;
const EXAMINED_MAX: u64 = 100_000;
/// Memory of the stages at which the query fails. Their results must fit into one response.
const STAGES_BYTES_MAX: usize = 17 << 20;

/// Reads one page, and returns the results of the reduction in place of its documents.
pub(crate) async fn reduce(
    shard: &Execution<'_>,
    mut scan: Scan,
    reduction: Reduction,
) -> Result<Response> {
    let (mut stages, mut page) = (Stages::parse(shard, reduction).await?, Scanned::default());
    let held_max = scan.bytes_max.min(1 << 20) as usize;
    (scan.documents_max, scan.bytes_max) = (1024, scan.bytes_max.min(INPUT_BYTES_MAX));
    for _ in 0..INPUTS_MAX {
        let Response::Scanned(mut input) = read::scan(shard, scan.clone()).await? else {
            unreachable!("a scan returns a page")
        };
        for document in input.documents.drain(..) {
            stages.pipeline.push(detach_inline(document));
        }
        stages.run().await?;
        let (examined, keys) = (page.examined + input.examined, page.keys + input.keys);
        page = Scanned { examined, keys, ..input };
        if page.resume_after.is_none()
            || examined.max(keys) >= EXAMINED_MAX
            || stages.held() >= held_max
        {
            break;
        }
        scan.resume_after.clone_from(&page.resume_after);
        scan.concern = match scan.concern {
            ReadConcern::Snapshot | ReadConcern::At(_) => ReadConcern::At(page.time),
            _ => ReadConcern::Committed,
        };
    }
    stages.pipeline.finish();
    stages.run().await?;
    Ok(Response::Scanned(Scanned { documents: stages.results, ..page }))
}

/// A running reduction, and its memory.
struct Stages<'a> {
    shard: &'a Execution<'a>,
    pipeline: Movable<Pipeline>,
    results: Vec<Document>,
    results_bytes: usize,
    charge: Charge,
}

impl<'a> Stages<'a> {
    async fn parse(shard: &'a Execution<'a>, reduction: Reduction) -> Result<Self> {
        let Reduction { stages, collation, now_ms } = reduction;
        let (stages, time, seed) = (Array::from_iter(stages), shard.now(), shard.rt().rand());
        let parse = move |effort| {
            let collator = collation.as_ref().map(Collator::parse).transpose()?.flatten();
            let context = Context::new(now_ms, time.into(), seed).with_collator(collator);
            context.set_effort(effort);
            Pipeline::parse(stages.view(), context)
        };
        let mut pipeline = Movable::new(shard.evaluator.parse(parse).await?);
        pipeline.set_memory_limit(STAGES_BYTES_MAX);
        let charge = shard.host.query_memory();
        Ok(Self { shard, pipeline, results: Vec::new(), results_bytes: 0, charge })
    }

    /// Memory of what the stages have kept of their input.
    fn held(&self) -> usize {
        let parsed = self.pipeline.context().reserved_bytes();
        self.pipeline.memory_bytes().saturating_sub(parsed) + self.results_bytes
    }

    /// Works until the stages need input or have ended.
    async fn run(&mut self) -> Result<()> {
        loop {
            let bytes = self.pipeline.memory_bytes() + self.results_bytes;
            self.charge.resize(bytes, Activity::Running)?;
            self.shard.rt().yield_if_needed().await;
            match self.shard.evaluator.apply(&mut self.pipeline, &(), |all, ()| all.step()).await? {
                Step::Document(result) if self.results_bytes <= STAGES_BYTES_MAX => {
                    self.results_bytes += bytes_of(&result);
                    self.results.push(result);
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
