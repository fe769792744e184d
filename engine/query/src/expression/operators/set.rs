//! Operators that treat arrays as sets, under the collation.

use std::collections::{BTreeMap, btree_map::Entry};

use millpond_bson::{Array, Value, ValueRef};

use crate::{
    Context, Result,
    expression::{
        tree::{Call, NULL, Outcome, Prepared, outcome},
        writer::{ArrayWriter, ENTRY_BYTES, entry_key},
    },
};

/// The first of all equal values, by key.
#[derive(Default)]
struct Set(BTreeMap<Vec<u8>, Value>);

impl Set {
    fn new(items: &Array, context: &Context) -> Result<Self> {
        let mut set = Self::default();
        for item in items {
            set.insert(item, context)?;
        }
        Ok(set)
    }

    fn from_operand(call: &Call<'_>, index: usize, code: i32) -> Result<Self> {
        Self::new(&call.to_array(call.value(index)?, code)?, call.context)
    }

    /// Returns whether `item` is new.
    fn insert(&mut self, item: ValueRef<'_>, context: &Context) -> Result<bool> {
        let Entry::Vacant(entry) = self.0.entry(entry_key(item, context)?) else {
            return Ok(false);
        };
        context.allocate(ENTRY_BYTES + entry.key().len())?;
        entry.insert(item.to_value());
        Ok(true)
    }

    fn finish(self, context: &Context) -> Outcome {
        outcome(ArrayWriter::collect(self.0.values().map(Value::view), context)?)
    }
}

pub(super) fn all_true(call: &Call<'_>) -> Outcome {
    outcome(call.to_array(call.value(0)?, 17040)?.iter().all(ValueRef::is_truthy))
}

pub(super) fn any_true(call: &Call<'_>) -> Outcome {
    outcome(call.to_array(call.value(0)?, 17041)?.iter().any(ValueRef::is_truthy))
}

pub(super) fn prepare_equals(call: &Call<'_>) -> Result<Prepared> {
    for index in (0..call.len()).filter(|index| call.is_constant(*index)) {
        call.to_array(call.value(index)?, 5887502)?;
    }
    Ok(Prepared::Nothing)
}

pub(super) fn equals(call: &Call<'_>) -> Outcome {
    let first = Set::from_operand(call, 0, 17044)?;
    for index in 1..call.len() {
        if !Set::from_operand(call, index, 17044)?.0.keys().eq(first.0.keys()) {
            return outcome(false);
        }
    }
    outcome(true)
}

pub(super) fn is_subset(call: &Call<'_>) -> Outcome {
    let (part, whole) = (Set::from_operand(call, 0, 17046)?, Set::from_operand(call, 1, 17042)?);
    outcome(part.0.keys().all(|key| whole.0.contains_key(key)))
}

pub(super) fn union(call: &Call<'_>) -> Outcome {
    let mut union = Set::default();
    for index in 0..call.len() {
        let Some(items) = call.array(index, 17043)? else { return NULL };
        for item in &items {
            union.insert(item, call.context)?;
        }
    }
    union.finish(call.context)
}

pub(super) fn intersection(call: &Call<'_>) -> Outcome {
    let mut common = Set::default();
    for index in 0..call.len() {
        let Some(items) = call.array(index, 17047)? else { return NULL };
        let set = Set::new(&items, call.context)?;
        if index == 0 {
            common = set;
        } else {
            common.0.retain(|key, _| set.0.contains_key(key));
        }
    }
    common.finish(call.context)
}

pub(super) fn difference(call: &Call<'_>) -> Outcome {
    let (Some(items), Some(excluded)) = (call.present(0)?, call.present(1)?) else { return NULL };
    let items = call.to_array(items, 17048)?;
    let mut seen = Set::new(&call.to_array(excluded, 17049)?, call.context)?;
    let mut writer = ArrayWriter::new(call.context);
    for item in &items {
        if seen.insert(item, call.context)? {
            writer.push(item)?;
        }
    }
    outcome(writer.finish())
}
