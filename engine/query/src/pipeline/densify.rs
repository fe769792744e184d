//! `$densify`: adds documents where a sequence of numbers or dates has gaps.
//!
//! The stage follows a sort. It keeps for each partition how far its sequence has come.

use std::collections::BTreeMap;

use millpond_bson::{Document, DocumentBuilder, Number, Value, ValueRef};

use super::{
    options::{self, mismatch, parse_sort, signature},
    progress::Progress,
    ranking::check_memory,
    unwind::with_path,
};
use crate::{
    Context, Path, Result, Sort,
    error::fail,
    expression::{
        calendar::Unit,
        syntax::{Signature, optional, required},
        writer::{ENTRY_BYTES, check_depth, entry_key},
    },
};

const DENSIFY: Signature = Signature::new(
    9,
    40415,
    &[required("field", 40414), optional("partitionByFields"), required("range", 40414)],
);
const RANGE: Signature =
    signature(&[required("step", 40414), optional("unit"), required("bounds", 40414)]);

/// The number of documents that one stage may add.
const GENERATED_MAX: usize = 500_000;

#[derive(Debug)]
pub(super) struct Densify {
    field: Path,
    partition_fields: Vec<Path>,
    range: Range,
    /// The sequence of each partition, by the key of its fields.
    sequences: BTreeMap<Vec<u8>, Sequence>,
    sequence_bytes: usize,
    /// The smallest and the largest value so far.
    extent: Option<(Number, Number)>,
    /// The document that follows the gap which is being filled.
    pending: Option<Pending>,
    generated: usize,
}

/// The values of the sequences. Here and below, a date is the number of its milliseconds.
#[derive(Debug)]
struct Range {
    step: Number,
    unit: Option<Unit>,
    bounds: Bounds,
}

#[derive(Clone, Copy, Debug)]
enum Bounds {
    /// From the smallest to the largest value of all documents.
    Full,
    /// From the smallest to the largest value of each partition.
    Partition,
    /// From the first value to just before the second.
    Explicit(Number, Number),
}

#[derive(Debug)]
struct Sequence {
    /// The fields that identify the partition.
    fields: Document,
    origin: Number,
    steps: i64,
    /// The next value, unless it lies beyond all dates.
    next: Option<Number>,
}

#[derive(Debug)]
struct Pending {
    document: Document,
    key: Vec<u8>,
    value: Number,
}

impl Densify {
    /// Returns the order that the input must have, and the stage.
    pub(super) fn parse(spec: ValueRef<'_>, context: &Context) -> Result<(Sort, Self)> {
        let [field, partition, range] = DENSIFY.arguments("$densify", spec)?;
        let field = Path::parse(options::required_string("'field'", field)?)?;
        let partition_fields = options::paths("'partitionByFields'", partition, context)?;
        let range = Range::parse(range.unwrap_or_default())?;
        let mut order = DocumentBuilder::new();
        for path in &partition_fields {
            if path.parts().starts_with(field.parts()) {
                fail!(8993000, "'partitionByFields' cannot include the field '{field}'");
            } else if field.parts().starts_with(path.parts()) {
                fail!(9554500, "'partitionByFields' cannot include a parent of '{field}'");
            } else if !matches!(range.bounds, Bounds::Full) {
                order.append(path.to_string(), 1);
            }
        }
        if partition_fields.is_empty() && matches!(range.bounds, Bounds::Partition) {
            fail!(5733408, "the bounds 'partition' require 'partitionByFields'");
        }
        order.append(field.to_string(), 1);
        let mut stage = Self {
            field,
            partition_fields,
            range,
            sequences: BTreeMap::new(),
            sequence_bytes: 0,
            extent: None,
            pending: None,
            generated: 0,
        };
        // The only partition exists even without documents.
        if let (Bounds::Explicit(lower, _), []) = (stage.range.bounds, &*stage.partition_fields) {
            stage.enter(context.key(&Document::new()), Document::new(), lower);
        }
        Ok((parse_sort(&order.finish(), context)?, stage))
    }

