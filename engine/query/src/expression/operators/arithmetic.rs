//! Basic arithmetic, rounding and bitwise operators.

use millpond_bson::{Decimal128, Number, Rounding, Type, Value};

use crate::{
    Result,
    error::fail,
    expression::tree::{Call, NULL, Outcome, outcome},
};

/// The message of the error for a division by zero, whose code is shared with other errors.
pub(crate) const DIVISION_BY_ZERO: &str = "can't $divide by zero";

pub(super) fn add(call: &Call<'_>) -> Outcome {
    let (mut sum, mut date, mut all_int32) = (Number::Int32(0), None, true);
    for index in 0..call.len() {
        match (call.present(index)?, date) {
            (None, _) => return NULL,
            (Some(Value::DateTime(_)), Some(_)) => fail!(16612, "$add takes at most one date"),
            (Some(Value::DateTime(start)), None) => date = Some(shift(start, sum, 1)?),
            (Some(term), Some(start)) => date = Some(shift(start, call.to_number(&term, 14)?, 1)?),
            (Some(term), None) => {
                all_int32 &= term.kind() == Type::Int32;
                sum = sum + call.to_number(&term, 14)?;
            }
        }
    }
    match (date, sum) {
        (Some(date), _) => outcome(Value::DateTime(date)),
        (None, Number::Int64(sum)) if all_int32 => outcome(Number::narrowest(sum)),
        (None, _) => outcome(sum),
    }
}

/// Moves a date by `sign` times the rounded `amount` of milliseconds.
fn shift(date: i64, amount: Number, sign: i64) -> Result<i64> {
    let rounded = match amount {
        Number::Double(amount) => amount.round().into(),
        Number::Decimal128(amount) => amount.round(Rounding::HalfEven).into(),
        _ => amount,
    };
    match rounded.as_i64().and_then(|amount| date.checked_add(amount.checked_mul(sign)?)) {
        Some(date) => Ok(date),
        None => fail!(15, "moving a date by {amount} ms overflows"),
    }
}

pub(super) fn subtract(call: &Call<'_>) -> Outcome {
    let (Some(left), Some(right)) = (call.present(0)?, call.present(1)?) else { return NULL };
    match (&left, &right) {
        (Value::DateTime(end), Value::DateTime(start)) => {
            outcome(shift(*end, Number::Int64(*start), -1)?)
        }
        (Value::DateTime(date), _) => {
            outcome(Value::DateTime(shift(*date, call.to_number(&right, 14)?, -1)?))
        }
        _ => outcome(call.to_number(&left, 14)? - call.to_number(&right, 14)?),
    }
}

pub(super) fn multiply(call: &Call<'_>) -> Outcome {
    let (mut product, mut all_int32) = (Number::Int32(1), true);
    for index in 0..call.len() {
        let Some(factor) = call.number(index, 14)? else { return NULL };
        all_int32 &= factor.kind() == Type::Int32;
        product = product * factor;
    }
    match product {
        Number::Int64(product) if all_int32 => outcome(Number::narrowest(product)),
        _ => outcome(product),
    }
}

/// Returns two numeric operands, or `None` if either is null. `codes` are for other types.
pub(super) fn pair(call: &Call<'_>, codes: [i32; 2]) -> Result<Option<(Number, Number)>> {
    let (Some(left), Some(right)) = (call.present(0)?, call.present(1)?) else { return Ok(None) };
    Ok(Some((call.to_number(&left, codes[0])?, call.to_number(&right, codes[1])?)))
}

pub(super) fn has_decimal(left: Number, right: Number) -> bool {
    left.kind() == Type::Decimal128 || right.kind() == Type::Decimal128
}

pub(super) fn divide(call: &Call<'_>) -> Outcome {
    let Some((dividend, divisor)) = pair(call, [14, 14])? else { return NULL };
    if divisor.is_zero() {
        fail!(2, "{DIVISION_BY_ZERO}");
    }
    outcome(dividend / divisor)
}

