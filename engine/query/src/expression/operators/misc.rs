//! Operators that inspect the type, the size or the metadata of a value.

use millpond_bson::{Str, Timestamp, Type, Value};

use crate::{
    Result,
    expression::tree::{Call, NULL, Outcome, Prepared, outcome},
};

pub(super) fn type_name(call: &Call<'_>) -> Outcome {
    outcome(Str::from_static(call.peek(0)?.map_or("missing", |value| value.type_name())))
}

pub(super) fn has_type(call: &Call<'_>, accepts: fn(Type) -> bool) -> Outcome {
    outcome(call.peek(0)?.is_some_and(|value| accepts(value.kind())))
}

pub(super) fn binary_size(call: &Call<'_>) -> Outcome {
    match call.present(0)? {
        None => NULL,
        Some(Value::String(text)) => outcome(text.len() as i32),
        Some(Value::Binary { bytes, .. }) => outcome(bytes.len() as i32),
        Some(other) => Err(call.requires(51276, "a string or binary data", &other)),
    }
}

pub(super) fn bson_size(call: &Call<'_>) -> Outcome {
    outcome(call.document(0, 31393)?.map(|document| document.byte_len() as i32))
}

pub(super) fn timestamp_part(call: &Call<'_>, code: i32, part: fn(Timestamp) -> u32) -> Outcome {
    match call.present(0)? {
        None => NULL,
        Some(Value::Timestamp(time)) => outcome(i64::from(part(time))),
        Some(other) => Err(call.requires(code, "a timestamp", &other)),
    }
}

pub(super) fn meta(call: &Call<'_>) -> Outcome {
    Ok(call.context.metadata().get(&call.to_string(call.value(0)?, 17307)?))
}

/// Checks the name of `$meta`. Metadata that no stage provides is folded to a missing value.
pub(super) fn prepare_meta(call: &Call<'_>) -> Result<Prepared> {
    let name = call.to_string(call.value(0)?, 17307)?;
    let is_provided = call.context.metadata().provides(&name.to_str_lossy())?;
    Ok(if is_provided { Prepared::Varying } else { Prepared::Nothing })
}
