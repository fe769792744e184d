//! The stages of a running pipeline. A push or a pull that was deferred can be repeated.

use std::mem;

use millpond_bson::{Document, IntoItems, Number, Str, Value, doc};

use super::{
    bucket_auto::BucketAuto,
    densify::Densify,
    facet::Facet,
    fusion::Fusion,
    group::Group,
    join::{Join, Union},
    keyed::Keyer,
    progress::Progress,
    ranking::check_memory,
    redact::Redact,
    runs::Spool,
    sorter::Sorter,
    transform::{Transform, into_document},
    unwind::Unwind,
    window::Window,
};
use crate::{
    Context, Filter, Path, Result, Sort,
    geo::Near,
    metadata::{NEAR_DISTANCE, NEAR_POINT, VECTOR_SCORE},
    vector::VectorSearch,
};

#[derive(Debug)]
pub(super) enum Stage {
    Documents(IntoItems),
    Match(Filter),
    /// Gives each document its exact score. A sort and a limit follow.
    Nearest(Box<VectorSearch>),
    /// Gives each document the distance of its nearest location at a path.
    Near(Box<(Path, Near)>),
    Fusion(Box<Fusion>),
    Transform(Transform),
    /// Holds the number of documents that remain to be skipped.
    Skip(u64),
    Limit(Limit),
    Unwind(Box<Unwind>),
    Redact(Redact),
    Keyer(Keyer),
    BucketAuto(Box<BucketAuto>),
    Window(Box<Window>),
    Densify(Box<Densify>),
    Facet(Box<Facet>),
    Count(Str, i64),
    Sort(Sort, Sorter),
    /// Keeps the documents with the smallest random keys.
    Sample(Sorter),
    Group(Box<Group>),
    Join(Box<Join>),
    Union(Box<Union>),
    Spool(Box<Spool>),
}

#[derive(Debug)]
pub(super) struct Limit {
    count: u64,
    /// The number of documents that remain to be passed.
    remaining: u64,
}

/// What a stage has done with a document.
pub(super) enum Flow {
    /// Dropped, or kept until the input ends.
    Consumed,
    /// The stage has output to pull before it takes the next document.
    Pending,
    /// Passed on as it is.
    Passed,
    Next(Document),
    /// The stage needs no more input.
    Last(Option<Document>),
}

impl Stage {
    pub(super) fn sort(sort: Sort) -> Self {
        Self::Sort(sort, Sorter::smallest(u64::MAX))
    }

    pub(super) fn limit(count: u64) -> Self {
        Self::Limit(Limit { count, remaining: count })
    }

    /// Prepares a stage that has returned all its results for new input. Returns false if it cannot
    /// run twice.
    pub(super) fn restart(&mut self) -> bool {
        match self {
            Self::Limit(limit) => limit.remaining = limit.count,
            Self::Sort(_, sorter) => *sorter = Sorter::smallest(sorter.count_max()),
            Self::Match(_) | Self::Transform(_) | Self::Redact(_) | Self::Count(_, 0) => {}
            Self::Unwind(_) | Self::Group(_) => return self.memory_bytes() == 0,
            _ => return false,
        }
        true
    }

    /// Takes a document. Fails if the stage would hold more than `bytes_max`.
    pub(super) fn push(
        &mut self,
        document: &Document,
        bytes_max: usize,
        context: &Context,
    ) -> Result<Flow> {
        match self {
            Self::Match(filter) if filter.matches(document, context)? => {
                return Ok(Flow::Passed);
            }
            Self::Match(_) | Self::Documents(_) | Self::Fusion(_) => {}
            Self::Nearest(search) => {
                if let Some(score) = search.score(document, context)? {
                    context.metadata().set_score(VECTOR_SCORE, score);
                    return Ok(Flow::Passed);
                }
            }
            Self::Near(search) => {
                if let Some((distance, point)) = search.1.measure(document, &search.0, context)? {
                    context.metadata().set(doc! {(NEAR_DISTANCE): distance, (NEAR_POINT): point});
                    return Ok(Flow::Passed);
                }
            }
            Self::Transform(transform) => {
                return transform.apply(document, context).map(Flow::Next);
            }
            Self::Skip(0) => return Ok(Flow::Passed),
            Self::Skip(remaining) => *remaining -= 1,
            Self::Limit(Limit { remaining: 0, .. }) => return Ok(Flow::Last(None)),
            Self::Limit(Limit { remaining, .. }) => {
                *remaining -= 1;
                return Ok(if *remaining > 0 {
                    Flow::Passed
                } else {
                    Flow::Last(Some(document.clone()))
                });
            }
            Self::Unwind(unwind) => {
                let single = unwind.push(document, context)?;
                check_memory("$unwind", unwind.memory_bytes(), bytes_max)?;
                return Ok(single.map_or(Flow::Pending, Flow::Next));
            }
            Self::Redact(redact) => {
                return Ok(redact.apply(document, context)?.map_or(Flow::Consumed, Flow::Next));
            }
            Self::Keyer(keyer) => return keyer.push(document, context).map(Flow::Next),
            Self::BucketAuto(buckets) => {
                return buckets.push(document, context).map(|()| Flow::Pending);
            }
            Self::Window(window) => {
                return window.push(document, bytes_max, context).map(|()| Flow::Pending);
            }
            Self::Densify(densify) => {
                let is_taken = densify.push(document, bytes_max, context)?;
                return Ok(if is_taken { Flow::Pending } else { Flow::Passed });
            }
            Self::Facet(facet) => {
                facet.push(document);
                return Ok(Flow::Pending);
            }
            Self::Count(_, count) => *count += 1,
            Self::Sort(sort, sorter) => {
                let key = || sort.key(document, context);
                sorter.insert("Sort", key, document, bytes_max, context)?;
            }
            Self::Sample(sorter) => {
                let key = || Ok(context.random().to_be_bytes().into());
                sorter.insert("$sample", key, document, bytes_max, context)?;
            }
            Self::Join(join) => {
                return join.push(document, bytes_max, context).map(|()| Flow::Pending);
            }
            Self::Union(_) => return Ok(Flow::Passed),
            Self::Group(group) => group.push_as(None, document, bytes_max, context)?,
            Self::Spool(spool) => spool.push(document)?,
        }
        Ok(Flow::Consumed)
    }

