//! Powers, roots and logarithms.

use millpond_bson::{Decimal128, Number, Type};

use super::{
    arithmetic::{has_decimal, pair},
    wide::{FUNCTION_STEPS, with_all_digits},
};
use crate::{
    Result,
    error::fail,
    expression::tree::{Call, NULL, Outcome, outcome},
};

const ONE: Number = Number::Int32(1);

fn apply(
    call: &Call<'_>,
    number: Number,
    double: fn(f64) -> f64,
    decimal: fn(Decimal128) -> Decimal128,
) -> Result<Number> {
    let Number::Decimal128(number) = number else { return Ok(double(number.to_f64()).into()) };
    call.context.charge(FUNCTION_STEPS)?;
    Ok(decimal(number).into())
}

pub(super) fn sqrt(call: &Call<'_>) -> Outcome {
    let Some(number) = call.number(0, 28765)? else { return NULL };
    if number.is_negative() {
        return Err(call.requires(28714, "a number that is not negative", &number.into()));
    }
    outcome(apply(call, number, f64::sqrt, Decimal128::sqrt)?)
}

pub(super) fn exp(call: &Call<'_>) -> Outcome {
    let Some(number) = call.number(0, 28765)? else { return NULL };
    outcome(apply(call, number, f64::exp, decimal_exp)?)
}

fn decimal_exp(number: Decimal128) -> Decimal128 {
    let result = number.exp();
    if result.compare(Decimal128::ONE).is_eq() { Decimal128::ONE } else { result }
}

pub(super) fn sigmoid(call: &Call<'_>) -> Outcome {
    let Some(number) = call.number(0, 14)? else { return NULL };
    outcome(ONE / (ONE + apply(call, number * Number::Int32(-1), f64::exp, decimal_exp)?))
}

/// Checks the operand of a logarithm. NaN of any type becomes a double.
fn positive(call: &Call<'_>, number: Number, code: i32) -> Result<Number> {
    if number.is_negative() || number.is_zero() {
        return Err(call.requires(code, "a positive number", &number.into()));
    }
    Ok(if number.is_nan() { f64::NAN.into() } else { number })
}

pub(super) fn ln(call: &Call<'_>) -> Outcome {
    let Some(number) = call.number(0, 28765)? else { return NULL };
    outcome(apply(call, positive(call, number, 28766)?, f64::ln, Decimal128::ln)?)
}

pub(super) fn log10(call: &Call<'_>) -> Outcome {
    let Some(number) = call.number(0, 28765)? else { return NULL };
    outcome(apply(call, positive(call, number, 28761)?, f64::log10, Decimal128::log10)?)
}

pub(super) fn log(call: &Call<'_>) -> Outcome {
    let Some((number, base)) = pair(call, [28756, 28757])? else { return NULL };
    let (number, base) = (positive(call, number, 28758)?, positive(call, base, 28759)?);
    if base == ONE {
        fail!(28759, "the base of $log cannot be 1");
    }
    if has_decimal(number, base) && !number.is_nan() && !base.is_nan() {
        call.context.charge(2 * FUNCTION_STEPS)?;
        return outcome(number.to_decimal().ln() / base.to_decimal().ln());
    }
    outcome(number.to_f64().ln() / base.to_f64().ln())
}

pub(super) fn pow(call: &Call<'_>) -> Outcome {
    let Some((base, exponent)) = pair(call, [28762, 28763])? else { return NULL };
    if base.is_zero() && exponent.is_negative() {
        fail!(28764, "$pow cannot raise 0 to a negative exponent");
    }
    if has_decimal(base, exponent) {
        call.context.charge(FUNCTION_STEPS)?;
        let power = base.to_decimal().pow(exponent.to_decimal());
        return outcome(if exponent.is_zero() { power } else { with_all_digits(power) });
    }
    let kinds = [base.kind(), exponent.kind()];
    match integer_power(base, exponent) {
        Some(power) if kinds == [Type::Int32; 2] => outcome(Number::narrowest(power)),
        Some(power) if !kinds.contains(&Type::Double) => outcome(power),
        _ => outcome(base.to_f64().powf(exponent.to_f64())),
    }
}

fn integer_power(base: Number, exponent: Number) -> Option<i64> {
    match (base.as_i64()?, exponent.as_i64()?) {
        (_, 0) => Some(1),
        (base @ -1..=1, exponent) => Some(if exponent % 2 == 0 { base * base } else { base }),
        (base, exponent) => base.checked_pow(exponent.try_into().ok()?),
    }
}