pub(super) fn remainder(call: &Call<'_>) -> Outcome {
    let Some((dividend, divisor)) = pair(call, [16611, 16611])? else { return NULL };
    let code = if has_decimal(dividend, divisor) { 5733415 } else { 16610 };
    let Some(remainder) = dividend.checked_rem(divisor) else { fail!(code, "can't $mod by zero") };
    outcome(remainder)
}

pub(super) fn abs(call: &Call<'_>) -> Outcome {
    let Some(number) = call.number(0, 28765)? else { return NULL };
    let Some(result) = number.checked_abs() else { fail!(28680, "$abs of {number} overflows") };
    outcome(result)
}

pub(super) fn to_integer(call: &Call<'_>, double: fn(f64) -> f64, rounding: Rounding) -> Outcome {
    match call.number(0, 28765)? {
        Some(Number::Double(number)) => outcome(double(number)),
        Some(Number::Decimal128(number)) => outcome(number.quantize(0, rounding)),
        other => outcome(other),
    }
}

pub(super) fn round(call: &Call<'_>, rounding: Rounding) -> Outcome {
    let Some(number) = call.number(0, 51081)? else { return NULL };
    let Some(places) = call.present_or(1, 0)? else { return NULL };
    let places = decimal_places(call, &places)?;
    // NaN means that the number has no digits at these places.
    let quantize = |number: Decimal128| -> Result<_> {
        call.context.charge(60)?;
        Ok(Some(number.quantize(-places, rounding)).filter(|rounded| !rounded.is_nan()))
    };
    match number {
        Number::Double(number) if places == 0 => outcome(if rounding == Rounding::Down {
            number.trunc()
        } else {
            number.round_ties_even()
        }),
        Number::Double(number) => {
            let rounded = quantize(Decimal128::from_f64_precise(number))?;
            outcome(rounded.map_or(number, Decimal128::to_f64))
        }
        Number::Decimal128(number) => outcome(quantize(number)?.unwrap_or(number)),
        _ if places >= 0 => outcome(number),
        _ => match quantize(number.to_decimal())?.and_then(Decimal128::truncate_to_i64) {
            Some(rounded) if number.kind() == Type::Int32 => outcome(Number::narrowest(rounded)),
            Some(rounded) => outcome(rounded),
            None => fail!(51080, "{} of {number} overflows", call.name()),
        },
    }
}

fn decimal_places(call: &Call<'_>, places: &Value) -> Result<i32> {
    to_i64(call, call.to_number(places, 16004)?)?;
    match call.to_i32(places, 16004, 51082)? {
        places @ -20..=100 => Ok(places),
        _ => Err(call.requires(51083, "between -20 and 100 places", places)),
    }
}

/// Coerces a number to an integer: a double is truncated, and a decimal is rounded.
pub(super) fn to_i64(call: &Call<'_>, number: Number) -> Result<i64> {
    if let Number::Decimal128(number) = number {
        return Ok(number.round(Rounding::HalfEven).truncate_to_i64().unwrap_or(i64::MIN));
    }
    number.truncate_to_i64().ok_or_else(|| call.requires(31109, "a 64-bit integer", &number.into()))
}

pub(super) fn bitwise(call: &Call<'_>, identity: i64, combine: fn(i64, i64) -> i64) -> Outcome {
    let (mut bits, mut all_int32) = (identity, true);
    for index in 0..call.len() {
        match call.present(index)? {
            None => return NULL,
            Some(Value::Int32(operand)) => bits = combine(bits, operand.into()),
            Some(Value::Int64(operand)) => (bits, all_int32) = (combine(bits, operand), false),
            Some(other) => return Err(call.requires(14, "an int or a long", &other)),
        }
    }
    if all_int32 { outcome(bits as i32) } else { outcome(bits) }
}

pub(super) fn bit_not(call: &Call<'_>) -> Outcome {
    match call.number(0, 28765)? {
        None => NULL,
        Some(Number::Int32(bits)) => outcome(!bits),
        Some(Number::Int64(bits)) => outcome(!bits),
        Some(other) => Err(call.requires(14, "an int or a long", &other.into())),
    }
}
