//! `$unionWith`: passes its input, and then the results of another pipeline.

use millpond_bson::{Document, ValueRef};

use super::subquery::{self, Check, Nested, Results, has_own_documents};
use crate::{
    Code, Context, Result,
    error::fail,
    expression::syntax::{Signature, optional},
    pipeline::options::{mismatch, present, string},
};

const OPTIONS: Signature = Signature::new(9, 40415, &[optional("coll"), optional("pipeline")]);

#[derive(Debug)]
pub(in crate::pipeline) struct Union(Results);

impl Union {
    pub(in crate::pipeline) fn parse(
        spec: ValueRef<'_>,
        check: Check,
        context: &Context,
    ) -> Result<Box<Self>> {
        let [collection, stages] = match spec {
            ValueRef::String(_) => [Some(spec), None],
            _ => OPTIONS.arguments("$unionWith", spec)?.map(present),
        };
        let collection = string("coll", collection)?;
        let list =
            stages.map(|it| it.as_array().ok_or_else(|| mismatch("pipeline", "an array", it)));
        let list = list.transpose()?.unwrap_or_default();
        if collection.is_none() && !has_own_documents(stages) {
            fail!(
                Code::FAILED_TO_PARSE,
                "$unionWith requires 'coll', or $documents as first stage"
            );
        }
        let nested = Nested::parse("$unionWith", collection, list, &[], check, context)?;
        let mut results = Results::new(context);
        let variables = subquery::variables(&[], context)?;
        context.reserve(size_of::<Self>() + variables.byte_len())?;
        results.open(nested.subquery(variables));
        Ok(Box::new(Self(results)))
    }

    /// Returns the next result of the other pipeline, after the end of the input.
    pub(in crate::pipeline) fn pull(&mut self, context: &Context) -> Result<Option<Document>> {
        let document = self.0.peek(context)?;
        self.0.advance();
        Ok(document)
    }

    pub(in crate::pipeline) fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }
}
