//! Conversions of arguments that several operators share.

use millpond_bson::{Number, Rounding, ValueRef};

/// Converts a number of any type: a double is truncated, a decimal is rounded, and NaN is zero.
pub(crate) fn lenient_integer(value: ValueRef<'_>) -> Option<i64> {
    let number = match value.as_number()? {
        Number::Decimal128(decimal) => decimal.round(Rounding::HalfEven).into(),
        number => number,
    };
    Some(number.saturate_to_i64())
}
