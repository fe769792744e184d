//! `$facet`: runs several pipelines on the same input, and returns their results in one document.
//!
//! Each document goes through all branches, one after the other, before the stage takes the next.

use std::mem;

use millpond_bson::{ArrayBuilder, ArrayRef, Document, Str, ValueRef};

use super::{Pipeline, Step, options::refusal, progress::Progress, ranking::check_memory};
use crate::{
    Context, Result,
    error::fail,
    expression::writer::{COPY_BYTES_PER_STEP, DocumentWriter, SCAN_BYTES_PER_STEP, check_depth},
    path::check_field_name,
};

/// The size of all results, which later stages may still reduce to the size of a document.
const RESULT_BYTES_MAX: usize = 64 << 20;

/// The stages that no branch can have, not even in a subquery.
#[rustfmt::skip]
const FORBIDDEN: &[&str] = &[
    "$changeStream", "$changeStreamSplitLargeEvent", "$collStats", "$currentOp", "$facet",
    "$geoNear", "$indexStats", "$listCatalog", "$listClusterCatalog", "$listLocalSessions",
    "$listSampledQueries", "$listSearchIndexes", "$planCacheStats", "$querySettings", "$queryStats",
    "$rankFusion", "$scoreFusion", "$search", "$searchBeta", "$searchMeta",
    "$shardedDataDistribution", "$vectorSearch",
];
/// The stages that a branch cannot have, and for which subqueries have rules of their own.
const FORBIDDEN_DIRECTLY: &[&str] = &["$documents", "$merge", "$out"];

#[derive(Debug)]
pub(super) struct Facet {
    branches: Vec<Branch>,
    /// The document that the branches from `running` on have not seen.
    input: Option<Document>,
    running: usize,
    /// Whether the running branch has received the input, or its end.
    is_fed: bool,
    pipeline_bytes: usize,
    result_bytes: usize,
}

#[derive(Debug)]
struct Branch {
    name: Str,
    pipeline: Pipeline,
    results: ArrayBuilder,
}

impl Facet {
    /// Parses the stage. `build` turns the stages of a branch into a pipeline.
    pub(super) fn parse(
        spec: ValueRef<'_>,
        build: impl Fn(ArrayRef<'_>) -> Result<Pipeline>,
        context: &Context,
    ) -> Result<Self> {
        let fields = spec.as_document().filter(|fields| !fields.is_empty());
        let mut branches = Vec::new();
        for (name, value) in fields.ok_or_else(|| refusal(40169, "$facet", "pipelines", spec))? {
            check_field_name(&name)?;
            let Some(stages) = value.as_array() else {
                fail!(40170, "the pipeline '{name}' of $facet must be an array, found {value}");
            };
            if let Some(stage) = stages.iter().find(|stage| stage.as_document().is_none()) {
                fail!(40171, "the stages of '{name}' in $facet must be objects, found {stage}");
            }
            check_stages(stages, FORBIDDEN_DIRECTLY, context)?;
            context.reserve(size_of::<Branch>())?;
            let (pipeline, results) = (build(stages)?, ArrayBuilder::new());
            branches.push(Branch { name: name.into(), pipeline, results });
        }
        let pipeline_bytes = branches.iter().map(|branch| branch.pipeline.memory_bytes()).sum();
        Ok(Self {
            branches,
            input: None,
            running: 0,
            is_fed: false,
            pipeline_bytes,
            result_bytes: 0,
        })
    }

    /// Takes a document, which the next pulls pass to the branches.
    pub(super) fn push(&mut self, document: &Document) {
        self.input = Some(document.clone());
    }

    /// Runs one step of one branch. After the end of the input, the last pull returns the result.
    pub(super) fn pull(
        &mut self,
        has_ended: bool,
        bytes_max: usize,
        context: &Context,
    ) -> Result<Progress> {
        if self.branches.is_empty() || self.input.is_none() && !has_ended {
            return Ok(Progress::Drained);
        }
        let held_bytes = self.memory_bytes();
        let Some(Branch { pipeline, results, .. }) = self.branches.get_mut(self.running) else {
            if self.input.take().is_none() {
                return self.finish(context).map(Progress::Document);
            }
            self.running = 0;
            return Ok(Progress::Working);
        };
        let own_bytes = pipeline.memory_bytes();
        pipeline.set_memory_limit(bytes_max.saturating_sub(held_bytes - own_bytes));
        let work_before = pipeline.context().work_done();
        pipeline.context().set_effort(context.effort());
        // A pause or a request stays a deferred error, and so reaches the outermost pipeline.
        let step = pipeline.advance();
        context.record_work(pipeline.context().work_done() - work_before);
        match (&step, &self.input) {
            (Err(_) | Ok(Step::Yield | Step::Request), _) => {}
            (Ok(Step::Document(document)), _) => {
                context.record_work((document.byte_len() / COPY_BYTES_PER_STEP) as u64);
                let before = results.byte_len();
                self.result_bytes += results.push(document).byte_len() - before;
            }
            (Ok(Step::NeedsInput), None) => pipeline.finish(),
            (Ok(Step::NeedsInput), Some(input)) if !self.is_fed => {
                pipeline.context().metadata().set(context.metadata().all());
                pipeline.push(input.clone());
                self.is_fed = true;
            }
            (Ok(Step::NeedsInput | Step::Done), _) => {
                (self.running, self.is_fed) = (self.running + 1, false)
            }
        }
        self.pipeline_bytes = self.pipeline_bytes - own_bytes + pipeline.memory_bytes();
        step?;
        if self.result_bytes > RESULT_BYTES_MAX {
            fail!(4031700, "the results of $facet have more than {RESULT_BYTES_MAX} bytes");
        }
        check_memory("$facet", self.result_bytes, bytes_max).map(|()| Progress::Working)
    }

    fn finish(&mut self, context: &Context) -> Result<Document> {
        context.uninterrupted(self.result_bytes / SCAN_BYTES_PER_STEP, || {
            (self.pipeline_bytes, self.result_bytes) = (0, 0);
            let mut writer = DocumentWriter::new(context);
            for Branch { name, results, .. } in mem::take(&mut self.branches) {
                writer.append(&name, results.finish().view().into())?;
            }
            let document = writer.finish();
            check_depth((&document).into(), context).map(|()| document)
        })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.pipeline_bytes + self.result_bytes + self.input.as_ref().map_or(0, Document::byte_len)
    }
}

/// Refuses the forbidden stages and those of `also`. The depth of `stages` bounds the recursion.
fn check_stages(stages: ArrayRef<'_>, also: &[&str], context: &Context) -> Result<()> {
    for (name, spec) in stages.iter().filter_map(|stage| stage.as_document()?.first()) {
        context.charge(FORBIDDEN.len())?;
        if FORBIDDEN.iter().chain(also).any(|forbidden| name == *forbidden) {
            fail!(40600, "{name} is not allowed within $facet");
        } else if name == "$listSessions" {
            fail!(73, "{name} can only run on config.system.sessions, and not within $facet");
        } else if name == "$lookup" || name == "$unionWith" {
            let nested = spec.as_document().and_then(|fields| fields.get("pipeline")?.as_array());
            nested.map_or(Ok(()), |nested| check_stages(nested, &[], context))?;
        }
    }
    Ok(())
}
