//! `$group`. The groups are returned in the order of their `_id`.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use millpond_bson::{Document, DocumentBuilder, DocumentRef, Str, Value, ValueRef, doc};

use super::{
    accumulator::{Accumulator, Kind, Order, State},
    bucket::Buckets,
    overflow::{Overflow, Postponed},
    ranking::check_memory,
};
use crate::{
    Context, Error, Expression, Fields, Result,
    batch::{Batch, Row},
    error::fail,
    expression::{
        DIVISION_BY_ZERO, syntax,
        writer::{DocumentWriter, ENTRY_BYTES, check_depth, entry_key},
    },
};

/// An estimate of how much of its state a group turns into its result in one step.
const FINISHED_BYTES_PER_STEP: usize = 4;
/// The most accumulators that take a whole batch in one step.
const BATCH_FIELDS_MAX: usize = 16;
/// The most values of one document that such a group keeps, in its `_id` and its accumulators.
const BATCH_COPIES_MAX: usize = 8;
/// The most memory of a batch that it takes. Only a large document makes a batch larger.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// Operators whose results are small, whatever their arguments.
const SCALAR_OPERATORS: &str = "$abs $add $ceil $dateToString $dateTrunc $dayOfMonth $dayOfWeek \
    $dayOfYear $divide $eq $floor $gt $gte $hour $in $isoWeek $isoWeekYear $lt $lte $minute $mod $month \
    $multiply $ne $round $size $subtract $toDate $toInt $toLong $trunc $type $week $year";
/// A constant or a path in an `_id` counts as one value for each so many bytes.
const COPY_BYTES: usize = 128;

#[derive(Debug)]
pub(super) struct Group {
    id: Id,
    fields: Vec<(Str, Accumulator)>,
    /// The `_id` and the state of each field, by the key of the `_id`.
    groups: BTreeMap<Key, (Value, Vec<State>)>,
    /// For each field, the values that it has taken from a document whose push was deferred.
    added: Vec<usize>,
    /// The memory of `groups`.
    memory_bytes: usize,
    spec: Document,
    /// Takes the input once the groups have half of the available memory.
    overflow: Option<Overflow>,
}

/// The key of an `_id`, with its first bytes inline: most comparisons then miss no cache line.
///
/// Padding with zeros keeps keys apart, because none is a prefix of another.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    head: [u64; 3],
    tail: Option<Box<[u8]>>,
}

impl Key {
    fn new(bytes: &[u8]) -> Self {
        let mut words = [[0; 8]; 3];
        let (head, tail) = bytes.split_at(bytes.len().min(size_of_val(&words)));
        words.as_flattened_mut()[..head.len()].copy_from_slice(head);
        Self { head: words.map(u64::from_be_bytes), tail: (!tail.is_empty()).then(|| tail.into()) }
    }

    fn memory_bytes(&self) -> usize {
        size_of_val(&self.head) + self.tail.as_ref().map_or(0, |tail| tail.len())
    }
}

impl Group {
    pub(super) fn parse(spec: &Document, context: &Context) -> Result<Self> {
        let (mut id, mut fields, mut names) = (None, Vec::new(), BTreeSet::new());
        for (name, value) in spec {
            if !names.insert(name.as_bytes()) {
                fail!(
                    if name == "_id" { 15948 } else { 16406 },
                    "$group has the field '{name}' twice"
                );
            } else if name == "_id" {
                id = Some(Id::parse(value, context)?);
            } else {
                context.reserve(size_of::<(Str, Accumulator)>())?;
                fields.push((name.into(), Accumulator::parse(name, value, context)?));
            }
        }
        let Some(id) = id else { fail!(15955, "$group requires an _id") };
        Ok(Self {
            id,
            added: vec![0; fields.len()],
            fields,
            groups: BTreeMap::new(),
            memory_bytes: 0,
            spec: spec.clone(),
            overflow: None,
        })
    }

    /// Groups by the bucket into which the `_id` falls.
    pub(super) fn with_buckets(mut self, buckets: Buckets) -> Self {
        self.id.buckets = Some(buckets);
        self
    }

