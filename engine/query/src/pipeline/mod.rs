//! Aggregation pipelines, which also execute `find`.
//!
//! A query is parsed once into a [`LogicalPlan`]. The [`Rules`] rewrite that, and divide it into a
//! [`PhysicalPlan`]. A [`ShardPipeline`] runs the part for the shards, and a [`Pipeline`] the rest.
//!
//! The caller pushes documents and calls [`Pipeline::step`] until it returns [`Step::Done`]. One
//! document moves at a time, from one stage to the next. Between two moves all state is in the
//! pipeline, so it can pause there, and the stack does not grow with the number of stages.

mod accumulator;
mod at_shard;
mod bucket;
mod bucket_auto;
mod change_stream;
mod counts;
mod densify;
mod facet;
mod fill;
mod fusion;
mod geo_near;
mod granularity;
mod group;
mod join;
mod keyed;
mod large;
mod logical;
mod options;
mod outline;
mod overflow;
mod parse;
mod physical;
mod progress;
mod ranking;
mod redact;
mod rules;
mod runs;
mod scores;
mod search;
mod sink;
mod sorter;
mod source;
mod stage;
#[cfg(test)]
mod tests;
mod transform;
mod unwind;
mod window;

use std::{borrow::Cow, collections::VecDeque};

use millpond_bson::{ArrayRef, DOCUMENT_BYTES_MAX, Document};

pub use self::{
    at_shard::{Remaining, ShardPipeline},
    change_stream::{ChangeStream, FRAGMENT_FIELD, ImageMode, OplogEnd},
    counts::{StageCounts, Work},
    logical::{IdSelection, LogicalPlan, LogicalStage, ScanPlan},
    outline::{Outline, PlanCounts},
    parse::Find,
    physical::{Layout, MergeOrder, PhysicalPlan, ScanKind, ScanOrder, ShardStages},
    rules::Rules,
    sink::{Merge, Sink, Target, WhenMatched, WhenNotMatched},
    source::{CollStats, CurrentOp, ListLocalSessions, Source, User},
    transform::UpdatePipeline,
};
use self::{
    counts::Tally,
    progress::Progress,
    runs::Spool,
    stage::{Flow, Stage},
    transform::Transform,
};
use crate::{
    Context, Error, Result,
    batch::{Batch, Row},
    error::fail,
    request::{Request, Requester, Response},
};

/// The queued documents that one subquery of a join serves at most.
const AHEAD_DOCUMENTS_MAX: usize = 256;
/// The memory that the stages may hold, unless [`Pipeline::set_memory_limit`] is called.
pub const MEMORY_BYTES_DEFAULT: usize = 100 << 20;

/// The most projections that take a whole batch in one step.
const BATCH_PROJECTIONS_MAX: usize = 4;
/// The size of the largest result.
const OUTPUT_BYTES_MAX: usize = DOCUMENT_BYTES_MAX + (16 << 10);
/// The work after which the pipeline pauses: about a millisecond.
const YIELD_STEPS: u64 = 20_000;

/// The result of [`Pipeline::step`].
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// The next result. It may share its buffer with an input.
    Document(Document),
    /// The caller has to call [`Pipeline::push`] or [`Pipeline::finish`].
    NeedsInput,
    /// The caller has to execute [`Pipeline::take_request`], and call [`Pipeline::respond`].
    Request,
    /// The caller should let other tasks run before it continues.
    Yield,
    /// All results have been returned. Input may be left unread.
    Done,
}

/// A running query. It cannot be continued after an error, unless that only defers a step.
#[derive(Debug)]
pub struct Pipeline {
    context: Context,
    source: Source,
    sink: Option<Sink>,
    stages: Vec<Stage>,
    input: Input,
    /// The moving document, and the stage that receives it next.
    moving: Option<(usize, Document)>,
    /// The stages that have output pending, in ascending order. The last is drained first.
    producers: Vec<usize>,
    /// The number of leading stages whose input has ended.
    ended: usize,
    stage_bytes: usize,
    stage_bytes_max: usize,
    /// The work that was done at the last pause.
    yielded_at: u64,
    tally: Tally,
}

#[derive(Debug, Default)]
struct Input {
    queue: VecDeque<Document>,
    bytes: usize,
    is_closed: bool,
}

impl Pipeline {
    /// Parses and plans the stages of an `aggregate` whose caller pushes the whole input.
    pub fn parse(stages: ArrayRef<'_>, context: Context) -> Result<Self> {
        let plan = LogicalPlan::aggregate(stages, &context)?;
        Ok(Self::new(Rules::ALL.unstored(plan, &context)?, context))
    }

