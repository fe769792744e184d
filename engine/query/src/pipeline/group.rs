//! `$group`. The groups are returned in the order of their `_id`.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use millpond_bson::{Document, Str, Value, ValueRef, doc};

use super::{
    accumulator::{Accumulator, State},
    ranking::check_memory,
};
use crate::{
    Context, Error, Expression, Result,
    error::fail,
    expression::{
        DIVISION_BY_ZERO, syntax,
        writer::{DocumentWriter, ENTRY_BYTES, check_depth, entry_key},
    },
};

/// An estimate of how much of its state a group turns into its result in one step.
const FINISHED_BYTES_PER_STEP: usize = 4;

#[derive(Debug)]
pub(super) struct Group {
    id: Id,
    fields: Vec<(Str, Accumulator)>,
    /// The `_id` and the state of each field, by the key of the `_id`.
    groups: BTreeMap<Vec<u8>, (Value, Vec<State>)>,
    /// For each field, the values that it has taken from a document whose push was deferred.
    added: Vec<usize>,
    memory_bytes: usize,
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
        })
    }

    pub(super) fn push(
        &mut self,
        document: &Document,
        bytes_max: usize,
        context: &Context,
    ) -> Result<()> {
        let id = self.id.evaluate(document, context).map_err(with_group_code)?;
        let (_, states) = match self.groups.entry(entry_key(id.view(), context)?) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let mut states = Vec::with_capacity(self.fields.len());
                for (_, accumulator) in &self.fields {
                    states.push(accumulator.start(&id, context)?);
                }
                self.memory_bytes += group_bytes(entry.key(), &id, &states);
                check_memory("$group", self.memory_bytes, bytes_max)?;
                entry.insert((id.detach(), states))
            }
        };
        for (((_, accumulator), state), added) in
            self.fields.iter().zip(states).zip(&mut self.added)
        {
            let other_bytes = self.memory_bytes - state.memory_bytes();
            let room = bytes_max.saturating_sub(other_bytes);
            let result = accumulator.add(state, added, document, room, context);
            self.memory_bytes = other_bytes + state.memory_bytes();
            result.map_err(with_group_code)?;
            check_memory("$group", self.memory_bytes, bytes_max)?;
        }
        self.added.fill(0);
        Ok(())
    }

    pub(super) fn pull(&mut self, context: &Context) -> Result<Option<Document>> {
        let first = self.groups.first_key_value();
        let bytes = first.map_or(0, |(key, (id, states))| group_bytes(key, id, states));
        context.uninterrupted(bytes / FINISHED_BYTES_PER_STEP, || self.finish_first(context))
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
        self.memory_bytes
    }
}

fn group_bytes(key: &[u8], id: &Value, states: &[State]) -> usize {
    let state_bytes: usize = states.iter().map(State::memory_bytes).sum();
    2 * ENTRY_BYTES + key.len() + id.byte_len() + size_of_val(states) + state_bytes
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
}

impl Id {
    fn parse(spec: ValueRef<'_>, context: &Context) -> Result<Self> {
        let fields = spec.as_document().filter(|_| !syntax::is_call(spec)).unwrap_or_default();
        if fields.iter().any(|(_, value)| value.is_number() || value.as_bool().is_some()) {
            fail!(17390, "the _id of $group cannot include fields as a projection does");
        }
        let only_field = fields.first().filter(|_| fields.len() == 1);
        let empty = only_field.map(|(name, _)| doc! {(name): null}).unwrap_or_default();
        Ok(Self { expression: Expression::compile(spec, context)?, empty })
    }

    fn evaluate(&self, document: &Document, context: &Context) -> Result<Value> {
        Ok(match self.expression.evaluate(document, context)? {
            Some(Value::Document(fields)) if fields.is_empty() => self.empty.clone().into(),
            id => id.unwrap_or_default(),
        })
    }
}
