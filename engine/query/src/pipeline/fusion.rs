//! `$rankFusion`: runs several ranked queries on the collection, and scores each result by rank.
//!
//! Each input is a subquery, and so uses indexes. The stage returns the documents in the order of
//! `_id`, and a sort by their score follows it.

use std::collections::{BTreeMap, BTreeSet};

use millpond_bson::{Array, ArrayBuilder, ArrayRef, Document, Str, Value, ValueRef, doc, key};

use super::{
    join::{self, Check, Results},
    options::{self, boolean, mismatch, present, signature},
    ranking::check_memory,
};
use crate::{
    Code, Context, Error, Result, Sort,
    dependencies::Uses,
    error::fail,
    expression::{
        syntax::{Signature, optional},
        writer::{COPY_BYTES_PER_STEP, ENTRY_BYTES, ENTRY_STEPS},
    },
    filter::has_text,
    metadata::{SCORE, SCORE_DETAILS, TEXT_SCORE, VECTOR_SCORE},
    path::check_field_name,
    request::Subquery,
};

/// Added to each rank, so that the first few ranks do not outweigh all others.
const RANK_OFFSET: f64 = 60.0;
const INPUTS_MAX: usize = 1000;
const DESCRIPTION: &str = "the sum of weight / (60 + rank) over the input pipelines";

const OPTIONS: Signature = Signature::new(
    9,
    40415,
    &[optional("input"), optional("combination"), optional("scoreDetails")],
);
const INPUT: Signature = signature(&[optional("pipelines")]);
const COMBINATION: Signature = signature(&[optional("weights")]);

#[derive(Debug)]
pub(super) struct Fusion {
    inputs: Vec<Input>,
    has_details: bool,
    variables: Document,
    /// The input that is being read, and how far.
    reading: usize,
    place: Option<Place>,
    results: Results,
    /// The documents so far and their ranks, by the key of `_id`.
    fused: BTreeMap<Vec<u8>, (Document, Vec<Rank>)>,
    fused_bytes: usize,
}

#[derive(Debug)]
struct Input {
    name: Str,
    /// Stages that return `{document, score}`.
    stages: Array,
    /// The order of the results. Those that are equal in it have the same rank.
    order: Option<Sort>,
    weight: f64,
}

/// The number of an input's results so far, and the rank and the sort key of the last.
#[derive(Debug, Default)]
struct Place {
    count: i32,
    rank: i32,
    key: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug)]
struct Rank {
    input: usize,
    rank: i32,
    score: Option<f64>,
}

impl Fusion {
    pub(super) fn parse(spec: ValueRef<'_>, check: Check, context: &Context) -> Result<Box<Self>> {
        let [input, combination, details] = OPTIONS.arguments("$rankFusion", spec)?.map(present);
        let has_details = boolean("scoreDetails", details, false)?;
        let [pipelines] = INPUT.arguments("input", input.ok_or_else(|| missing("input"))?)?;
        let pipelines = object("pipelines", pipelines)?;
        if !(1..=INPUTS_MAX).contains(&pipelines.len()) {
            fail!(Code::BAD_VALUE, "$rankFusion requires 1 to {INPUTS_MAX} input pipelines");
        }
        let (mut inputs, mut names) = (Vec::new(), BTreeSet::new());
        for (name, stages) in &pipelines {
            let list =
                stages.as_array().ok_or_else(|| mismatch("a pipeline", "an array", stages))?;
            check_field_name(&name)?;
            if !names.insert(name.as_bytes()) {
                fail!(9921000, "$rankFusion has the pipeline '{name}' twice");
            }
            inputs.push(Input::parse(name.into(), list, check, context)?);
        }
        if let Some(combination) = combination {
            let [weights] = COMBINATION.arguments("combination", combination)?;
            set_weights(&mut inputs, &object("weights", weights)?, context)?;
        }
        let variables = join::variables(&[], context)?;
        context.reserve(size_of::<Self>() + variables.byte_len())?;
        let fusion = Self {
            inputs,
            has_details,
            variables,
            reading: 0,
            place: None,
            results: Results::new(context),
            fused: BTreeMap::new(),
            fused_bytes: 0,
        };
        context.metadata().set(fusion.metadata(&[]));
        Ok(Box::new(fusion))
    }

    /// Returns the next document, after it has read all inputs.
    pub(super) fn pull(&mut self, bytes_max: usize, context: &Context) -> Result<Option<Document>> {
        while let Some(input) = self.inputs.get(self.reading) {
            if self.place.is_none() {
                self.place = Some(Place::default());
                self.results.open(Subquery {
                    collection: context.collection().map(Into::into),
                    stages: input.stages.clone(),
                    variables: self.variables.clone(),
                });
            }
            match self.results.peek(context)? {
                Some(result) => self.add(&result, context)?,
                None => (self.reading, self.place) = (self.reading + 1, None),
            }
            check_memory("$rankFusion", self.memory_bytes(), bytes_max)?;
        }
        context.charge(ENTRY_STEPS + 16 * self.inputs.len())?;
        let Some((id, (document, ranks))) = self.fused.pop_first() else { return Ok(None) };
        self.fused_bytes -= entry_bytes(&id, &document) + size_of_val(ranks.as_slice());
        context.metadata().set(self.metadata(&ranks));
        Ok(Some(document))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.fused_bytes + self.results.memory_bytes()
    }

