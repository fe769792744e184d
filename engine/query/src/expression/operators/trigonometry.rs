//! Trigonometric and hyperbolic operators. A decimal gives a decimal, any other number a double.

use millpond_bson::Number;

use super::{
    arithmetic::{has_decimal, pair},
    wide::{ANGLE_MAX, FUNCTION_STEPS, Wide},
};
use crate::{
    Error,
    expression::tree::{Call, NULL, Outcome, outcome},
};

/// The numbers for which a function is defined.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Domain {
    All,
    Angle,
    Unit,
    FromOne,
}

pub(super) fn apply(
    call: &Call<'_>,
    domain: Domain,
    double: fn(f64) -> f64,
    decimal: fn(Wide) -> Wide,
) -> Outcome {
    let Some(number) = call.number(0, 28765)? else { return NULL };
    let one = Number::Int32(1);
    let (is_defined, expected) = match domain {
        Domain::All => (true, "a number"),
        Domain::Angle => (number.is_finite(), "a finite number"),
        Domain::Unit => ((Number::Int32(-1)..=one).contains(&number), "a number from -1 to 1"),
        Domain::FromOne => (number >= one, "a number of at least 1"),
    };
    match number {
        _ if number.is_nan() => outcome(number),
        _ if !is_defined => Err(call.requires(50989, expected, &number.into())),
        Number::Decimal128(_) if domain == Domain::Angle && number.to_f64().abs() > ANGLE_MAX => {
            Err(Error::unsupported("a decimal angle above 1E+35"))
        }
        Number::Decimal128(number) => {
            call.context.charge(4 * FUNCTION_STEPS)?;
            outcome(decimal(Wide::new(number)).round())
        }
        _ => outcome(double(number.to_f64())),
    }
}

pub(super) fn atan2(call: &Call<'_>) -> Outcome {
    let Some((y, x)) = pair(call, [51044, 51045])? else { return NULL };
    if y.is_nan() || x.is_nan() {
        outcome(y + x)
    } else if has_decimal(y, x) {
        call.context.charge(4 * FUNCTION_STEPS)?;
        outcome(Wide::new(y.to_decimal()).atan2(Wide::new(x.to_decimal())).round())
    } else {
        outcome(y.to_f64().atan2(x.to_f64()))
    }
}

pub(super) fn to_radians(call: &Call<'_>) -> Outcome {
    scale(call, f64::to_radians, || Wide::pi() / Wide::new(180.into()))
}

pub(super) fn to_degrees(call: &Call<'_>) -> Outcome {
    scale(call, f64::to_degrees, || Wide::new(180.into()) / Wide::pi())
}

fn scale(call: &Call<'_>, double: fn(f64) -> f64, factor: fn() -> Wide) -> Outcome {
    match call.number(0, 28765)? {
        Some(Number::Decimal128(number)) => {
            call.context.charge(200)?;
            outcome(number * factor().round())
        }
        other => outcome(other.map(|number| double(number.to_f64()))),
    }
}
