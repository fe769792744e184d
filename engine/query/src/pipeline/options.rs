//! Checks the form of a pipeline and the types of the options of its stages.

use millpond_bson::{ArrayRef, Document, DocumentRef, StrRef, Value, ValueRef};

use crate::{
    Context, Error, Expression, Path, Result, Sort,
    error::fail,
    expression::{
        calendar::Unit,
        syntax::{Parameter, Signature},
    },
};

const STAGES_MAX: usize = 1000;

/// One stage of Millpond's, and those that MongoDB has, whether or not they are supported.
#[rustfmt::skip]
const STAGE_NAMES: &[&str] = &[
    "$changeStreamSkipPurged",
    "$addFields", "$bucket", "$bucketAuto", "$changeStream", "$changeStreamSplitLargeEvent",
    "$collStats", "$count", "$currentOp", "$densify", "$documents", "$facet", "$fill", "$geoNear",
    "$graphLookup", "$group", "$indexStats", "$limit", "$listCatalog", "$listClusterCatalog",
    "$listLocalSessions", "$listSampledQueries", "$listSearchIndexes", "$listSessions", "$lookup",
    "$match", "$merge", "$out", "$planCacheStats", "$project", "$querySettings", "$queryStats",
    "$rankFusion", "$redact", "$replaceRoot", "$replaceWith", "$sample", "$score", "$scoreFusion",
    "$search", "$searchMeta", "$set", "$setWindowFields", "$shardedDataDistribution", "$skip",
    "$sort", "$sortByCount", "$unionWith", "$unset", "$unwind", "$vectorSearch",
];

/// Returns the name and the argument of each stage.
pub(super) fn stages(specs: ArrayRef<'_>) -> Result<Vec<(StrRef<'_>, ValueRef<'_>)>> {
    let mut stages = Vec::new();
    for spec in specs {
        let mut fields =
            spec.as_document().ok_or_else(|| mismatch("a stage", "an object", spec))?.iter();
        let (Some((name, argument)), None) = (fields.next(), fields.next()) else {
            fail!(40323, "a pipeline stage must have exactly one field, found {spec}");
        };
        if !STAGE_NAMES.iter().any(|known| name == *known) {
            fail!(40324, "Unrecognized pipeline stage name: '{name}'");
        } else if stages.len() == STAGES_MAX {
            fail!(7749501, "a pipeline can have at most {STAGES_MAX} stages");
        }
        stages.push((name, argument));
    }
    Ok(stages)
}

/// Parses a sort and accounts for its memory, since a pipeline can have many.
pub(super) fn parse_sort(spec: &Document, context: &Context) -> Result<Sort> {
    let sort = Sort::parse(spec)?.with_provided_scores(context)?;
    context.reserve(sort.fields().iter().map(|(path, _)| path.memory_bytes()).sum())?;
    Ok(sort)
}

/// Describes options that have the generic error codes.
pub(super) const fn signature(parameters: &'static [Parameter]) -> Signature {
    Signature::new(14, 40415, parameters)
}

/// Treats null as absent.
pub(super) fn present(option: Option<ValueRef<'_>>) -> Option<ValueRef<'_>> {
    option.filter(|value| !value.is_nullish())
}

pub(super) fn boolean(name: &str, option: Option<ValueRef<'_>>, default: bool) -> Result<bool> {
    let Some(value) = option else { return Ok(default) };
    value.as_bool().ok_or_else(|| mismatch(name, "a boolean", value))
}

pub(super) fn string<'a>(name: &str, option: Option<ValueRef<'a>>) -> Result<Option<&'a str>> {
    let Some(value) = present(option) else { return Ok(None) };
    value.as_str().map(Some).ok_or_else(|| mismatch(name, "a string", value))
}

pub(super) fn required_string(name: &str, option: Option<ValueRef<'_>>) -> Result<String> {
    let Some(text) = string(name, option)? else { fail!(40414, "{name} is required") };
    Ok(text.into())
}

pub(super) fn object<'a>(
    name: &str,
    option: Option<ValueRef<'a>>,
) -> Result<Option<DocumentRef<'a>>> {
    let Some(value) = present(option) else { return Ok(None) };
    value.as_document().map(Some).ok_or_else(|| mismatch(name, "an object", value))
}

pub(super) fn required_object<'a>(
    name: &str,
    option: Option<ValueRef<'a>>,
) -> Result<DocumentRef<'a>> {
    let Some(fields) = object(name, option)? else { fail!(40414, "{name} is required") };
    Ok(fields)
}

/// Parses an array of field paths without `$`.
pub(super) fn paths(
    name: &str,
    option: Option<ValueRef<'_>>,
    context: &Context,
) -> Result<Vec<Path>> {
    let Some(value) = present(option) else { return Ok(Vec::new()) };
    let refuse = || mismatch(name, "an array of strings", value);
    let parse = |item: ValueRef<'_>| {
        let path = Path::parse(item.as_string().ok_or_else(refuse)?)?;
        context.reserve(path.memory_bytes()).map(|()| path)
    };
    value.as_array().ok_or_else(refuse)?.iter().map(parse).collect()
}

pub(super) fn unit(name: &str) -> Result<Unit> {
    let Some(unit) = Unit::parse(name.as_bytes()) else { fail!(9, "'{name}' is no unit of time") };
    Ok(unit)
}

/// Returns the value of an expression that must be constant, which the times of a query are not.
pub(super) fn constant(
    code: i32,
    name: &str,
    spec: ValueRef<'_>,
    context: &Context,
) -> Result<Value> {
    let expression = Expression::compile(spec, context)?;
    let is_time = matches!(spec.as_str(), Some("$$NOW" | "$$CLUSTER_TIME"));
    let value = expression.as_constant().filter(|_| !is_time);
    value.cloned().ok_or_else(|| refusal(code, name, "a constant", spec))
}

pub(super) fn refusal(code: i32, name: &str, expected: &str, found: ValueRef<'_>) -> Error {
    Error::new(code, format!("{name} requires {expected}, found {found}"))
}

pub(super) fn mismatch(name: &str, expected: &str, found: ValueRef<'_>) -> Error {
    Error::type_mismatch(format!("{name} must be {expected}, found {found}"))
}