    /// Ranks the next result of the current input.
    fn add(&mut self, result: &Document, context: &Context) -> Result<()> {
        context.charge(ENTRY_STEPS + result.byte_len() / COPY_BYTES_PER_STEP)?;
        let document = result.get("document").and_then(ValueRef::as_document);
        let document = document.unwrap_or_default().to_document();
        let score = result.get("score").and_then(ValueRef::as_f64);
        context.metadata().set(doc! {(SCORE): score, (TEXT_SCORE): score, (VECTOR_SCORE): score});
        let order = self.inputs[self.reading].order.as_ref();
        let sort_key = order.map(|order| order.key(&document, context)).transpose()?;
        self.results.advance();

        let place = self.place.get_or_insert_default();
        place.count = place.count.saturating_add(1);
        if sort_key.is_none() || sort_key != place.key {
            (place.rank, place.key) = (place.count, sort_key);
        }
        let id = key::encode(document.get("_id").unwrap_or_default());
        let (_, ranks) = self.fused.entry(id).or_insert_with_key(|id| {
            self.fused_bytes += entry_bytes(id, &document);
            (document.detach(), Vec::new())
        });
        ranks.push(Rank { input: self.reading, rank: place.rank, score });
        self.fused_bytes += size_of::<Rank>();
        Ok(())
    }

    fn metadata(&self, ranks: &[Rank]) -> Document {
        let share = |it: &Rank| self.inputs[it.input].weight / (RANK_OFFSET + f64::from(it.rank));
        let score = ranks.iter().fold(0.0, |sum, rank| sum + share(rank));
        if !self.has_details {
            return doc! {(SCORE): score};
        }
        let mut details = ArrayBuilder::new();
        for (position, input) in self.inputs.iter().enumerate() {
            details.document(|out| {
                out.append("inputPipelineName", input.name.view());
                match ranks.binary_search_by_key(&position, |it| it.input).map(|at| ranks[at]) {
                    Ok(Rank { rank, score, .. }) => {
                        out.append("rank", rank).append("weight", input.weight);
                        out.append_some("value", score).append("details", Array::new());
                    }
                    Err(_) => _ = out.append("rank", "NA"),
                }
            });
        }
        let details =
            doc! {"value": score, "description": DESCRIPTION, "details": details.finish()};
        doc! {(SCORE): score, (SCORE_DETAILS): details}
    }
}

impl Input {
    fn parse(name: Str, specs: ArrayRef<'_>, check: Check, context: &Context) -> Result<Self> {
        let (mut order, mut is_ranked, mut is_scored) = (None, false, false);
        for (position, (stage, spec)) in options::stages(specs)?.into_iter().enumerate() {
            let fields = spec.as_document().unwrap_or_default();
            match stage.as_bytes() {
                b"$sort" => (order, is_ranked) = (Some(fields.to_document()), true),
                b"$vectorSearch" | b"$search" => {
                    (order, is_ranked, is_scored) = (Some(by_score()), true, true);
                }
                b"$sample" => order = None,
                b"$match" => is_scored |= has_text(fields)?,
                b"$skip" | b"$limit" => {}
                b"$rankFusion" | b"$scoreFusion" => {
                    let code = if position == 0 { 10473002 } else { 10170100 };
                    fail!(code, "an input of $rankFusion cannot contain {stage}")
                }
                _ => fail!(9191103, "an input of $rankFusion can only select, unlike {stage}"),
            }
        }
        if specs.is_empty() {
            fail!(9834300, "the input '{name}' of $rankFusion is empty");
        }
        let inner = context.for_checking(&[])?;
        check(specs, &inner)?;
        context.note(inner.uses() | Uses::ROUTER);
        context.charge(inner.work_done() as usize)?;
        context.reserve(size_of::<Self>() + 2 * specs.byte_len() + inner.reserved_bytes())?;
        if !is_ranked {
            fail!(9191100, "the input '{name}' of $rankFusion requires a $sort or a $vectorSearch");
        }
        let score = if is_scored { doc! {"$meta": SCORE}.into() } else { Value::Null };
        let last = doc! {"$replaceWith": {"document": "$$ROOT", "score": score}};
        let stages = specs.iter().chain([(&last).into()]).collect();
        Ok(Self { name, stages, order: order.as_ref().map(Sort::parse).transpose()?, weight: 1.0 })
    }
}

/// Returns the sort that puts the highest score first.
pub(super) fn by_score() -> Document {
    doc! {"score": {"$meta": SCORE}}
}

fn set_weights(inputs: &mut [Input], weights: &Document, context: &Context) -> Result<()> {
    if weights.len() > inputs.len() {
        fail!(9460301, "$rankFusion has more weights than input pipelines");
    }
    for (name, weight) in weights {
        context.charge(inputs.len() * (1 + name.len() / 64))?;
        let Some(input) = inputs.iter_mut().find(|input| input.name == name) else {
            fail!(9967500, "$rankFusion has a weight for the unknown pipeline '{name}'");
        };
        input.weight = match weight.as_f64() {
            Some(weight @ 0.0..) => weight,
            Some(_) => fail!(9460300, "the weight of '{name}' cannot be {weight}"),
            None => fail!(13118, "the weight of '{name}' must be a number, found {weight}"),
        };
    }
    Ok(())
}

fn object(name: &str, option: Option<ValueRef<'_>>) -> Result<Document> {
    let value = present(option).ok_or_else(|| missing(name))?;
    value.as_document().map(|it| it.to_document()).ok_or_else(|| mismatch(name, "an object", value))
}

fn missing(name: &str) -> Error {
    Error::new(Code::IDL_FAILED_TO_PARSE, format!("$rankFusion requires '{name}'"))
}

fn entry_bytes(id: &[u8], document: &Document) -> usize {
    2 * ENTRY_BYTES + id.len() + document.byte_len()
}