    /// Takes a document, unless it has no value and so passes as it is.
    pub(super) fn push(
        &mut self,
        document: &Document,
        bytes_max: usize,
        context: &Context,
    ) -> Result<bool> {
        let value = match (value_at(document, &self.field, context)?, self.range.unit) {
            (None | Some(ValueRef::Null | ValueRef::Undefined), _) => return Ok(false),
            (Some(ValueRef::DateTime(ms)), Some(_)) => Number::Int64(ms),
            (Some(value), unit) => match value.as_number() {
                Some(number) if unit.is_none() => number,
                None if value.as_date_time().is_none() => {
                    fail!(5733201, "$densify requires numbers or dates, found {value}")
                }
                _ => fail!(6053600, "$densify requires a unit for dates, and none for numbers"),
            },
        };
        let mut fields = Document::new();
        for path in &self.partition_fields {
            if let Some(value) = value_at(document, path, context)? {
                fields = with_path(fields.view(), path.parts(), Some(value), context)?;
            }
        }
        let key = entry_key((&fields).into(), context)?;
        let smallest = self.extent.map_or(value, |(smallest, _)| smallest);
        self.extent = Some((smallest, value));
        let origin = match self.range.bounds {
            Bounds::Full => smallest,
            Bounds::Explicit(lower, _) => lower,
            Bounds::Partition => {
                if !self.sequences.contains_key(&key) {
                    (self.sequences, self.sequence_bytes) = (BTreeMap::new(), 0);
                }
                value
            }
        };
        self.enter(key.clone(), fields, origin);
        self.pending = Some(Pending { document: document.clone(), key, value });
        check_memory("$densify", self.memory_bytes(), bytes_max).map(|()| true)
    }

    /// Starts the sequence of a partition at `origin`, unless it has started.
    fn enter(&mut self, key: Vec<u8>, fields: Document, origin: Number) {
        self.sequence_bytes += fields.byte_len();
        if let Some(sequence) = self.sequences.get_mut(&key) {
            self.sequence_bytes -= sequence.fields.byte_len();
            sequence.fields = fields;
        } else {
            self.sequence_bytes += 2 * ENTRY_BYTES + key.len();
            self.sequences.insert(key, Sequence { fields, origin, steps: 0, next: Some(origin) });
        }
    }

    /// Returns the next document before the pending one, and then that one.
    pub(super) fn pull(&mut self, context: &Context) -> Result<Option<Document>> {
        let Some(Pending { key, value, .. }) = &self.pending else { return Ok(None) };
        context.charge(key.len() / ENTRY_BYTES)?;
        let sequence = self.sequences.get_mut(key).expect("the push has entered the partition");
        match sequence.next.filter(|next| self.range.contains(*next)) {
            Some(next) if next < *value => {
                let document = self.range.generate(sequence, next, &self.field, context)?;
                return self.count(document);
            }
            Some(next) if next == *value => self.range.advance(sequence),
            _ => {}
        }
        Ok(self.pending.take().map(|pending| pending.document))
    }

    /// After the input, continues the sequences up to the upper bound.
    pub(super) fn complete(&mut self, context: &Context) -> Result<Progress> {
        let Some(mut first) = self.sequences.first_entry() else { return Ok(Progress::Drained) };
        let is_wanted = |next: &Number| match self.range.bounds {
            Bounds::Full => self.extent.is_some_and(|(_, largest)| *next <= largest),
            Bounds::Partition => false,
            Bounds::Explicit(_, upper) => *next < upper,
        };
        if let Some(next) = first.get().next.filter(is_wanted) {
            let document = self.range.generate(first.get_mut(), next, &self.field, context)?;
            return self.count(document).map(Into::into);
        }
        let (key, sequence) = first.remove_entry();
        self.sequence_bytes -= 2 * ENTRY_BYTES + key.len() + sequence.fields.byte_len();
        Ok(Progress::Working)
    }

    fn count(&mut self, generated: Document) -> Result<Option<Document>> {
        self.generated += 1;
        if self.generated > GENERATED_MAX {
            fail!(5897900, "$densify would add more than {GENERATED_MAX} documents");
        }
        Ok(Some(generated))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let pending = self.pending.as_ref();
        self.sequence_bytes + pending.map_or(0, |it| it.document.byte_len() + it.key.len())
    }
}