    /// Parses and plans a `find` whose caller pushes the whole input.
    pub fn find(find: &Find, context: Context) -> Result<Self> {
        let plan = LogicalPlan::find(find, &context)?;
        Ok(Self::new(Rules::ALL.unstored(plan, &context)?, context))
    }

    /// Like [`Self::new`], for a caller that reads the [counts](Self::counts).
    pub fn counting(plan: PhysicalPlan, context: Context) -> Self {
        let tally = Tally::new(plan.at_router.iter().map(|stage| stage.operators.len()));
        Self { tally, ..Self::new(plan, context) }
    }

    /// Starts the router's part of a plan, with the context that parsed it.
    pub fn new(
        PhysicalPlan { source, at_router, sink, .. }: PhysicalPlan,
        context: Context,
    ) -> Self {
        let mut stages: Vec<_> = at_router.into_iter().flat_map(|stage| stage.operators).collect();
        for index in 1..stages.len() {
            if let [Stage::Unwind(unwind), Stage::Group(group)] = &mut stages[index - 1..=index] {
                unwind.precede(group);
            }
        }
        Self {
            input: Input { is_closed: source == Source::Documents, ..Input::default() },
            stage_bytes: stages.iter().map(Stage::memory_bytes).sum(),
            context,
            source,
            sink,
            stages,
            moving: None,
            producers: Vec::new(),
            ended: 0,
            stage_bytes_max: MEMORY_BYTES_DEFAULT,
            yielded_at: 0,
            tally: Tally::default(),
        }
    }

    /// Returns the context of the statement.
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Returns what the caller has to push.
    pub fn source(&self) -> &Source {
        &self.source
    }

    /// Returns where the caller has to write the results, if not to a cursor.
    pub fn sink(&self) -> Option<&Sink> {
        self.sink.as_ref()
    }

    /// Returns how many more documents are needed, if all of them pass the leading filters.
    pub fn input_limit(&self) -> Option<u64> {
        let index = self.stages.iter().position(|stage| !matches!(stage, Stage::Match(_)))?;
        stage::demand(self.stages[index..].iter())
    }

    /// Returns whether a leading filter can refuse a document, so that the query may need more than
    /// its [`input_limit`](Self::input_limit).
    pub fn has_filter(&self) -> bool {
        let is_empty = |stage: &&Stage| matches!(stage, Stage::Match(it) if it.is_empty());
        matches!(self.stages.iter().find(|stage| !is_empty(stage)), Some(Stage::Match(_)))
    }

    /// Limits the memory of all stages together. Beyond it they spill, or fail with 292.
    pub fn set_memory_limit(&mut self, bytes: usize) {
        self.stage_bytes_max = bytes;
    }

    /// Returns an estimate of all memory held: the parsed query, the queued input and the stages.
    pub fn memory_bytes(&self) -> usize {
        self.context.reserved_bytes() + self.input_bytes() + self.stage_bytes
    }

    /// Returns the memory of the documents that no stage has taken yet.
    pub fn input_bytes(&self) -> usize {
        self.input.bytes + self.moving.as_ref().map_or(0, |(_, document)| document.byte_len())
    }

    /// Returns the memory to which [the limit](Self::set_memory_limit) applies.
    pub fn stage_bytes(&self) -> usize {
        self.stage_bytes
    }

    /// Returns whether a stage keeps documents, as a sort, a group or a join does.
    pub fn is_buffering(&self) -> bool {
        self.stages.iter().any(Stage::is_buffering)
    }

    /// Lets the following steps write all remaining results to temporary blocks, from which later
    /// steps return them. The stages hold no memory in between. Does nothing before the input has
    /// ended, before the last subquery, or a second time.
    pub fn spool(&mut self) {
        let unfinished =
            &self.stages[self.producers.first().map_or(self.ended, |it| self.ended.min(*it))..];
        let prevents = |stage: &Stage| {
            use Stage::{Facet, Fusion, Join, Spool, Union};
            matches!(stage, Fusion(_) | Join(_) | Union(_) | Spool(_))
                || matches!(stage, Facet(_)) && !self.foreign_collections().is_empty()
        };
        if !self.needs_input() && !unfinished.is_empty() && !unfinished.iter().any(prevents) {
            let spool = Spool::new(self.context.mailbox().channel());
            self.stage_bytes += spool.memory_bytes();
            self.stages.push(Stage::Spool(spool.into()));
        }
    }

    /// Returns whether results remain to be [spooled](Self::spool).
    pub fn is_spooling(&self) -> bool {
        matches!(self.stages.last(), Some(Stage::Spool(spool)) if spool.is_writing())
    }

