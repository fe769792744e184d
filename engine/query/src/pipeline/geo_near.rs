//! `$geoNear`, and the order that `$near` gives to a find.
//!
//! Both are a filter with `$near`, which an index serves, and then a sort by the distance.

use millpond_bson::{Document, DocumentBuilder, Str, Value, ValueRef, doc};

use super::{
    logical::LogicalStage,
    search,
    stage::Stage,
    transform::{Distances, Transform},
};
use crate::{
    Code, Context, Expression, Filter, Path, Result, Sort,
    error::fail,
    expression::syntax::{Signature, optional, required},
    filter::refuse_searches,
    metadata::{NEAR_DISTANCE, NEAR_POINT},
};

const NAME: &str = "$geoNear";
const OPTIONS: Signature = Signature::new(
    10065,
    2,
    &[
        required("near", 5860400),
        optional("minDistance"),
        optional("maxDistance"),
        optional("spherical"),
        optional("key"),
        optional("query"),
        optional("distanceField"),
        optional("includeLocs"),
        optional("distanceMultiplier"),
        optional("uniqueDocs"),
    ],
);

/// Returns the stage that measures the matches of a filter with `$near`, and may sort by that.
pub(super) fn after_filter(
    filter: &Filter,
    sorts: bool,
    context: &Context,
) -> Result<Option<LogicalStage>> {
    let Some((path, near)) = filter.near() else { return Ok(None) };
    context.metadata().set(doc! {(NEAR_DISTANCE): 0.0, (NEAR_POINT): [0.0, 0.0]});
    let parse = || {
        let mut operators = vec![Stage::Near(Box::new((path.clone(), *near)))];
        if sorts {
            let sort = Sort::nearest_first()?.with_provided_scores(context)?;
            operators.extend(search::with_metadata(Stage::sort(sort), context));
        }
        Ok(operators)
    };
    let argument = doc! {"key": path.to_string()}.into();
    LogicalStage::parse(Str::from_static(NAME), argument, context, parse).map(Some)
}

/// Parses `$geoNear`.
pub(super) fn parse(spec: ValueRef<'_>, context: &Context) -> Result<Vec<LogicalStage>> {
    let [near, min, max, spherical, key, query, distance, location, multiplier, _] =
        OPTIONS.arguments(NAME, spec)?;
    let distances = Distances {
        distance: path("distanceField", distance, 16606)?,
        location: path("includeLocs", location, 16607)?,
        multiplier: number("distanceMultiplier", multiplier)?.unwrap_or(1.0),
    };
    let key = match key.and_then(ValueRef::as_str) {
        Some("") => fail!(Code::BAD_VALUE, "'key' of {NAME} cannot be empty"),
        _ => path("key", key, Code::TYPE_MISMATCH.0)?,
    };
    let Some(query) = query.map_or(Some(<_>::default()), ValueRef::as_document) else {
        fail!(Code::TYPE_MISMATCH, "'query' of {NAME} must be an object");
    };
    refuse_searches(query)?;
    if context.is_checking() {
        // A nested pipeline is parsed again, with its variables and the indexes of its collection.
        context.metadata().set(doc! {(NEAR_DISTANCE): 0.0, (NEAR_POINT): [0.0, 0.0]});
        for argument in [near, min, max].into_iter().flatten() {
            Expression::compile(argument, context)?;
        }
        Filter::parse(&query.to_document(), context)?;
        let parse = || Ok(vec![Stage::Transform(Transform::Distances(Box::new(distances)))]);
        return Ok(vec![LogicalStage::parse(NAME.into(), spec.to_value(), context, parse)?]);
    }
    let near = constant("near", near, 5860402, context)?.unwrap_or_default();
    if !matches!(near, Value::Document(_) | Value::Array(_)) {
        fail!(5860401, "'near' of {NAME} must be an object or an array");
    }
    let mut operators = DocumentBuilder::new();
    let is_spherical = spherical.is_some_and(ValueRef::is_truthy);
    operators.append(if is_spherical { "$nearSphere" } else { "$near" }, near);
    for (name, limit, code) in [("minDistance", min, 7555701), ("maxDistance", max, 7555702)] {
        let limit = constant(name, limit, code, context)?;
        operators.append_some(format!("${name}"), number(name, limit.as_ref().map(Value::view))?);
    }
    let key = key.map_or_else(|| only_indexed_field(context), |key| Ok(key.to_string()))?;
    let condition = doc! {(key): operators.finish()};
    let filter = if query.is_empty() {
        condition
    } else {
        doc! {"$and": [query, condition]}
    };
    let filter = LogicalStage::filter(&filter, context)?;
    let measure = filter.as_filter().map(|it| after_filter(it, true, context)).transpose()?;
    let mut stages = Vec::from_iter([filter].into_iter().chain(measure.flatten()));
    if let [_, measure] = &mut stages[..] {
        measure.operators.push(Stage::Transform(Transform::Distances(Box::new(distances))));
        measure.argument = spec.to_value();
    }
    Ok(stages)
}

fn path(name: &str, option: Option<ValueRef<'_>>, type_code: i32) -> Result<Option<Path>> {
    match option.map(ValueRef::as_string) {
        Some(None) => fail!(type_code, "'{name}' of {NAME} must be a string"),
        text => text.flatten().map(|text| Path::parse(text.as_bytes())).transpose(),
    }
}

fn number(name: &str, option: Option<ValueRef<'_>>) -> Result<Option<f64>> {
    match option.map(ValueRef::as_f64) {
        None => Ok(None),
        Some(Some(number @ 0.0..)) => Ok(Some(number)),
        Some(Some(_)) => fail!(Code::BAD_VALUE, "'{name}' of {NAME} must not be negative"),
        Some(None) => fail!(Code::TYPE_MISMATCH, "'{name}' of {NAME} must be a number"),
    }
}

fn constant(
    name: &str,
    option: Option<ValueRef<'_>>,
    code: i32,
    context: &Context,
) -> Result<Option<Value>> {
    match option.map(|spec| Expression::compile(spec, context)).transpose()? {
        Some(it) if it.reads_document() => fail!(code, "'{name}' of {NAME} must be a constant"),
        Some(it) => Ok(Some(it.evaluate(&Document::new(), context)?.unwrap_or_default())),
        None => Ok(None),
    }
}

/// Returns the field of the only `2d` index, or else of the only `2dsphere` index.
fn only_indexed_field(context: &Context) -> Result<String> {
    for kind in ["2d", "2dsphere"] {
        let visible = context.search_indexes().unwrap_or_default().iter();
        let visible = visible.filter(|spec| !spec.get("hidden").is_some_and(ValueRef::is_truthy));
        let mut fields = visible.filter_map(|spec| {
            spec.get("key")?.as_document()?.iter().find(|(_, it)| it.as_str() == Some(kind))
        });
        match (fields.next(), fields.next()) {
            (Some((name, _)), None) => return Ok(name.to_string()),
            (Some(_), _) => {
                fail!(Code::INDEX_NOT_FOUND, "{NAME} needs 'key': there are two {kind} indexes")
            }
            _ => {}
        }
    }
    fail!(Code::INDEX_NOT_FOUND, "{NAME} requires a 2d or 2dsphere index, but none were found")
}
