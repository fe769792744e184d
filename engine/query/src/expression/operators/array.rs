//! Operators that read, cut and combine arrays.

use millpond_bson::{Array, Value, ValueRef, key::Direction};

use crate::{
    Context, Result,
    error::fail,
    expression::{
        syntax::{Role, Signature, optional, required},
        tree::{self, Call, NULL, Node, Outcome, Prepared, outcome},
        writer::{ArrayWriter, ENTRY_BYTES, SCAN_BYTES_PER_STEP, entry_key},
    },
};

pub(super) const SORT: Signature = Signature::new(
    2942500,
    2942501,
    &[required("input", 2942502), required("sortBy", 2942503).with(Role::Literal)],
);
pub(super) const ZIP: Signature = Signature::new(
    34460,
    34464,
    &[
        required("inputs", 34465).with(Role::Array(34461)),
        optional("defaults").with(Role::Array(34462)),
        optional("useLongestLength").with(Role::Literal),
    ],
);

fn length(items: &Array, context: &Context) -> Result<usize> {
    items
        .as_document()
        .iter()
        .try_fold(0, |count, (name, item)| context.charge_skip(&name, item).map(|()| count + 1))
}

pub(super) fn size(call: &Call<'_>) -> Outcome {
    let items = call.to_array(call.peek(0)?.unwrap_or_default(), 17124)?;
    outcome(length(&items, call.context)? as i32)
}

/// Returns the item at `index`, which counts from the end if it is negative.
pub(super) fn item(call: &Call<'_>, index: Value) -> Outcome {
    let items = call.peek(0)?.unwrap_or_default();
    if items.is_nullish() || index.is_nullish() {
        return NULL;
    }
    let items = call.to_array(items, 28689)?;
    let mut index = call.to_i32(&index, 28690, 28691)?;
    if index < 0 {
        index += length(&items, call.context)? as i32;
    }
    for (position, (name, item)) in (0..=index).zip(items.as_document()) {
        call.context.charge_skip(&name, item)?;
        if position == index {
            return tree::to_owned(item, call.context);
        }
    }
    Ok(None)
}

pub(super) fn slice(call: &Call<'_>) -> Outcome {
    let (Some(items), Some(second)) = (call.present(0)?, call.present(1)?) else { return NULL };
    let (items, second) = (call.to_array(items, 28724)?, call.to_i32(&second, 28725, 28726)?);
    let distance = second.unsigned_abs() as usize;
    let start = match second {
        ..0 => items.len().saturating_sub(distance),
        _ if call.has(2) => distance,
        _ => 0,
    };
    let count = if call.has(2) {
        let Some(count) = call.present(2)? else { return NULL };
        match call.to_i32(&count, 28727, 28728)? {
            ..=0 => return Err(call.requires(28729, "a positive count", &count)),
            count => count as usize,
        }
    } else {
        distance
    };
    outcome(ArrayWriter::collect(items.iter().skip(start).take(count), call.context)?)
}

fn position<'a>(
    items: impl Iterator<Item = ValueRef<'a>>,
    wanted: Option<Value>,
    context: &Context,
) -> Result<Option<usize>> {
    let wanted = wanted.unwrap_or(Value::Undefined);
    for (position, item) in items.enumerate() {
        if context.compare_charged(item, wanted.view())?.is_eq() {
            return Ok(Some(position));
        }
    }
    Ok(None)
}

pub(super) fn contains(call: &Call<'_>) -> Outcome {
    let (wanted, items) = (call.peek(0)?, call.to_array(call.value(1)?, 40081)?);
    outcome(position(items.iter(), wanted, call.context)?.is_some())
}

pub(super) fn index_of(call: &Call<'_>) -> Outcome {
    let Some(items) = call.array(0, 40090)? else { return NULL };
    let bound = |index| call.to_index(&call.value(index)?, 9711600, 9711601);
    let start = if call.has(2) { bound(2)? } else { 0 };
    let end = if call.has(3) { bound(3)? } else { usize::MAX };
    let found = position(items.iter().take(end).skip(start), call.peek(1)?, call.context)?;
    outcome(found.map_or(-1, |position| (start + position) as i32))
}

pub(super) fn concat(call: &Call<'_>) -> Outcome {
    let mut writer = ArrayWriter::new(call.context);
    for index in 0..call.len() {
        let Some(items) = call.array(index, 28664)? else { return NULL };
        items.iter().try_for_each(|item| writer.push(item))?;
    }
    outcome(writer.finish())
}

pub(super) fn range(call: &Call<'_>) -> Outcome {
    /// More numbers than this cannot fit into a value.
    const ITEMS_MAX: u32 = 6_000_000;
    let start = call.to_i32(&call.value(0)?, 34443, 34444)?;
    let end = call.to_i32(&call.value(1)?, 34445, 34446)?;
    let step = if call.has(2) { call.to_i32(&call.value(2)?, 34447, 34448)? } else { 1 };
    if step == 0 {
        fail!(34449, "the step of $range cannot be 0");
    }
    let distance = if (start < end) == (step > 0) { start.abs_diff(end) } else { 0 };
    let count = distance.div_ceil(step.unsigned_abs());
    if count > ITEMS_MAX {
        fail!(146, "$range with {count} numbers would use too much memory");
    }
    let numbers = std::iter::successors(Some(start), |number| number.checked_add(step));
    outcome(ArrayWriter::collect(numbers.take(count as usize).map(Into::into), call.context)?)
}