    /// Adds the fields that the groups depend on.
    pub(super) fn add_reads(&self, fields: &mut Fields) {
        self.id.expression.add_reads(fields);
        self.add_reads_of_accumulators(fields);
    }

    /// Whether the `_id` is the top-level field `name`, which no accumulator reads.
    pub(super) fn is_only_by(&self, name: &Str) -> bool {
        let mut fields = Fields::NONE;
        self.add_reads_of_accumulators(&mut fields);
        self.id.expression.as_field() == Some(name)
            && self.id.buckets.is_none()
            && fields.names().is_some_and(|names| !names.contains(name))
    }

    fn add_reads_of_accumulators(&self, fields: &mut Fields) {
        for (_, Accumulator { kind, input }) in &self.fields {
            input.add_reads(fields);
            if let Kind::Select { order: Order::Sort(sort), .. } = kind {
                sort.add_reads(fields);
            }
        }
    }

    /// Returns the argument of a `$group` for any part of the input, and that of a `$group` which
    /// merges such results. Returns `None` if the groups depend on the order of the input.
    pub(super) fn split(&self) -> Option<(Document, Document)> {
        let (mut partial, mut merge) = (DocumentBuilder::new(), DocumentBuilder::new());
        partial.append("_id", self.spec.get("_id").filter(|_| self.id.buckets.is_none())?);
        merge.append("_id", "$_id");
        for (index, (name, call)) in self.spec.iter().filter(|(name, _)| name != "_id").enumerate()
        {
            let (operator, input) = call.as_document()?.first()?;
            let (first, input, second) = match operator.as_str()? {
                "$count" => ("$sum", ValueRef::Int32(1), "$sum"),
                "$sum" => ("$_partialSum", input, "$_mergeSums"),
                "$avg" => ("$_partialSum", input, "$_mergeAverages"),
                "$addToSet" => ("$addToSet", input, "$setUnion"),
                same @ ("$min" | "$max") => (same, input, same),
                _ => return None,
            };
            partial.append(format!("p{index}"), doc! {(first): input});
            merge.append(name, doc! {(second): format!("$p{index}")});
        }
        Some((partial.finish(), merge.finish()))
    }

    /// Adds a document to the group `id`, or else to that of its own `_id`.
    pub(super) fn push_as(
        &mut self,
        id: Option<Value>,
        document: &Document,
        bytes_max: usize,
        context: &Context,
    ) -> Result<()> {
        let group = || {
            let own = || self.id.evaluate(document, context).map_err(with_group_code);
            let id = id.map_or_else(own, Ok)?;
            entry_key(id.view(), context).map(|key| (id, key))
        };
        if let Some(overflow) = &mut self.overflow {
            let room = bytes_max.saturating_sub(self.memory_bytes);
            return overflow.push(document, group, room, context);
        }
        let (id, key) = group()?;
        self.add(&key, id, document, bytes_max, context)?;
        if context.allows_disk_use() && self.memory_bytes > bytes_max / 2 {
            self.overflow = Some(Overflow::new(&self.spec));
        }
        Ok(())
    }

    fn add(
        &mut self,
        key: &[u8],
        id: Value,
        document: &Document,
        bytes_max: usize,
        context: &Context,
    ) -> Result<()> {
        let states = states_of(
            self.groups.entry(Key::new(key)),
            &id,
            &self.fields,
            &mut self.memory_bytes,
            context,
        )?;
        check_groups(self.memory_bytes, bytes_max, context)?;
        for (((_, accumulator), state), added) in
            self.fields.iter().zip(states).zip(&mut self.added)
        {
            let other_bytes = self.memory_bytes - state.memory_bytes();
            let room = bytes_max.saturating_sub(other_bytes);
            let result = accumulator.add(state, added, document, room, context);
            self.memory_bytes = other_bytes + state.memory_bytes();
            result.map_err(with_group_code)?;
            check_groups(self.memory_bytes, bytes_max, context)?;
        }
        self.added.fill(0);
        Ok(())
    }

