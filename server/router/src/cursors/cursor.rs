//! A query in progress: its input, its pipeline, and the memory of both.

use super::{position::Position, scatter::Scatter, spill::SpillFile, stream::Stream};
use crate::{address::Address, address::ReadPreference, transaction::Transaction};
use millpond_bson::Document;
use millpond_metadata::catalog::Namespace;
use millpond_query::{
    Effort, Error, Pipeline,
    pipeline::{MergeOrder, PlanCounts, Step, Work},
    request::{Request, Requester, Response},
};
use millpond_resources::{Activity, Charge, bytes_of, evaluator::Evaluator};
use millpond_runtime::Nanos;
use millpond_shard::{CommitTime, ReadConcern, Scanned};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

/// Memory of an idle cursor without a pipeline, with its entry in the table.
const CURSOR_BYTES: usize = 1 << 10;
/// Memory of a pipeline, besides what grows with its specification.
const PIPELINE_BYTES: usize = 2 << 10;
/// A smaller document is copied out of its page or block, which it would otherwise keep alive.
const DETACH_BELOW_BYTES: usize = 1 << 20;
/// The memory with which a sort or a group can spill: a short run, or the merge of two.
pub(crate) const WORKING_BYTES: usize = 640 << 10;
/// What a sort keeps beyond its memory, because it needs buffers before spilling frees any.
const SPARE_BYTES: usize = 128 << 10;
/// From this size of a page on, the input of a query counts as large.
const LARGE_PAGE_BYTES: usize = 256 << 10;
/// Stages that hold less are not worth a temporary file.
const SPOOLED_BYTES_MIN: usize = 16 << 10;

/// Documents that do not come from a collection, such as the description of each collection.
pub struct List {
    documents: Box<dyn Iterator<Item = Document>>,
    retained_bytes: usize,
}

impl List {
    /// A list whose documents are made on demand, by an iterator that holds `retained_bytes`.
    pub fn lazy(
        documents: impl Iterator<Item = Document> + 'static,
        retained_bytes: usize,
    ) -> Self {
        Self { documents: Box::new(documents), retained_bytes }
    }
}

impl From<Vec<Document>> for List {
    fn from(documents: Vec<Document>) -> Self {
        let bytes = documents.iter().map(bytes_of).sum();
        Self::lazy(documents.into_iter(), bytes)
    }
}

/// Where the documents of a query come from.
#[expect(clippy::large_enum_variant, reason = "nearly all queries read a shard")]
pub(crate) enum Input {
    Nothing,
    List(List),
    Shard(Position),
    Shards(Box<Scatter>),
    Changes(Box<Stream>),
}

/// Where the subqueries of a pipeline run.
pub(crate) struct Scope {
    pub(crate) database: String,
    /// The collection to which the outermost pipeline merges its results.
    pub(crate) output: Option<Namespace>,
    /// In a read of a view: the collections that the caller's own stages join.
    pub(crate) joined_by_caller: Option<Vec<String>>,
}

/// A subquery that may have more results.
pub(crate) struct OpenSubquery {
    pub(crate) cursor: Box<Cursor>,
    /// Whether it reads its whole collection.
    pub(crate) is_scan: bool,
}

/// A query in progress.
pub(crate) struct Cursor {
    pub(crate) input: Input,
    /// The time that a snapshot read sees.
    pub(crate) snapshot: Option<CommitTime>,
    /// What remains of the first command's time limit.
    pub(crate) time_left: Option<Nanos>,
    /// The state that the command reads.
    pub(crate) concern: ReadConcern,
    /// The transaction whose own changes the later batches see.
    pub(crate) transaction: Option<Arc<Transaction>>,
    pub(crate) read_preference: Option<ReadPreference>,
    /// `None` without a pipeline.
    pub(crate) scope: Option<Box<Scope>>,
    pub(crate) subqueries: BTreeMap<Requester, OpenSubquery>,
    pub(crate) spill_file: Option<SpillFile>,
    /// Whether a `getMore` at the end of a capped collection or a change stream waits for more.
    pub(crate) awaits_data: bool,
    /// How the successors of its only shard would be merged, if the query relies on the order of the scan.
    pub(crate) order: Option<Box<MergeOrder>>,
    /// The protocol's description of the command that has opened it.
    pub(crate) origin: Option<Document>,
    /// `None` if the input is the result.
    pipeline: Option<Box<Pipeline>>,
    /// Memory of the pipeline that it does not report itself.
    parsed_bytes: usize,
    /// Results that precede those of the pipeline.
    ready: VecDeque<Document>,
    /// Memory of the last page, less that of the results since.
    page_bytes: usize,
    has_large_input: bool,
    /// The reads of all subqueries so far.
    subquery_work: Work,
    charge: Charge,
}