pub(super) fn reverse(call: &Call<'_>) -> Outcome {
    let Some(items) = call.array(0, 34435)? else { return NULL };
    call.context.allocate(items.len() * size_of::<ValueRef<'_>>())?;
    let items: Vec<_> = items.iter().collect();
    outcome(ArrayWriter::collect(items.into_iter().rev(), call.context)?)
}

fn direction(spec: ValueRef<'_>, code: i32) -> Result<Direction> {
    match spec.as_f64() {
        Some(1.0) => Ok(Direction::Ascending),
        Some(-1.0) => Ok(Direction::Descending),
        _ => fail!(code, "the direction of $sortArray must be 1 or -1, found {spec}"),
    }
}

pub(super) fn prepare_sort(call: &Call<'_>) -> Result<Prepared> {
    let order = call.value(1)?;
    if let Value::Document(fields) = &order {
        let has_gap = |path: &[u8]| path.split(|byte| *byte == b'.').any(<[u8]>::is_empty);
        if fields.is_empty() || fields.iter().any(|(path, _)| has_gap(&path)) {
            return Err(call.requires(2942505, "field paths to sort by", &order));
        }
    } else {
        call.to_number(&order, 2942507)?;
    }
    sort_key(ValueRef::Null, &order, call.context).map(|_| Prepared::Nothing)
}

pub(super) fn sort(call: &Call<'_>) -> Outcome {
    let Some(items) = call.array(0, 2942504)? else { return NULL };
    let order = call.value(1)?;
    let sorted = sorted(&items, &|item| sort_key(item, &order, call.context), call.context)?;
    outcome(ArrayWriter::collect(sorted, call.context)?)
}

/// Returns the key of `item`. In contrast to `$sort`, an array in a field counts as a whole.
fn sort_key(item: ValueRef<'_>, order: &Value, context: &Context) -> Result<Vec<u8>> {
    let Value::Document(fields) = order else {
        return directed_key(item, direction(order.view(), 2942506)?, context);
    };
    let mut key = Vec::new();
    for (path, spec) in fields {
        context.charge(path.len() / SCAN_BYTES_PER_STEP)?;
        let mut value = item.as_document().map(ValueRef::Document);
        for name in path.split(|byte| *byte == b'.') {
            let fields = match value.take() {
                Some(ValueRef::Document(fields)) => fields,
                Some(ValueRef::Array(items)) => items.as_document(),
                _ => break,
            };
            value = context.field(fields, name)?;
        }
        key.extend(directed_key(value.unwrap_or_default(), direction(spec, 2942505)?, context)?);
    }
    Ok(key)
}

pub(super) fn directed_key(
    value: ValueRef<'_>,
    direction: Direction,
    context: &Context,
) -> Result<Vec<u8>> {
    let mut key = entry_key(value, context)?;
    if direction == Direction::Descending {
        key.iter_mut().for_each(|byte| *byte = !*byte);
    }
    context.allocate(ENTRY_BYTES + key.len())?;
    Ok(key)
}

/// Returns the items in the order of their keys. The sort is stable.
pub(super) fn sorted<'a>(
    items: &'a Array,
    key: &dyn Fn(ValueRef<'_>) -> Result<Vec<u8>>,
    context: &Context,
) -> Result<impl Iterator<Item = ValueRef<'a>> + use<'a>> {
    let mut entries =
        items.iter().map(|item| Ok((key(item)?, item))).collect::<Result<Vec<_>>>()?;
    context.charge(entries.len() * entries.len().max(1).ilog2() as usize)?;
    entries.sort_by(|left, right| left.0.cmp(&right.0));
    Ok(entries.into_iter().map(|(_, item)| item))
}

pub(super) fn prepare_zip(call: &Call<'_>) -> Result<Prepared> {
    let [inputs, defaults] = [0, 1].map(|index| match call.operand(index) {
        Node::Array(items) => items.len(),
        Node::Constant(Some(Value::Array(items))) => items.len(),
        _ => 0,
    });
    if let Some(longest) = call.peek(2)?.filter(|longest| longest.as_bool().is_none()) {
        return Err(call.requires(34463, "a boolean as 'useLongestLength'", &longest));
    } else if inputs == 0 {
        fail!(34465, "$zip requires at least one input");
    } else if defaults > 0 && !call.is_true(2)? {
        fail!(34466, "'defaults' of $zip requires 'useLongestLength'");
    } else if defaults > 0 && defaults != inputs {
        fail!(34467, "$zip requires as many defaults as inputs");
    }
    Ok(Prepared::Nothing)
}

pub(super) fn zip(call: &Call<'_>) -> Outcome {
    let inputs = call.array(0, 34461)?.unwrap_or_default();
    let mut columns = Vec::new();
    for input in &inputs {
        match input {
            ValueRef::Array(items) => columns.push(items.iter()),
            _ if input.is_nullish() => return NULL,
            _ => return Err(call.requires(34468, "arrays as inputs", &input.into())),
        }
    }
    let defaults = call.array(1, 34462)?.unwrap_or_default().to_vec();
    let lengths = columns.iter().map(|column| column.clone().count());
    let rows = if call.is_true(2)? { lengths.max() } else { lengths.min() };
    let mut writer = ArrayWriter::new(call.context);
    for _ in 0..rows.unwrap_or(0) {
        let row = columns.iter_mut().enumerate().map(|(index, column)| {
            column.next().or(defaults.get(index).map(Value::view)).unwrap_or_default()
        });
        writer.push(ArrayWriter::collect(row, call.context)?.view())?;
    }
    outcome(writer.finish())
}