    /// Whether [`push_rows`](Self::push_rows) can take rows. The groups are then at most a few times as
    /// large as their input.
    pub(super) fn takes_columns(&self) -> bool {
        let extremes = self.fields.iter().filter(|(_, it)| matches!(it.kind, Kind::Extreme(_)));
        let id_copies = self.spec.get("_id").and_then(copies_in);
        self.fields.len() <= BATCH_FIELDS_MAX
            && self.fields.iter().all(|(_, it)| it.takes_columns())
            && id_copies.is_some_and(|copies| copies + extremes.count() <= BATCH_COPIES_MAX)
    }

    /// Adds rows of a batch, without a check of the memory. Returns false, and does nothing, if they
    /// have to be pushed as documents.
    pub(super) fn push_rows(
        &mut self,
        batch: &Batch,
        rows: &[Row],
        context: &Context,
    ) -> Result<bool> {
        let mut fields = Fields::NONE;
        self.id.expression.add_reads(&mut fields);
        let keys = fields.names().and_then(|names| batch.select(names));
        let fits = self.overflow.is_none() && batch.memory_bytes() <= BATCH_BYTES_MAX;
        let Some(keys) = keys.filter(|_| fits && self.takes_columns()) else { return Ok(false) };
        let inputs = self.fields.iter().map(|(_, it)| it.column(batch, rows));
        let Some(inputs) = inputs.collect::<Option<Vec<_>>>() else { return Ok(false) };
        let parts = keys.partition(rows);
        let firsts = keys.documents(&Vec::from_iter(parts.iter().map(|part| part[0])));
        let id_of = |document| {
            let id = self.id.evaluate(document, context)?;
            entry_key(id.view(), context).map(|key| (key, id))
        };
        let Ok(ids) = firsts.iter().map(id_of).collect::<Result<Vec<_>>>() else {
            return Ok(false);
        };
        context.uninterrupted(0, || {
            for ((key, id), part) in ids.into_iter().zip(&parts) {
                let bytes = &mut self.memory_bytes;
                let states = states_of(
                    self.groups.entry(Key::new(&key)),
                    &id,
                    &self.fields,
                    bytes,
                    context,
                )?;
                for (((_, accumulator), state), input) in
                    self.fields.iter().zip(states).zip(&inputs)
                {
                    let other_bytes = *bytes - state.memory_bytes();
                    accumulator.add_rows(state, (input.as_deref(), part), context)?;
                    *bytes = other_bytes + state.memory_bytes();
                }
            }
            Ok(true)
        })
    }

    pub(super) fn pull(&mut self, bytes_max: usize, context: &Context) -> Result<Option<Document>> {
        self.complete_first(bytes_max, context)?;
        let first = self.groups.first_key_value();
        let bytes = first.map_or(0, |(key, (id, states))| group_bytes(key, id, states));
        context.uninterrupted(bytes / FINISHED_BYTES_PER_STEP, || self.finish_first(context))
    }

    /// Adds the documents that the overflow holds for the first group.
    fn complete_first(&mut self, bytes_max: usize, context: &Context) -> Result<()> {
        while let Some(overflow) = &mut self.overflow
            && let Some(Postponed { key, id, document }) =
                overflow.peek(bytes_max.saturating_sub(self.memory_bytes), context)?
            && self.groups.first_key_value().is_none_or(|(first, _)| *first >= Key::new(&key))
        {
            let room = bytes_max.saturating_sub(overflow.memory_bytes());
            self.add(&key, id, &document, room, context)?;
            self.overflow.iter_mut().for_each(Overflow::advance);
        }
        Ok(())
    }

    fn finish_first(&mut self, context: &Context) -> Result<Option<Document>> {
        let Some((key, (id, states))) = self.groups.pop_first() else { return Ok(None) };
        self.memory_bytes -= group_bytes(&key, &id, &states);
        let mut writer = DocumentWriter::new(context);
        writer.append(b"_id", id.view())?;
        for ((name, accumulator), state) in self.fields.iter().zip(states) {
            writer.append(name, accumulator.finish(state, context)?.view())?;
        }
        let document = writer.finish();
        check_depth((&document).into(), context).map(|()| Some(document))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes + self.overflow.as_ref().map_or(0, Overflow::memory_bytes)
    }
}

