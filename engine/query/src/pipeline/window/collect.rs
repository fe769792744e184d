//! Window functions that keep values: lists, sets, the best or the outermost few, percentiles.

use std::collections::{BTreeMap, VecDeque, btree_map::Entry};

use millpond_bson::{Value, ValueRef};

use super::aggregate::{Aggregate, Input};
use crate::{
    Context, Result,
    error::fail,
    expression::{
        statistics,
        writer::{ArrayWriter, ENTRY_BYTES, ENTRY_STEPS, MergedFields, entry_key},
    },
    pipeline::accumulator::{End, items},
};

/// The samples that are compared or moved in one step of work.
const SAMPLES_PER_STEP: usize = 4;

/// Which values of an order are the result.
#[derive(Clone, Copy, Debug)]
pub(super) struct Selection {
    pub(super) end: End,
    /// The length of the resulting array. Without it, the result is a single value.
    pub(super) count: Option<usize>,
    /// Whether inputs leave, so that values which are not selected now may be selected later.
    pub(super) slides: bool,
}

impl Selection {
    /// Returns whether one of `kept` values can never be selected.
    fn has_surplus(&self, kept: usize) -> bool {
        !self.slides && kept > self.count.unwrap_or(1)
    }

    /// Returns the selected of `values`, the outermost first.
    fn select<'a>(&self, values: impl DoubleEndedIterator<Item = &'a Value>) -> Vec<ValueRef<'a>> {
        let (values, count) = (values.map(Value::view), self.count.unwrap_or(1));
        match self.end {
            End::Front => values.take(count).collect(),
            End::Back => values.rev().take(count).collect(),
        }
    }

    /// Returns the result with the selected of `values` in their order.
    fn in_order<'a>(
        &self,
        values: impl DoubleEndedIterator<Item = &'a Value>,
        context: &Context,
    ) -> Result<Option<Value>> {
        let mut selected = self.select(values);
        if let End::Back = self.end {
            selected.reverse();
        }
        self.finish(selected, context)
    }

    fn finish(&self, selected: Vec<ValueRef<'_>>, context: &Context) -> Result<Option<Value>> {
        match self.count {
            Some(_) => ArrayWriter::collect(selected, context).map(Some),
            None => Ok(selected.first().map(|value| value.to_value())),
        }
    }
}

/// Values in the order of their arrival.
#[derive(Debug, Default)]
struct Queue {
    values: VecDeque<Value>,
    memory_bytes: usize,
}

impl Queue {
    fn push(&mut self, value: Value) {
        self.memory_bytes += 2 * size_of::<Value>() + value.byte_len();
        self.values.push_back(value);
    }

    fn pop(&mut self, end: End) {
        let value = match end {
            End::Front => self.values.pop_front(),
            End::Back => self.values.pop_back(),
        };
        self.memory_bytes -= value.map_or(0, |value| 2 * size_of::<Value>() + value.byte_len());
    }
}

/// `$first`, `$last`, `$firstN`, `$lastN` and `$shift`.
#[derive(Debug)]
pub(super) struct Outermost {
    selection: Selection,
    /// The single result of an empty window.
    default: Value,
    queue: Queue,
}

impl Outermost {
    pub(super) fn new(selection: Selection, default: Value) -> Self {
        Self { selection, default, queue: Queue::default() }
    }
}

impl Aggregate for Outermost {
    fn add(&mut self, input: &Input, _: &Context) -> Result<()> {
        self.queue.push(input.value.clone().unwrap_or_default());
        if self.selection.has_surplus(self.queue.values.len()) {
            self.queue.pop(match self.selection.end {
                End::Front => End::Back,
                End::Back => End::Front,
            });
        }
        Ok(())
    }

    fn remove(&mut self, _: &Input, _: &Context) -> Result<()> {
        self.queue.pop(End::Front);
        Ok(())
    }

    fn result(&mut self, _: usize, _: &Value, context: &Context) -> Result<Value> {
        let result = self.selection.in_order(self.queue.values.iter(), context)?;
        Ok(result.unwrap_or_else(|| self.default.clone()))
    }

    fn clear(&mut self) {
        self.queue = Queue::default();
    }