    /// Returns whether further input can change the results.
    pub fn needs_input(&self) -> bool {
        !self.input.is_closed
    }

    /// Queues a document. The caller bounds the queue by pushing only after [`Step::NeedsInput`].
    pub fn push(&mut self, document: Document) {
        if self.needs_input() {
            self.input.bytes += document.byte_len();
            self.input.queue.push_back(document);
        }
    }

    /// Gives rows to the leading projections and the group or count after them, after
    /// [`Step::NeedsInput`]. Returns false, and does nothing, if they have to be [pushed](Self::push)
    /// as documents.
    fn push_rows(&mut self, batch: &Batch, rows: &[Row]) -> Result<bool> {
        let (mut batch, mut index) = (Cow::Borrowed(batch), 0);
        while let Some(Stage::Transform(Transform::Project(projection))) = self.stages.get(index) {
            let projected = projection.apply_to_rows(&batch, rows);
            let Some(projected) = projected.filter(|_| index < BATCH_PROJECTIONS_MAX) else {
                return Ok(false);
            };
            (batch, index) = (Cow::Owned(projected), index + 1);
        }
        let is_taken = self.with_stage(index, |stage, _, context| match stage {
            Stage::Group(group) => group.push_rows(&batch, rows, context),
            Stage::Count(_, count) => {
                *count += rows.len() as i64;
                Ok(true)
            }
            _ => Ok(false),
        })?;
        (0..=index).filter(|_| is_taken).for_each(|it| self.tally.count_inputs(it, rows.len()));
        Ok(is_taken)
    }

    /// Returns whether a group or a count takes all input at once, and copies what it keeps.
    pub fn keeps_no_input(&self) -> bool {
        let passes =
            |it: &&Stage| matches!(it, Stage::Match(_) | Stage::Transform(_) | Stage::Unwind(_));
        matches!(
            self.stages.iter().find(|it| !passes(it)),
            Some(Stage::Group(_) | Stage::Count(..))
        )
    }

    /// Marks the end of the input.
    pub fn finish(&mut self) {
        self.input.is_closed = true;
    }

    /// Returns the names of the collections that subqueries may read, at any depth.
    pub fn foreign_collections(&self) -> Vec<String> {
        self.context.mailbox().collections()
    }

    /// Returns whether the next request is for a page of a subquery.
    pub fn requests_subquery(&self) -> bool {
        self.context.mailbox().requests_subquery()
    }

    /// Returns the I/O that [`Step::Request`] stands for.
    pub fn take_request(&mut self) -> Option<(Requester, Request)> {
        self.context.mailbox().take_request()
    }

    /// Delivers the result of a request.
    pub fn respond(&mut self, to: Requester, response: Response) {
        self.context.mailbox().respond(to, response);
    }

    /// Counts the work of a subquery for the stage whose request is being executed.
    pub fn count_subqueries(&mut self, work: Work) {
        let requesting = self.moving.as_ref().map(|(index, _)| index).or(self.producers.last());
        if let Some(&index) = requesting {
            self.tally.count_subqueries(index, work);
        }
    }

    /// Returns what each stage of the plan has done; nothing unless [counting](Self::counting).
    pub fn counts(&self) -> Vec<StageCounts> {
        self.tally.by_stage()
    }

    /// Prepares for new input after [`Step::Done`]. Returns false if a stage cannot run twice.
    fn restart(&mut self) -> bool {
        self.input = Input::default();
        (self.ended, self.stage_bytes, self.yielded_at) = (0, 0, self.context.work_done());
        self.tally.clear();
        self.stages.iter_mut().all(Stage::restart)
    }

    /// Works until there is a result, the input runs out, or it is time to pause.
    ///
    /// # Errors
    /// A stage fails or exceeds the memory limit, or a result is too large for a reply.
    pub fn step(&mut self) -> Result<Step> {
        match self.advance() {
            Err(error) if !error.is_deferred() => Err(error),
            Err(_) if self.context.mailbox().take_pause() => Ok(Step::Yield),
            Err(_) if self.context.mailbox().has_request() => Ok(Step::Request),
            step => step,
        }
    }