/// Returns how many values of its input an expression can copy; `None` if that is not known.
fn copies_in(spec: ValueRef<'_>) -> Option<usize> {
    let sum = |fields: DocumentRef<'_>| fields.iter().map(|(_, it)| copies_in(it)).sum();
    match spec {
        ValueRef::Document(call) if syntax::is_call(spec) => {
            let (name, _) = call.first()?;
            let is_scalar = SCALAR_OPERATORS.split(' ').any(|it| name == it);
            is_scalar.then_some(1 + spec.byte_len() / COPY_BYTES)
        }
        _ if spec.byte_len() > BATCH_COPIES_MAX * COPY_BYTES => None,
        ValueRef::Document(fields) => sum(fields),
        ValueRef::Array(items) => items.iter().map(copies_in).sum(),
        _ => Some(1 + spec.byte_len() / COPY_BYTES),
    }
}

/// Returns the states of a group, which is added to `memory_bytes` if it is new.
fn states_of<'a>(
    group: Entry<'a, Key, (Value, Vec<State>)>,
    id: &Value,
    fields: &[(Str, Accumulator)],
    memory_bytes: &mut usize,
    context: &Context,
) -> Result<&'a mut [State]> {
    let (_, states) = match group {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => {
            let mut states = Vec::with_capacity(fields.len());
            for (_, accumulator) in fields {
                states.push(accumulator.start(id, context)?);
            }
            *memory_bytes += group_bytes(entry.key(), id, &states);
            entry.insert((id.detach(), states))
        }
    };
    Ok(states)
}

fn check_groups(bytes: usize, bytes_max: usize, context: &Context) -> Result<()> {
    if bytes > bytes_max && context.allows_disk_use() {
        fail!(146, "a single group of $group does not fit into {bytes_max} bytes of memory");
    }
    check_memory("$group", bytes, bytes_max)
}

fn group_bytes(key: &Key, id: &Value, states: &[State]) -> usize {
    let state_bytes: usize = states.iter().map(State::memory_bytes).sum();
    2 * ENTRY_BYTES + key.memory_bytes() + id.byte_len() + size_of_val(states) + state_bytes
}

/// Replaces the codes that MongoDB reports differently within `$group`.
fn with_group_code(error: Error) -> Error {
    match error.code.0 {
        2 if error.message == DIVISION_BY_ZERO => Error::new(4848401, error.message),
        16610 => Error::new(4848403, error.message),
        _ => error,
    }
}

/// The `_id` of a group. A missing value becomes null, also in an object with only one field.
#[derive(Debug)]
struct Id {
    expression: Expression,
    /// What replaces an empty object.
    empty: Document,
    buckets: Option<Buckets>,
}

impl Id {
    fn parse(spec: ValueRef<'_>, context: &Context) -> Result<Self> {
        let fields = spec.as_document().filter(|_| !syntax::is_call(spec)).unwrap_or_default();
        if fields.iter().any(|(_, value)| value.is_number() || value.as_bool().is_some()) {
            fail!(17390, "the _id of $group cannot include fields as a projection does");
        }
        let only_field = fields.first().filter(|_| fields.len() == 1);
        let empty = only_field.map(|(name, _)| doc! {(name): null}).unwrap_or_default();
        Ok(Self { expression: Expression::compile(spec, context)?, empty, buckets: None })
    }

    fn evaluate(&self, document: &Document, context: &Context) -> Result<Value> {
        let id = match self.expression.evaluate(document, context)? {
            Some(Value::Document(fields)) if fields.is_empty() => self.empty.clone().into(),
            id => id.unwrap_or_default(),
        };
        match &self.buckets {
            Some(buckets) => buckets.id_of(&id, context),
            None => Ok(id),
        }
    }
}
