//! `$lookup`: matches by the equality of two fields, by a pipeline, or by both.

use millpond_bson::{Document, Str, Value, ValueRef};

use super::{
    condition::{Condition, Correlation, local_values},
    foreign::{Foreign, Search, leading_filter},
    subquery::{self, Check, Nested, has_own_documents},
};
use crate::{
    Code, Context, Expression, Path, Result,
    error::fail,
    expression::syntax::{Signature, check_variable_name, optional},
    pipeline::options::{mismatch, present, required_string, signature, string},
};

const OPTIONS: Signature = signature(&[
    optional("from"),
    optional("as"),
    optional("localField"),
    optional("foreignField"),
    optional("let"),
    optional("pipeline"),
]);

/// The memory of the values of later documents that one subquery serves at most.
const AHEAD_BYTES_MAX: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct Lookup {
    /// The local and the foreign field.
    fields: Option<(Path, Path)>,
    names: Vec<Str>,
    /// The value of each variable in `names`.
    values: Vec<Expression>,
    correlations: Vec<Correlation>,
    pub(super) foreign: Foreign,
    /// The documents so far, and the number at which those of the last look ahead end.
    started: usize,
    foreseen: usize,
}

impl Lookup {
    /// Returns the stage and the path of its output.
    pub(super) fn parse(
        spec: ValueRef<'_>,
        check: Check,
        context: &Context,
    ) -> Result<(Self, Path)> {
        let Some(fields) = spec.as_document() else {
            fail!(Code::FAILED_TO_PARSE, "$lookup requires an object, found {spec}");
        };
        let from = fields.get("from").map(parse_from).transpose()?;
        let stages = fields.get("pipeline").map(|stages| {
            stages.as_array().ok_or_else(|| mismatch("'pipeline' of $lookup", "an array", stages))
        });
        let stages = stages.transpose()?;
        if from.is_none() && !has_own_documents(fields.get("pipeline")) {
            fail!(Code::FAILED_TO_PARSE, "$lookup requires 'from', or $documents as first stage");
        }
        let [_, output, local, foreign, variables, _] = OPTIONS.arguments("$lookup", spec)?;
        let output = Path::parse(required_string("'as' of $lookup", output)?)?;
        let (names, values) = parse_variables(present(variables), context)?;
        let fields = parse_fields(local, foreign)?;
        if stages.is_none() && (fields.is_none() || present(variables).is_some()) {
            fail!(
                Code::FAILED_TO_PARSE,
                "$lookup without 'pipeline' requires 'localField' and 'foreignField', and no 'let'"
            );
        }
        let stages = stages.unwrap_or_default();
        let nested = Nested::parse("$lookup", from, stages, &names, check, context)?;
        let correlations =
            leading_filter(nested.stages.view()).map_or_else(Vec::new, Correlation::all_of);
        let foreign = if fields.is_none() && names.is_empty() {
            Foreign::uncorrelated(nested, context)
        } else {
            let key = fields.as_ref().map(|(_, foreign)| foreign);
            let key = key.or(correlations.first().map(|first| &first.field));
            Foreign::correlated(nested, key.cloned(), context)
        };
        Ok((Self { fields, names, values, correlations, foreign, started: 0, foreseen: 0 }, output))
    }

    pub(super) fn local(&self) -> Option<&Path> {
        self.fields.as_ref().map(|(local, _)| local)
    }

    /// Lets the next search also find the matches of later documents. It takes no more of them than
    /// have been joined, because the query may end at any document.
    pub(super) fn look_ahead<'a>(
        &mut self,
        later: impl Iterator<Item = &'a Document>,
        context: &Context,
    ) {
        let is_due = self.started >= self.foreseen && self.foreign.searches_ahead();
        let Some((local, _)) = self.fields.as_ref().filter(|_| is_due) else { return };
        let (_evaluation, mut all, mut bytes) = (context.begin(), Vec::new(), 0);
        self.foreseen = self.started + 1;
        for document in later.take(self.started) {
            // An error is left to the search for that document.
            let Ok(values) = values_of(document, local, context) else { break };
            bytes += values.iter().map(|it| size_of::<Value>() + it.byte_len()).sum::<usize>();
            if bytes > AHEAD_BYTES_MAX {
                break;
            }
            all.extend(values);
            self.foreseen += 1;
        }
        self.foreign.expect(all);
    }

    pub(super) fn start(
        &mut self,
        document: &Document,
        bytes_max: usize,
        context: &Context,
    ) -> Result<()> {
        let mut own = Vec::with_capacity(self.names.len());
        for (name, value) in self.names.iter().zip(&self.values) {
            own.push((name, value.evaluate(document, context)?));
        }
        let mut conditions = Vec::new();
        if let Some((local, foreign)) = &self.fields {
            let values = values_of(document, local, context)?;
            conditions.push(Condition { path: foreign.clone(), values });
        }
        conditions.extend(self.correlations.iter().filter_map(|it| it.condition(&own, context)));
        let variables = if self.foreign.has_stages() {
            subquery::variables(&own, context)?
        } else {
            Document::new()
        };
        self.foreign.start(Search { conditions, variables }, bytes_max);
        self.started += 1;
        Ok(())
    }
}

/// Returns the values by which a document is joined. There is at least one.
fn values_of(document: &Document, local: &Path, context: &Context) -> Result<Vec<Value>> {
    let mut values = Vec::new();
    local_values(document.into(), local.parts(), &mut values, context)?;
    if values.is_empty() {
        values.push(Value::Null);
    }
    Ok(values)
}

fn parse_from(from: ValueRef<'_>) -> Result<&str> {
    const NAMESPACE: Signature = signature(&[optional("db"), optional("coll")]);
    if from.as_document().is_some() {
        let [database, collection] = NAMESPACE.arguments("'from' of $lookup", from)?;
        string("db", database).and(string("coll", collection))?;
    }
    let Some(name) = from.as_str() else {
        fail!(Code::FAILED_TO_PARSE, "'from' of $lookup must be a string, found {from}");
    };
    Ok(name)
}

fn parse_fields(
    local: Option<ValueRef<'_>>,
    foreign: Option<ValueRef<'_>>,
) -> Result<Option<(Path, Path)>> {
    let local = string("localField", local)?.filter(|path| !path.is_empty());
    let foreign = string("foreignField", foreign)?.filter(|path| !path.is_empty());
    match (local, foreign) {
        (Some(local), Some(foreign)) => Ok(Some((Path::parse(local)?, Path::parse(foreign)?))),
        (None, None) => Ok(None),
        _ => fail!(Code::FAILED_TO_PARSE, "'localField' and 'foreignField' require each other"),
    }
}

fn parse_variables(
    spec: Option<ValueRef<'_>>,
    context: &Context,
) -> Result<(Vec<Str>, Vec<Expression>)> {
    let Some(spec) = spec else { return Ok(Default::default()) };
    let variables = spec.as_document().ok_or_else(|| mismatch("let", "an object", spec))?;
    let parse = |(name, value)| {
        check_variable_name(name)?;
        Ok((Str::from(name), Expression::compile(value, context)?))
    };
    variables.iter().map(parse).collect()
}
