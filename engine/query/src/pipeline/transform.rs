//! Stages that turn each document into exactly one. Only these may be part of an update.

use millpond_bson::{ArrayRef, Document, Value, ValueRef, doc};

use super::{options, scores, unwind::with_path};
use crate::{
    Context, Expression, Path, Projection, Result,
    error::fail,
    expression::{
        syntax::{Signature, required},
        writer::check_depth,
    },
    metadata::{NEAR_DISTANCE, NEAR_POINT},
};

const REPLACE_ROOT: Signature = Signature::new(40229, 40415, &[required("newRoot", 40414)]);

#[derive(Debug)]
pub(super) enum Transform {
    Project(Projection),
    Replace(Expression),
    /// The two stages around a sort of documents with metadata.
    AttachMetadata,
    DetachMetadata,
    Distances(Box<Distances>),
}

/// What `$geoNear` writes of the metadata, and where.
#[derive(Debug)]
pub(super) struct Distances {
    pub(super) distance: Option<Path>,
    pub(super) location: Option<Path>,
    pub(super) multiplier: f64,
}

impl Distances {
    fn write(&self, document: &Document, context: &Context) -> Result<Document> {
        let [distance, point] =
            [NEAR_DISTANCE, NEAR_POINT].map(|it| context.metadata().get(it.as_bytes()));
        let distance =
            distance.and_then(|it| it.view().as_f64()).map(|it| Value::from(it * self.multiplier));
        let mut result = document.clone();
        for (path, value) in [(&self.distance, &distance), (&self.location, &point)] {
            if let Some(path) = path {
                result = with_path(
                    result.view(),
                    path.parts(),
                    value.as_ref().map(Value::view),
                    context,
                )?;
            }
        }
        check_depth((&result).into(), context)?;
        context.metadata().set(doc! {(NEAR_DISTANCE): distance, (NEAR_POINT): point});
        Ok(result)
    }
}

impl Transform {
    /// Returns `None` if `name` is another kind of stage.
    pub(super) fn parse(
        name: &[u8],
        spec: ValueRef<'_>,
        context: &Context,
    ) -> Result<Option<Self>> {
        Ok(Some(match name {
            b"$project" => Self::Project(Projection::project(spec, context)?),
            b"$addFields" | b"$set" => Self::Project(Projection::add_fields(spec, context)?),
            b"$unset" => Self::Project(Projection::unset(spec, context)?),
            b"$replaceWith" => Self::Replace(Expression::compile(spec, context)?),
            b"$replaceRoot" => {
                let [root] = REPLACE_ROOT.arguments("$replaceRoot", spec)?;
                Self::Replace(Expression::compile(root.unwrap_or_default(), context)?)
            }
            _ => return Ok(None),
        }))
    }

    pub(super) fn apply(&self, document: &Document, context: &Context) -> Result<Document> {
        match self {
            Self::Project(projection) => {
                let result = projection.apply(document, context)?;
                check_depth((&result).into(), context).map(|()| result)
            }
            Self::AttachMetadata => scores::attach(document, context),
            Self::DetachMetadata => scores::detach(document, context),
            Self::Distances(distances) => distances.write(document, context),
            Self::Replace(root) => {
                let result = into_document(root.evaluate(document, context)?)?;
                // A small part would keep all of `document` in memory, unaccounted for.
                Ok(if 2 * result.byte_len() < document.byte_len() {
                    result.detach()
                } else {
                    result
                })
            }
        }
    }
}

pub(super) fn into_document(value: Option<Value>) -> Result<Document> {
    match value {
        Some(Value::Document(document)) => Ok(document),
        Some(other) => fail!(40228, "the new document must be an object, found {other}"),
        None => fail!(40228, "the new document must be an object, but it is missing"),
    }
}

/// The stages of an update.
#[derive(Debug)]
pub struct UpdatePipeline(Vec<Transform>);

impl UpdatePipeline {
    /// Parses `stages`, which may only project or replace the document.
    pub fn parse(stages: ArrayRef<'_>, context: &Context) -> Result<Self> {
        let _evaluation = context.begin();
        let mut transforms = Vec::new();
        for (name, spec) in options::stages(stages)? {
            // MongoDB does not fold the constants of an update.
            let parse = || Transform::parse(&name, spec, context);
            let Some(transform) = context.deferring_failures(parse)? else {
                fail!(72, "{name} is not allowed within an update");
            };
            transforms.push(transform);
        }
        Ok(Self(transforms))
    }

    /// Applies all stages, within the budget of one document.
    pub fn apply(&self, document: &Document, context: &Context) -> Result<Document> {
        let _evaluation = context.begin();
        let before = context.allocated_bytes();
        self.0.iter().try_fold(document.clone(), |document, transform| {
            context.release(context.allocated_bytes().saturating_sub(before));
            transform.apply(&document, context)
        })
    }
}
