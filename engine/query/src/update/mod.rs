//! Updates: replacements, update operators and pipelines.
//!
//! `parse` arranges the operators in a `tree` by path, and `apply` walks it beside the document.
//! `operator` and `array` compute the new value of one field. The input is never changed, so an
//! update that fails has no effect.

mod apply;
mod array;
mod description;
mod operator;
mod parse;
mod tree;

use millpond_bson::{Document, ObjectId, ValueRef, compare};

pub use self::description::complete_description;
use self::{apply::Applier, description::Description, tree::Operators};
use crate::{
    Code, Context, Filter, Result, error::fail, path::is_operator, pipeline::UpdatePipeline,
    storage,
};

/// A parsed update.
#[derive(Debug)]
pub struct Update(Kind);

#[derive(Debug)]
enum Kind {
    Replacement(Document),
    Operators(Operators),
    Pipeline(UpdatePipeline),
}

/// The result of an update that changed a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Updated {
    /// The new document. It is valid for storage, and its `_id` has the same key as before.
    pub document: Document,
    /// What [`complete_description`] turns into the `updateDescription` of a change event.
    ///
    /// `None` for a replacement, if paths cannot express the change, or if the paths alone exceed
    /// 4 MiB or the space that the document leaves in a record.
    pub description: Option<Document>,
}

impl Update {
    /// Parses a replacement, a document of operators, or an array of stages.
    pub fn parse(
        spec: ValueRef<'_>,
        array_filters: &[Document],
        context: &Context,
    ) -> Result<Self> {
        let _evaluation = context.begin();
        Ok(Self(match spec {
            ValueRef::Document(spec)
                if spec.first().is_some_and(|(name, _)| is_operator(&name)) =>
            {
                Kind::Operators(parse::operators(spec, array_filters, context)?)
            }
            ValueRef::Document(replacement) => Kind::Replacement(replacement.to_document()),
            ValueRef::Array(_) if !array_filters.is_empty() => {
                fail!(Code::FAILED_TO_PARSE, "a pipeline update cannot have arrayFilters")
            }
            ValueRef::Array(stages) => Kind::Pipeline(UpdatePipeline::parse(stages, context)?),
            _ => fail!(Code::FAILED_TO_PARSE, "an update must be an object or an array"),
        }))
    }

    /// Returns whether the update replaces the whole document.
    pub fn is_replacement(&self) -> bool {
        matches!(self.0, Kind::Replacement(_))
    }

    /// Updates a stored document that `filter` matched. Returns `None` if no byte changes.
    ///
    /// Fails if an operator does not fit the document, `_id` would change, or the result is too
    /// large or too deep.
    pub fn apply(
        &self,
        old: &Document,
        filter: &Filter,
        context: &Context,
    ) -> Result<Option<Updated>> {
        let _evaluation = context.begin();
        let mut description = None;
        let new = match &self.0 {
            Kind::Replacement(replacement) => {
                replacement.iter().try_for_each(|(name, _)| apply::check_top_level_name(name))?;
                replacement.clone()
            }
            Kind::Operators(operators) => {
                let position =
                    if operators.is_positional { filter.position(old, context)? } else { None };
                let description = description.insert(Description::default());
                Applier::for_update(operators, old, position, description, context).run()?
            }
            Kind::Pipeline(pipeline) => pipeline.apply(old, context)?,
        };
        let document = self.prepare(old, &new, ValueRef::Null, context)?;
        if document == *old {
            return Ok(None);
        } else if let Kind::Pipeline(_) = self.0 {
            description = Description::between(old.view(), document.view());
        }
        let description = description.and_then(|it| it.finish(&document));
        Ok(Some(Updated { document, description }))
    }

    /// Returns the document to insert when `filter` matched nothing, valid for storage.
    ///
    /// The update applies to the filter's equalities; a replacement takes only `_id` from them.
    /// `new_id` is used if neither gives an `_id`.
    pub fn upsert(&self, filter: &Filter, new_id: ObjectId, context: &Context) -> Result<Document> {
        let _evaluation = context.begin();
        let is_seeded = |name: &[u8]| !self.is_replacement() || name == b"_id";
        let equalities = parse::equalities(filter, is_seeded, context)?;
        let seed = Applier::for_insert(&equalities, &Document::new(), context).run()?;
        let new = match &self.0 {
            Kind::Replacement(replacement) => replacement.clone(),
            Kind::Operators(operators) => Applier::for_insert(operators, &seed, context).run()?,
            Kind::Pipeline(pipeline) => pipeline.apply(&seed, context)?,
        };
        self.prepare(&seed, &new, new_id.into(), context)
    }

    /// Returns `new` as it is stored. Fails unless it keeps the `_id` of `old`.
    fn prepare(
        &self,
        old: &Document,
        new: &Document,
        default_id: ValueRef<'_>,
        context: &Context,
    ) -> Result<Document> {
        context.charge(new.byte_len() / 16)?;
        let is_whole = !matches!(self.0, Kind::Operators(_));
        let old_id = old.get("_id");
        let is_kept = |id| new.get("_id").map_or(is_whole, |new_id| compare(id, new_id).is_eq());
        if !old_id.is_none_or(is_kept) {
            fail!(Code::IMMUTABLE_FIELD, "the update would modify the immutable field '_id'");
        }
        let now = context.time_for_empty_timestamps().filter(|_| is_whole);
        storage::normalize(new, || old_id.unwrap_or(default_id), now)
    }
}
