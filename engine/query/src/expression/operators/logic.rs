//! Comparison, boolean and conditional operators.

use std::cmp::Ordering;

use millpond_bson::Value;

use crate::{
    Result,
    error::fail,
    expression::{
        syntax::{Signature, required},
        tree::{Call, Outcome, Prepared, outcome},
    },
};

pub(super) const COND: Signature = Signature::new(
    16020,
    17083,
    &[required("if", 17080), required("then", 17081), required("else", 17082)],
);

/// Compares the two operands. Missing sorts as undefined does, below null.
pub(super) fn compare(call: &Call<'_>) -> Result<Ordering> {
    let left = call.peek(0)?.unwrap_or(Value::Undefined);
    let right = call.peek(1)?.unwrap_or(Value::Undefined);
    call.context.compare_charged(left.view(), right.view())
}

/// Evaluates operands until one is `DECISIVE`: false for `$and`, true for `$or`.
pub(super) fn connective<const DECISIVE: bool>(call: &Call<'_>) -> Outcome {
    for index in 0..call.len() {
        if call.is_true(index)? == DECISIVE {
            return outcome(DECISIVE);
        }
    }
    outcome(!DECISIVE)
}

pub(super) fn prepare_connective<const DECISIVE: bool>(call: &Call<'_>) -> Result<Prepared> {
    for index in 0..call.len() {
        if call.is_constant(index) && call.is_true(index)? == DECISIVE {
            return Ok(Prepared::Result(DECISIVE.into()));
        }
    }
    Ok(Prepared::Nothing)
}

pub(super) fn cond(call: &Call<'_>) -> Outcome {
    call.peek(if call.is_true(0)? { 1 } else { 2 })
}

pub(super) fn if_null(call: &Call<'_>) -> Outcome {
    let last = call.len() - 1;
    for index in 0..last {
        if let Some(value) = call.peek(index)?.filter(|value| !value.is_nullish()) {
            return outcome(value);
        }
    }
    call.peek(last)
}

pub(super) fn switch(call: &Call<'_>) -> Outcome {
    let default = call.len() - 1;
    for case in (0..default).step_by(2) {
        if call.is_true(case)? {
            return call.peek(case + 1);
        }
    }
    if !call.has(default) {
        fail!(40066, "no branch of $switch matches, and it has no default");
    }
    call.peek(default)
}

pub(super) fn prepare_switch(call: &Call<'_>) -> Result<Prepared> {
    let default = call.len() - 1;
    for case in (0..default).step_by(2) {
        if call.has(default) || !call.is_constant(case) || call.is_true(case)? {
            return Ok(Prepared::Nothing);
        }
    }
    fail!(40069, "no branch of $switch can ever match, and it has no default")
}