impl Cursor {
    /// A cursor that returns its input as it is.
    pub(crate) fn new(input: Input, charge: Charge) -> Self {
        Self {
            input,
            snapshot: None,
            time_left: None,
            concern: ReadConcern::default(),
            transaction: None,
            read_preference: None,
            scope: None,
            subqueries: BTreeMap::new(),
            spill_file: None,
            awaits_data: false,
            order: None,
            origin: None,
            pipeline: None,
            parsed_bytes: 0,
            ready: VecDeque::new(),
            page_bytes: 0,
            has_large_input: false,
            subquery_work: Work::default(),
            charge,
        }
    }

    /// Passes the input through a pipeline that was parsed from `spec_bytes` bytes.
    pub(crate) fn through(mut self, pipeline: Pipeline, spec_bytes: usize) -> Result<Self, Error> {
        self.parsed_bytes = PIPELINE_BYTES + spec_bytes;
        pipeline.context().set_effort(Effort::Brief);
        self.pipeline = Some(Box::new(pipeline));
        self.charge_running()?;
        Ok(self)
    }

    /// Replaces the cursor's empty charge.
    pub(crate) fn set_charge(&mut self, charge: Charge) {
        self.charge = charge;
    }

    /// Waits until the stages have the memory for a batch. A subquery does not wait, because its
    /// enclosing query is admitted.
    pub(crate) async fn admit(&mut self) {
        let needs_memory = |it: &&Pipeline| it.is_buffering() && it.context().nesting() == 0;
        if let Some(pipeline) = self.pipeline().filter(needs_memory) {
            let held = self.parsed_bytes + self.input_bytes() + pipeline.memory_bytes();
            let unused = WORKING_BYTES.saturating_sub(pipeline.stage_bytes());
            self.charge.admit(held + unused).await;
        }
        if self.has_large_input {
            self.charge.enlarge().await;
        }
    }

    /// Notes the size of a page. Returns false if the stages need more memory for it, and must be
    /// [admitted](Self::admit) again first.
    pub(crate) fn has_memory_for(&mut self, page_bytes: usize) -> bool {
        self.has_large_input |= page_bytes >= LARGE_PAGE_BYTES;
        !self.has_large_input || self.charge.try_enlarge()
    }

    /// Returns the memory of the stages, if other queries need it.
    pub(crate) fn scarce_bytes(&self) -> Option<usize> {
        let bytes = self.pipeline()?.stage_bytes();
        (bytes >= SPOOLED_BYTES_MIN && self.charge.is_scarce()).then_some(bytes)
    }

    /// Begins to move the remaining results to disk.
    pub(crate) fn spool(&mut self) {
        self.pipeline.iter_mut().for_each(|pipeline| pipeline.spool());
    }

    pub(crate) fn is_spooling(&self) -> bool {
        self.pipeline().is_some_and(Pipeline::is_spooling)
    }

    pub(crate) fn pipeline(&self) -> Option<&Pipeline> {
        self.pipeline.as_deref()
    }

    /// The position at the only shard, or at the first.
    pub(crate) fn position(&self) -> Option<&Position> {
        self.positions().next()
    }

    /// The position at each shard that the query reads.
    pub(crate) fn positions(&self) -> impl Iterator<Item = &Position> {
        let (one, several) = match &self.input {
            Input::Shard(position) => (Some(position), None),
            Input::Shards(scatter) => (None, Some(scatter.positions())),
            _ => (None, None),
        };
        one.into_iter().chain(several.into_iter().flatten())
    }

    /// The reads so far, with those of subqueries.
    pub(crate) fn work(&self) -> Work {
        let mut work = self.subquery_work;
        self.positions().for_each(|position| work += position.work());
        work
    }

    /// Counts the work of a subquery whose request is being executed.
    pub(crate) fn count_subqueries(&mut self, work: Work) {
        self.subquery_work += work;
        self.pipeline.iter_mut().for_each(|pipeline| pipeline.count_subqueries(work));
    }

    /// What each part of the plan has done so far.
    pub(crate) fn counts(&self) -> PlanCounts {
        let mut at_shard = Vec::new();
        self.positions().for_each(|position| position.add_stage_counts(&mut at_shard));
        let at_router = self.pipeline().map(Pipeline::counts).unwrap_or_default();
        PlanCounts { scan: self.work() - self.subquery_work, at_shard, at_router }
    }