impl Range {
    fn parse(spec: ValueRef<'_>) -> Result<Self> {
        let [step, unit, bounds] = RANGE.arguments("'range' of $densify", spec)?;
        let step = step.unwrap_or_default();
        let step = step.as_number().ok_or_else(|| mismatch("'step'", "a number", step))?;
        let unit = options::string("'unit'", unit)?.map(options::unit).transpose()?;
        if step <= Number::Int32(0) {
            fail!(5733401, "'step' of $densify must be positive, found {step}");
        } else if unit.is_some() && step.as_i64().is_none() {
            fail!(6586400, "'step' of $densify must be an integer if it has a unit, found {step}");
        }
        Ok(Self { step, unit, bounds: Bounds::parse(bounds.unwrap_or_default(), unit)? })
    }

    fn contains(&self, value: Number) -> bool {
        !matches!(self.bounds, Bounds::Explicit(_, upper) if value >= upper)
    }

    /// Returns the document for `next`, and advances its sequence.
    fn generate(
        &self,
        sequence: &mut Sequence,
        next: Number,
        field: &Path,
        context: &Context,
    ) -> Result<Document> {
        let value: Value = match self.unit {
            Some(_) => Value::DateTime(next.saturate_to_i64()),
            None => next.into(),
        };
        let document =
            with_path(sequence.fields.view(), field.parts(), Some(value.view()), context)?;
        check_depth((&document).into(), context)?;
        self.advance(sequence);
        Ok(document)
    }

    fn advance(&self, sequence: &mut Sequence) {
        sequence.steps += 1;
        sequence.next = match self.unit {
            None => sequence.next.map(|next| next + self.step),
            // Counting from the origin keeps the day of the month after a short month.
            Some(unit) => (self.step.saturate_to_i64().checked_mul(sequence.steps))
                .and_then(|count| unit.add_in_utc(sequence.origin.saturate_to_i64(), count))
                .map(Number::Int64),
        };
    }
}

impl Bounds {
    fn parse(spec: ValueRef<'_>, unit: Option<Unit>) -> Result<Self> {
        let items = match spec {
            ValueRef::String(name) if name == "full" => return Ok(Self::Full),
            ValueRef::String(name) if name == "partition" => return Ok(Self::Partition),
            ValueRef::String(_) => fail!(5946802, "unknown bounds {spec} of $densify"),
            ValueRef::Array(items) => items.iter().take(3).collect::<Vec<_>>(),
            _ => fail!(5733404, "'bounds' of $densify must be a string or an array"),
        };
        let [lower, upper] = items[..] else {
            fail!(5733403, "'bounds' of $densify must have two items, found {spec}");
        };
        let code = match (lower.as_number(), upper.as_number(), lower, upper) {
            _ if millpond_bson::compare(lower, upper).is_gt() => 5733402,
            (Some(_), ..) if unit.is_some() => 5733409,
            (Some(lower), Some(upper), ..) => return Ok(Self::Explicit(lower, upper)),
            (Some(_), None, ..) => 5733406,
            (.., ValueRef::DateTime(lower), ValueRef::DateTime(upper)) if unit.is_some() => {
                return Ok(Self::Explicit(lower.into(), upper.into()));
            }
            (.., ValueRef::DateTime(_), ValueRef::DateTime(_)) => 5733410,
            (.., ValueRef::DateTime(_), _) => 5733405,
            _ => 5946800,
        };
        fail!(code, "'bounds' of $densify must be ascending numbers, or dates with a unit: {spec}")
    }
}

/// Returns the value at a path that leads through no array.
fn value_at<'a>(
    document: &'a Document,
    path: &Path,
    context: &Context,
) -> Result<Option<ValueRef<'a>>> {
    let mut value = Some(ValueRef::from(document));
    for name in path.parts() {
        value = match value {
            Some(ValueRef::Document(fields)) => context.field(fields, name)?,
            Some(ValueRef::Array(_)) => fail!(5733307, "$densify found an array within '{path}'"),
            _ => None,
        };
    }
    Ok(value)
}
