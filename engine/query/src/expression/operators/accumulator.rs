//! Accumulators as expressions, over several operands or the items of a single one.

use std::cmp::Ordering;

use millpond_bson::{Array, Number, Value, ValueRef, key::Direction};

use super::array::{directed_key, sorted};
use crate::{
    Result,
    expression::{
        statistics::{self, Deviation, Sum},
        tree::{Call, Outcome, Prepared, outcome},
        writer::ArrayWriter,
    },
};

/// Visits the first `operands`, or the items if that is a single array. Skips null and missing.
pub(super) fn for_each_input(
    call: &Call<'_>,
    operands: usize,
    visit: &mut dyn FnMut(ValueRef<'_>) -> Result<()>,
) -> Result<()> {
    for index in 0..operands {
        match call.present(index)? {
            Some(Value::Array(items)) if operands == 1 => {
                items.iter().filter(|item| !item.is_nullish()).try_for_each(&mut *visit)?
            }
            Some(value) => visit(value.view())?,
            None => {}
        }
    }
    Ok(())
}

fn for_each_number(call: &Call<'_>, operands: usize, mut visit: impl FnMut(Number)) -> Result<()> {
    for_each_input(call, operands, &mut |input| {
        let Some(number) = input.as_number() else { return Ok(()) };
        visit(number);
        call.context.charge(statistics::steps(number))
    })
}

pub(super) fn sum(call: &Call<'_>) -> Result<Sum> {
    let mut sum = Sum::default();
    for_each_number(call, call.len(), |number| sum.add(number))?;
    Ok(sum)
}

pub(super) fn deviation(call: &Call<'_>, finish: fn(&Deviation) -> Option<f64>) -> Outcome {
    let mut deviation = Deviation::default();
    for_each_number(call, call.len(), |number| deviation.add(number))?;
    outcome(finish(&deviation))
}

pub(super) fn extreme(call: &Call<'_>, better: Ordering) -> Outcome {
    let mut best = Value::Null;
    for_each_input(call, call.len(), &mut |input| {
        if best.is_null() || call.context.compare_charged(input, best.view())? == better {
            best = input.to_value();
        }
        Ok(())
    })?;
    outcome(best)
}

fn count_and_items(call: &Call<'_>) -> Result<(usize, Array)> {
    let n = call.value(0)?;
    match call.to_number(&n, 5787902)?.as_i64() {
        Some(count @ 1..) => Ok((count as usize, call.to_array(call.value(1)?, 5788200)?)),
        Some(_) => Err(call.requires(5787908, "a positive 'n'", &n)),
        None => Err(call.requires(5787903, "an integer as 'n'", &n)),
    }
}

pub(super) fn first_n(call: &Call<'_>) -> Outcome {
    let (count, items) = count_and_items(call)?;
    outcome(ArrayWriter::collect(items.iter().take(count), call.context)?)
}

pub(super) fn last_n(call: &Call<'_>) -> Outcome {
    let (count, items) = count_and_items(call)?;
    let start = items.len().saturating_sub(count);
    outcome(ArrayWriter::collect(items.iter().skip(start), call.context)?)
}

/// Evaluates `$minN` or `$maxN`.
pub(super) fn top(call: &Call<'_>, direction: Direction) -> Outcome {
    let (count, items) = count_and_items(call)?;
    let sorted = sorted(&items, &|item| directed_key(item, direction, call.context), call.context)?;
    let best = sorted.filter(|item| !item.is_nullish()).take(count);
    outcome(ArrayWriter::collect(best, call.context)?)
}

pub(super) fn prepare_percentile(call: &Call<'_>) -> Result<Prepared> {
    if call.has(2) {
        let p = if call.is_constant(2) { call.get(2)? } else { None };
        statistics::parse_fractions(p.as_ref())?;
    }
    statistics::check_method(call.value(1)?.view()).map(|()| Prepared::Nothing)
}

/// Evaluates `$percentile`, or `$median`, which has no `p`.
pub(super) fn percentile(call: &Call<'_>) -> Outcome {
    let mut samples = Vec::new();
    for_each_number(call, 1, |number| samples.push(number.to_f64()))?;
    let fractions = call.get(2)?.map(|p| statistics::parse_fractions(Some(&p))).transpose()?;
    outcome(statistics::percentiles(samples, fractions.as_deref(), call.context)?)
}