    fn memory_bytes(&self) -> usize {
        self.queue.memory_bytes
    }
}

/// How the values of a [`List`] become its result.
#[derive(Clone, Copy, Debug)]
pub(super) enum Join {
    Push,
    ConcatArrays,
    MergeObjects,
}

/// The functions whose result contains all values.
#[derive(Debug)]
pub(super) struct List(Join, Queue);

impl List {
    pub(super) fn new(join: Join) -> Self {
        Self(join, Queue::default())
    }
}

impl Aggregate for List {
    fn add(&mut self, input: &Input, _: &Context) -> Result<()> {
        input.value.iter().for_each(|value| self.1.push(value.clone()));
        Ok(())
    }

    fn remove(&mut self, oldest: &Input, _: &Context) -> Result<()> {
        oldest.value.iter().for_each(|_| self.1.pop(End::Front));
        Ok(())
    }

    fn result(&mut self, _: usize, _: &Value, context: &Context) -> Result<Value> {
        let (mut array, mut merged) = (ArrayWriter::new(context), MergedFields::default());
        context.charge(self.1.values.len())?;
        for value in &self.1.values {
            match (self.0, value) {
                (Join::Push, _) => array.push(value.view())?,
                (Join::ConcatArrays, _) => {
                    items(value)?.iter().try_for_each(|it| array.push(it))?
                }
                (Join::MergeObjects, Value::Document(fields)) => {
                    fields.iter().try_for_each(|(name, value)| merged.set(name, value, context))?
                }
                (Join::MergeObjects, _) if value.is_nullish() => {}
                _ => fail!(40400, "$mergeObjects requires an object, found {value}"),
            }
        }
        if let Join::MergeObjects = self.0 { merged.finish(context) } else { Ok(array.finish()) }
    }

    fn clear(&mut self) {
        self.1 = Queue::default();
    }

    fn memory_bytes(&self) -> usize {
        self.1.memory_bytes
    }
}

/// `$min`, `$max`, `$top`, `$bottom` and their forms with `n`.
#[derive(Debug)]
pub(super) struct Best {
    selection: Selection,
    /// Whether the values are their own keys. Null is then ignored.
    is_by_value: bool,
    /// The values by their keys and indexes.
    values: BTreeMap<(Vec<u8>, usize), Value>,
    memory_bytes: usize,
}

impl Best {
    pub(super) fn by_value(selection: Selection) -> Self {
        Self { selection, is_by_value: true, values: BTreeMap::new(), memory_bytes: 0 }
    }

    pub(super) fn by_key(selection: Selection) -> Self {
        Self { is_by_value: false, ..Self::by_value(selection) }
    }

    fn key(&self, input: &Input, context: &Context) -> Result<Option<(Vec<u8>, usize)>> {
        context.charge(ENTRY_STEPS)?;
        let key = if self.is_by_value {
            input.present().map(|value| entry_key(value.view(), context)).transpose()?
        } else {
            Some(input.key.clone())
        };
        Ok(key.map(|key| (key, input.index)))
    }

    fn release(&mut self, entry: Option<((Vec<u8>, usize), Value)>) {
        self.memory_bytes -= entry.map_or(0, |((key, _), value)| entry_bytes(&key, &value));
    }
}

impl Aggregate for Best {
    fn add(&mut self, input: &Input, context: &Context) -> Result<()> {
        let Some(key) = self.key(input, context)? else { return Ok(()) };
        let value = input.value.clone().unwrap_or_default();
        self.memory_bytes += entry_bytes(&key.0, &value);
        self.values.insert(key, value);
        if self.selection.has_surplus(self.values.len()) {
            let worst = match self.selection.end {
                End::Front => self.values.pop_last(),
                End::Back => self.values.pop_first(),
            };
            self.release(worst);
        }
        Ok(())
    }

    fn remove(&mut self, oldest: &Input, context: &Context) -> Result<()> {
        let entry = self.key(oldest, context)?.and_then(|key| self.values.remove_entry(&key));
        self.release(entry);
        Ok(())
    }

