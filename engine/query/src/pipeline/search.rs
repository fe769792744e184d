//! The stages that search, and the sorts that keep the scores of their results.

use millpond_bson::{StrRef, ValueRef};

use super::{
    fusion::{Fusion, by_score},
    join::Check,
    options,
    stage::Stage,
    transform::Transform,
};
use crate::{
    Context, Result, error::fail, filter::has_text, metadata::VECTOR_SCORE, vector::VectorSearch,
};

/// Fails if a stage that is not the first one searches.
pub(super) fn check_later(name: StrRef<'_>, spec: ValueRef<'_>) -> Result<()> {
    match name.as_bytes() {
        b"$match" if has_text(spec.as_document().unwrap_or_default())? => {
            fail!(17313, "$match with $text can only be the first stage of a pipeline")
        }
        b"$vectorSearch" => fail!(40602, "{name} can only be the first stage of a pipeline"),
        b"$geoNear" => fail!(40603, "{name} can only be the first stage of a pipeline"),
        b"$rankFusion" => fail!(10170100, "{name} can only be the first stage of a pipeline"),
        _ => Ok(()),
    }
}

/// Returns the stages of `$vectorSearch`.
pub(super) fn nearest(spec: ValueRef<'_>, context: &Context) -> Result<Vec<Stage>> {
    let search = VectorSearch::parse(spec, context)?;
    context.metadata().set_score(VECTOR_SCORE, 0.0);
    let Some(search) = search else { return Ok(vec![Stage::limit(0)]) };
    let limit = Stage::limit(search.limit());
    let mut stages = best_first(Stage::Nearest(Box::new(search)), context)?;
    stages.push(limit);
    Ok(stages)
}

/// Returns the stages of `$rankFusion`.
pub(super) fn fusion(spec: ValueRef<'_>, check: Check, context: &Context) -> Result<Vec<Stage>> {
    best_first(Stage::Fusion(Fusion::parse(spec, check, context)?), context)
}

fn best_first(scorer: Stage, context: &Context) -> Result<Vec<Stage>> {
    let sort = Stage::sort(options::parse_sort(&by_score(), context)?);
    Ok([scorer].into_iter().chain(with_metadata(sort, context)).collect())
}

/// Returns a stage that reorders documents, and those around it that carry their metadata.
pub(super) fn with_metadata(stage: Stage, context: &Context) -> Vec<Stage> {
    if context.metadata().is_empty() {
        return vec![stage];
    }
    vec![
        Stage::Transform(Transform::AttachMetadata),
        stage,
        Stage::Transform(Transform::DetachMetadata),
    ]
}