    /// The latest time of any page; `None` before the first.
    pub(crate) fn time(&self) -> Option<CommitTime> {
        self.positions().filter_map(Position::time).max()
    }

    pub(crate) fn stream(&self) -> Option<&Stream> {
        if let Input::Changes(stream) = &self.input { Some(stream) } else { None }
    }

    /// For a change stream: the position behind `last`, the last result that was taken.
    pub(crate) fn resume_token(&self, last: Option<&Document>) -> Option<Document> {
        let stream = self.stream().filter(|stream| stream.oplog().is_none())?;
        let is_ahead = !self.ready.is_empty();
        let of_last = last.filter(|_| is_ahead).and_then(|it| it.get("_id")?.as_document());
        Some(of_last.map_or_else(|| stream.resume_token(), |it| it.to_document().detach()))
    }

    /// The full names of the collections that the caller joins or watches, and needs the right to
    /// read.
    pub(crate) fn foreign_namespaces(&self) -> Vec<String> {
        let Some(scope) = &self.scope else { return Vec::new() };
        let joined = self.foreign_collections().into_iter();
        let watched = self.stream().into_iter().flat_map(Stream::namespaces);
        joined.map(|name| format!("{}.{name}", scope.database)).chain(watched).collect()
    }

    /// The collections that the caller joins.
    pub(crate) fn foreign_collections(&self) -> Vec<String> {
        let own = self.scope.as_ref().and_then(|scope| scope.joined_by_caller.clone());
        own.or_else(|| self.pipeline().map(Pipeline::foreign_collections)).unwrap_or_default()
    }

    /// Whether the cursor stays open at the end of its collection.
    pub(crate) fn is_tail(&self) -> bool {
        self.position().is_some_and(Position::is_tail)
    }

    /// Computes the next result. [`Step::NeedsInput`] requests a page from the shard.
    pub(crate) fn step(&mut self) -> Result<Step, Error> {
        let ready = if self.is_spooling() { None } else { self.ready.pop_front() };
        let step = match (ready, &mut self.pipeline) {
            (Some(document), _) => Step::Document(document),
            (None, Some(pipeline)) => pipeline.step()?,
            (None, None) => Step::NeedsInput,
        };
        match &step {
            Step::Document(result) => {
                self.stream().map_or(Ok(()), |stream| stream.check_result(result))?;
                if let Some(fragments) = self.stream().and_then(|stream| stream.split(result)) {
                    fragments.into_iter().rev().for_each(|it| self.put_back(it));
                    return Ok(Step::Yield);
                }
                self.page_bytes = self.page_bytes.saturating_sub(bytes_of(result));
            }
            Step::NeedsInput => return self.pull_input(),
            Step::Request | Step::Yield | Step::Done => {}
        }
        Ok(step)
    }

    /// Returns the time of a snapshot read, which its first page decides.
    pub(crate) fn snapshot_read(&self) -> Option<CommitTime> {
        let planned = self.snapshot?;
        Some(self.position().and_then(Position::time).unwrap_or(planned))
    }

    /// Whether the next request is for a subquery, and not for the temporary file.
    pub(crate) fn requests_subquery(&self) -> bool {
        self.pipeline().is_some_and(Pipeline::requests_subquery)
    }

    /// Returns the I/O that [`Step::Request`] stands for.
    pub(crate) fn take_request(&mut self) -> Option<(Requester, Request)> {
        self.pipeline.as_mut()?.take_request()
    }

    /// Delivers the result of a request.
    pub(crate) fn respond(&mut self, to: Requester, response: Response) {
        if let Some(pipeline) = &mut self.pipeline {
            pipeline.respond(to, response);
        }
    }

    /// Repeats a step that was deferred. If this fails or is cancelled, the cursor is unusable.
    pub(crate) async fn step_on_pool(&mut self, evaluator: Evaluator<'_>) -> Result<(), Error> {
        self.charge_running()?;
        let mut pipeline = self.pipeline.take().expect("only a pipeline defers a step");
        pipeline.context().set_effort(Effort::Full);
        let (step, pipeline) = evaluator.on_pool(move || Ok((pipeline.step()?, pipeline))).await?;
        pipeline.context().set_effort(Effort::Brief);
        self.pipeline = Some(pipeline);
        // The pipeline reports its other states again.
        if let Step::Document(result) = step {
            self.ready.push_back(result);
        }
        Ok(())
    }

