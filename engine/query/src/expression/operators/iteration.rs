//! Operators that define variables: `$let`, `$map`, `$filter` and `$reduce`.

use millpond_bson::Value;

use crate::{
    Result,
    expression::{
        syntax::{Parameter, Role, Signature, optional, required},
        tree::{Call, NULL, Outcome, outcome},
        writer::ArrayWriter,
    },
};

const AS: Parameter = optional("as").with(Role::VariableName);
const BODY: Role = Role::Body(&["this"]);

pub(super) const MAP: Signature =
    Signature::new(16878, 16879, &[required("input", 16880), AS, required("in", 16882).with(BODY)]);
pub(super) const FILTER: Signature = Signature::new(
    28646,
    28647,
    &[required("input", 28648), AS, required("cond", 28650).with(BODY), optional("limit")],
);
pub(super) const REDUCE: Signature = Signature::new(
    40075,
    40076,
    &[
        required("input", 40077),
        required("initialValue", 40078),
        required("in", 40079).with(Role::Body(&["this", "value"])),
    ],
);

pub(super) fn bind(call: &Call<'_>) -> Outcome {
    let body = call.len() - 1;
    let values = (0..body).map(|index| call.peek(index)).collect::<Result<Vec<_>>>()?;
    let variables: Vec<_> = values.iter().map(|value| value.as_ref().map(Value::view)).collect();
    call.body(body, &variables)
}

pub(super) fn map(call: &Call<'_>) -> Outcome {
    let Some(items) = call.array(0, 16883)? else { return NULL };
    let mut writer = ArrayWriter::new(call.context);
    for item in &items {
        writer.push(call.body(2, &[Some(item)])?.unwrap_or_default().view())?;
    }
    outcome(writer.finish())
}

pub(super) fn filter(call: &Call<'_>) -> Outcome {
    let Some(items) = call.array(0, 28651)? else { return NULL };
    let limit = call.present(3)?.unwrap_or(i32::MAX.into());
    let mut remaining = call.to_i32(&limit, 327391, 327391)?;
    if remaining <= 0 {
        return Err(call.requires(327392, "a positive limit", &limit));
    }
    let mut writer = ArrayWriter::new(call.context);
    for item in &items {
        if call.body(2, &[Some(item)])?.is_some_and(|keep| keep.is_truthy()) {
            writer.push(item)?;
            remaining -= 1;
            if remaining == 0 {
                break;
            }
        }
    }
    outcome(writer.finish())
}

pub(super) fn reduce(call: &Call<'_>) -> Outcome {
    let Some(items) = call.array(0, 40080)? else { return NULL };
    let mut value = call.peek(1)?;
    // The value may be a part of any earlier one, so the largest stays accounted for.
    let mut largest_bytes = 0;
    for item in &items {
        value = call.body(2, &[Some(item), value.as_ref().map(Value::view)])?;
        let growth = value.as_ref().map_or(0, Value::byte_len).saturating_sub(largest_bytes);
        call.context.allocate(growth)?;
        largest_bytes += growth;
    }
    Ok(value)
}