    /// Works towards the next output, after [`Flow::Pending`] or once the input `has_ended`.
    pub(super) fn advance(
        &mut self,
        has_ended: bool,
        bytes_max: usize,
        context: &Context,
    ) -> Result<Progress> {
        match self {
            Self::Keyer(keyer) => Ok(keyer.pull().into()),
            Self::BucketAuto(buckets) => {
                buckets.pull(has_ended, bytes_max, context).map(Into::into)
            }
            Self::Window(window) => window.pull(has_ended, bytes_max, context),
            Self::Densify(densify) if has_ended => densify.complete(context),
            Self::Densify(densify) => densify.pull(context).map(Into::into),
            Self::Facet(facet) => facet.pull(has_ended, bytes_max, context),
            Self::Fusion(fusion) => fusion.pull(bytes_max, context).map(Into::into),
            Self::Group(group) => group.pull(bytes_max, context).map(Into::into),
            Self::Sort(_, sorter) | Self::Sample(sorter) => {
                sorter.set_memory_limit(bytes_max);
                Ok(sorter.pop(context)?.map(|(_, document)| document).into())
            }
            _ => self.pull(context).map(Into::into),
        }
    }

    /// Returns the next output, after [`Flow::Pending`] or after the end of the input.
    fn pull(&mut self, context: &Context) -> Result<Option<Document>> {
        let document = |value: Value| into_document(Some(value));
        match self {
            Self::Documents(items) => items.next().map(document).transpose(),
            Self::Join(join) => join.pull(context),
            Self::Union(union) => union.pull(context),
            Self::Unwind(unwind) => unwind.pull(context),
            Self::Spool(spool) => spool.pull(),
            Self::Count(name, count @ 1..) => {
                Ok(Some(doc! {(name.view()): Number::narrowest(mem::take(count))}))
            }
            _ => Ok(None),
        }
    }

    /// Whether the stage keeps documents in whatever memory is available.
    pub(super) fn is_buffering(&self) -> bool {
        use Stage::*;
        matches!(
            self,
            Sort(..)
                | Sample(_)
                | Group(_)
                | BucketAuto(_)
                | Window(_)
                | Facet(_)
                | Join(_)
                | Spool(_)
        )
    }

    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            Self::Spool(spool) => spool.memory_bytes(),
            Self::Sort(_, sorter) | Self::Sample(sorter) => sorter.memory_bytes(),
            Self::Join(join) => join.memory_bytes(),
            Self::Union(union) => union.memory_bytes(),
            Self::Unwind(unwind) => unwind.memory_bytes(),
            Self::Fusion(fusion) => fusion.memory_bytes(),
            Self::Group(group) => group.memory_bytes(),
            Self::BucketAuto(buckets) => buckets.memory_bytes(),
            Self::Window(window) => window.memory_bytes(),
            Self::Densify(densify) => densify.memory_bytes(),
            Self::Facet(facet) => facet.memory_bytes(),
            _ => 0,
        }
    }
}

/// Returns the number of documents after which `stages` need no more, if that is known.
pub(super) fn demand<'a>(stages: impl DoubleEndedIterator<Item = &'a Stage>) -> Option<u64> {
    stages.rfold(None, |later, stage| demand_before(stage, later))
}

/// Returns the [`demand`] of a stage and those after it, whose demand is `later`.
pub(super) fn demand_before(stage: &Stage, later: Option<u64>) -> Option<u64> {
    match stage {
        Stage::Transform(_) => later,
        Stage::Skip(count) => later?.checked_add(*count),
        Stage::Limit(limit) => Some(limit.remaining),
        _ => None,
    }
}