    fn pull_input(&mut self) -> Result<Step, Error> {
        self.page_bytes = 0;
        let next = match &mut self.input {
            Input::Shard(position) if !position.is_finished() => return Ok(Step::NeedsInput),
            Input::Shards(scatter) if !scatter.is_finished() => return Ok(Step::NeedsInput),
            Input::Changes(stream) if !stream.has_event() && !stream.is_invalidated() => {
                return Ok(Step::NeedsInput);
            }
            Input::Changes(stream) => stream.next_event()?,
            Input::List(list) => list.documents.next(),
            Input::Shard(_) | Input::Shards(_) | Input::Nothing => None,
        };
        match (&mut self.pipeline, next) {
            (None, next) => return Ok(next.map_or(Step::Done, Step::Document)),
            (Some(pipeline), Some(document)) => pipeline.push(document),
            (Some(pipeline), None) => pipeline.finish(),
        }
        Ok(Step::Yield)
    }

    /// Takes in the page that the position requested.
    pub(crate) fn push_page(&mut self, mut page: Scanned) {
        if let Input::Shards(scatter) = &mut self.input {
            scatter.advance();
        } else if let Input::Shard(position) = &mut self.input {
            position.advance(&page);
            position.remove_repeats(&mut page.documents);
        }
        let is_kept = self.pipeline.as_ref().is_none_or(|it| !it.keeps_no_input());
        for document in page.documents {
            self.page_bytes += bytes_of(&document);
            let is_small = document.byte_len() < DETACH_BELOW_BYTES;
            let document = if is_kept && is_small { document.detach() } else { document };
            match &mut self.pipeline {
                Some(pipeline) => pipeline.push(document),
                None => self.ready.push_back(document),
            }
        }
    }

    /// Begins a query again at other shards. It has no input yet, and a scan that has not begun.
    pub(crate) fn restart(&mut self, shards: &[Address], concern: ReadConcern) {
        let Some(model) = self.positions().find(|it| it.time().is_none()) else { return };
        let mut scatter =
            Scatter::new(shards.iter().map(|to| model.moved_to(*to, concern)).collect());
        let natural = MergeOrder::Natural(model.direction());
        scatter.set_order(match &self.input {
            Input::Shards(former) => former.order().clone(),
            _ => self.order.take().map_or(natural, |order| *order),
        });
        self.input = Input::Shards(Box::new(scatter));
    }

    /// Makes a result the next one again.
    pub(crate) fn put_back(&mut self, result: Document) {
        self.page_bytes += bytes_of(&result);
        self.ready.push_front(result);
    }

    /// Memory of the unprocessed input. While the cursor runs, its caller accounts for this.
    pub(crate) fn page_bytes(&self) -> usize {
        self.page_bytes
    }

    /// Charges what the pipeline holds, and limits it to what is available. Call it before awaits.
    pub(crate) fn charge_running(&mut self) -> Result<(), Error> {
        let fixed = self.parsed_bytes + self.input_bytes();
        let Some(pipeline) = &mut self.pipeline else { return Ok(()) };
        // What a sort has taken of the page is charged at once: after an await it might not fit.
        let unread = if self.charge.is_admitted() { pipeline.input_bytes() } else { usize::MAX };
        let bytes = fixed + pipeline.memory_bytes().saturating_sub(self.page_bytes.min(unread));
        let spare = if self.charge.is_admitted() { SPARE_BYTES } else { 0 };
        let limit = self.charge.allowance();
        self.charge.overdraw((bytes + spare).min(limit).max(bytes))?;
        let besides_stages = fixed + spare + pipeline.context().reserved_bytes();
        pipeline.set_memory_limit(limit.saturating_sub(besides_stages));
        Ok(())
    }

    /// Charges everything that the cursor keeps until its next batch.
    pub(crate) fn charge_idle(&mut self) -> Result<(), Error> {
        self.ready.shrink_to(2 * self.ready.len());
        self.spill_file.iter().for_each(SpillFile::rest);
        let unread = match &self.pipeline {
            Some(pipeline) => {
                pipeline.memory_bytes() + self.ready.iter().map(bytes_of).sum::<usize>()
            }
            None => self.page_bytes,
        };
        let origin = self.origin.as_ref().map_or(0, Document::byte_len);
        let bytes = CURSOR_BYTES + origin + self.parsed_bytes + self.input_bytes() + unread;
        self.charge.resize(bytes, Activity::Idle)
    }

    fn input_bytes(&self) -> usize {
        match &self.input {
            Input::Nothing => 0,
            Input::List(list) => list.retained_bytes,
            Input::Shard(position) => position.memory_bytes(),
            Input::Shards(scatter) => scatter.memory_bytes(),
            Input::Changes(stream) => stream.memory_bytes(),
        }
    }
}