    fn advance(&mut self) -> Result<Step> {
        while self.context.work_done() - self.yielded_at < YIELD_STEPS {
            if let Some((index, document)) = self.moving.take() {
                if index == self.stages.len() {
                    self.context.charge(4)?;
                    return output(document, &self.source);
                }
                self.deliver(index, document)?;
            } else if let Some(&index) = self.producers.last() {
                self.drain(index)?;
            } else if let Some(document) = self.input.queue.pop_front() {
                self.input.bytes -= document.byte_len();
                self.pass(0, document);
            } else if self.needs_input() {
                return Ok(Step::NeedsInput);
            } else if self.ended < self.stages.len() {
                self.producers.push(self.ended);
                self.ended += 1;
            } else {
                return Ok(Step::Done);
            }
        }
        self.yielded_at = self.context.work_done();
        Ok(Step::Yield)
    }

    /// Makes `document` the one that moves, to the stage `index`.
    fn pass(&mut self, index: usize, document: Document) {
        self.tally.count_inputs(index, 1);
        self.moving = Some((index, document));
    }

    fn drain(&mut self, index: usize) -> Result<()> {
        if let Stage::Unwind(unwind) = &mut self.stages[index]
            && let Some((document, id)) = unwind.next_id()
        {
            self.with_stage(index + 1, |stage, room, context| match stage {
                Stage::Group(group) => group.push_as(Some(id), &document, room, context),
                _ => unreachable!("only a group takes ids"),
            })?;
            self.tally.count_inputs(index + 1, 1);
            if let Stage::Unwind(unwind) = &mut self.stages[index] {
                unwind.advance();
            }
            return Ok(());
        }
        let has_ended = index < self.ended;
        match self
            .with_stage(index, |stage, room, context| stage.advance(has_ended, room, context))?
        {
            Progress::Document(document) => self.pass(index + 1, document),
            Progress::Working => {}
            Progress::Drained => _ = self.producers.pop(),
        }
        Ok(())
    }

    /// Shows the queued documents to the stage `index`, if it is a join that follows only filters and
    /// then joins.
    fn look_ahead(&mut self, index: usize) {
        let (earlier, [Stage::Join(join), ..]) = self.stages.split_at_mut(index) else { return };
        let filters = earlier.iter().map_while(|stage| match stage {
            Stage::Match(filter) => Some(filter),
            _ => None,
        });
        let keeps_key = |stage: &Stage| matches!(stage, Stage::Join(it) if !join.depends_on(it));
        if earlier[filters.clone().count()..].iter().all(keeps_key) {
            let passes = |document: &&Document| {
                filters.clone().all(|it| it.matches(document, &self.context).unwrap_or(false))
            };
            let other_bytes = self.stage_bytes - join.memory_bytes();
            let later = self.input.queue.iter().take(AHEAD_DOCUMENTS_MAX).filter(passes);
            join.look_ahead(later, &self.context);
            self.stage_bytes = other_bytes + join.memory_bytes();
        }
    }

    fn deliver(&mut self, index: usize, document: Document) -> Result<()> {
        self.look_ahead(index);
        let flow =
            self.with_stage(index, |stage, room, context| stage.push(&document, room, context));
        if flow.as_ref().is_err_and(Error::is_deferred) {
            self.moving = Some((index, document.clone()));
        }
        match flow? {
            Flow::Consumed => {}
            Flow::Pending => self.producers.push(index),
            Flow::Passed => self.pass(index + 1, document),
            Flow::Next(document) => self.pass(index + 1, document),
            Flow::Last(document) => {
                document.into_iter().for_each(|document| self.pass(index + 1, document));
                self.input = Input { is_closed: true, ..Input::default() };
                self.producers.clear();
                self.ended = index + 1;
            }
        }
        Ok(())
    }

    /// Runs `action` with the budget of one document and the memory that the other stages leave.
    fn with_stage<T>(
        &mut self,
        index: usize,
        action: impl FnOnce(&mut Stage, usize, &Context) -> Result<T>,
    ) -> Result<T> {
        let _evaluation = self.context.begin();
        self.context.charge(2)?;
        let stage = &mut self.stages[index];
        let other_bytes = self.stage_bytes - stage.memory_bytes();
        let result = action(stage, self.stage_bytes_max.saturating_sub(other_bytes), &self.context);
        self.stage_bytes = other_bytes + stage.memory_bytes();
        if result.as_ref().is_err_and(Error::is_deferred) {
            // The next step must repeat the action, and not pause first.
            self.yielded_at = self.context.work_done();
        }
        result
    }
}

fn output(document: Document, source: &Source) -> Result<Step> {
    let is_split = matches!(source, Source::ChangeStream(stream) if stream.splits_events);
    if document.byte_len() > OUTPUT_BYTES_MAX && !is_split {
        fail!(10334, "a result of {} bytes is larger than a document may be", document.byte_len());
    }
    Ok(Step::Document(document))
}