    fn result(&mut self, _: usize, _: &Value, context: &Context) -> Result<Value> {
        let result = if self.is_by_value {
            self.selection.finish(self.selection.select(self.values.values()), context)?
        } else {
            self.selection.in_order(self.values.values(), context)?
        };
        Ok(result.unwrap_or_default())
    }

    fn clear(&mut self) {
        (self.values, self.memory_bytes) = (BTreeMap::new(), 0);
    }

    fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }
}

/// `$addToSet` and `$setUnion`.
#[derive(Debug, Default)]
pub(super) struct Set {
    is_union: bool,
    /// Each value and how often it occurs, by its key.
    members: BTreeMap<Vec<u8>, (Value, usize)>,
    memory_bytes: usize,
}

impl Set {
    pub(super) fn union() -> Self {
        Self { is_union: true, ..Self::default() }
    }

    fn entries(&self, input: &Input, context: &Context) -> Result<Vec<(Vec<u8>, Value)>> {
        let entry = |value: ValueRef<'_>| {
            let entry = (entry_key(value, context)?, value.detach());
            context.allocate(entry_bytes(&entry.0, &entry.1)).map(|()| entry)
        };
        match &input.value {
            Some(value) if self.is_union => items(value)?.iter().map(entry).collect(),
            value => value.iter().map(Value::view).map(entry).collect(),
        }
    }
}

impl Aggregate for Set {
    fn add(&mut self, input: &Input, context: &Context) -> Result<()> {
        for (key, value) in self.entries(input, context)? {
            let bytes = entry_bytes(&key, &value);
            let (_, count) = self.members.entry(key).or_insert((value, 0));
            self.memory_bytes += if *count == 0 { bytes } else { 0 };
            *count += 1;
        }
        Ok(())
    }

    fn remove(&mut self, oldest: &Input, context: &Context) -> Result<()> {
        for (key, _) in self.entries(oldest, context)? {
            let Entry::Occupied(mut member) = self.members.entry(key) else { continue };
            member.get_mut().1 -= 1;
            if member.get().1 == 0 {
                let (key, (value, _)) = member.remove_entry();
                self.memory_bytes -= entry_bytes(&key, &value);
            }
        }
        Ok(())
    }

    fn result(&mut self, _: usize, _: &Value, context: &Context) -> Result<Value> {
        ArrayWriter::collect(self.members.values().map(|(value, _)| value.view()), context)
    }

    fn clear(&mut self) {
        *self = Self { is_union: self.is_union, ..Self::default() };
    }

    fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }
}

/// `$percentile`, and without fractions `$median`.
#[derive(Debug)]
pub(super) struct Percentiles {
    fractions: Option<Vec<f64>>,
    /// The samples, sorted except for those added since the last result.
    samples: Vec<f64>,
}

impl Percentiles {
    pub(super) fn new(fractions: Option<Vec<f64>>) -> Self {
        Self { fractions, samples: Vec::new() }
    }
}

impl Aggregate for Percentiles {
    fn add(&mut self, input: &Input, _: &Context) -> Result<()> {
        self.samples.extend(input.number().map(|it| it.to_f64()).filter(|it| !it.is_nan()));
        Ok(())
    }

    fn remove(&mut self, oldest: &Input, context: &Context) -> Result<()> {
        let Some(sample) = oldest.number().map(|it| it.to_f64()) else { return Ok(()) };
        context.charge(self.samples.len() / SAMPLES_PER_STEP)?;
        if let Some(index) = self.samples.iter().position(|it| it.total_cmp(&sample).is_eq()) {
            self.samples.remove(index);
        }
        Ok(())
    }

    fn result(&mut self, _: usize, _: &Value, context: &Context) -> Result<Value> {
        context.charge(2 * self.samples.len())?;
        // The stable sort takes linear time if most samples are in order.
        self.samples.sort_by(f64::total_cmp);
        statistics::percentiles_of_sorted(&self.samples, self.fractions.as_deref(), context)
    }

    fn clear(&mut self) {
        self.samples = Vec::new();
    }

    fn memory_bytes(&self) -> usize {
        self.samples.capacity() * size_of::<f64>()
    }
}

fn entry_bytes(key: &[u8], value: &Value) -> usize {
    ENTRY_BYTES + key.len() + value.byte_len()
}
