//! The four numeric types as one, with MongoDB's arithmetic.

use std::{
    cmp::Ordering,
    fmt,
    ops::{Add, Div, Mul, Sub},
};

use crate::{Decimal128, Type};

/// The smallest double above all `i64`.
const TWO_POW_63: f64 = (1u64 << 63) as f64;

/// A number of any type.
///
/// Numbers compare exactly by value; NaN equals NaN and is below all others. A result has the
/// wider type of its operands. An int32 that overflows becomes an int64. An int64 that overflows
/// becomes a double with `+`, `-` and `*`, as in expressions, and `None` with the `checked`
/// methods, as in updates.
#[derive(Clone, Copy, Debug)]
pub enum Number {
    /// A 32-bit integer.
    Int32(i32),
    /// A 64-bit integer.
    Int64(i64),
    /// A 64-bit binary floating point number.
    Double(f64),
    /// A 128-bit decimal floating point number.
    Decimal128(Decimal128),
}

impl Number {
    /// Returns an int32 if `value` fits, and an int64 otherwise.
    pub fn narrowest(value: i64) -> Self {
        i32::try_from(value).map_or(Self::Int64(value), Self::Int32)
    }

    /// Returns the type.
    pub fn kind(self) -> Type {
        match self {
            Self::Int32(_) => Type::Int32,
            Self::Int64(_) => Type::Int64,
            Self::Double(_) => Type::Double,
            Self::Decimal128(_) => Type::Decimal128,
        }
    }

    /// Returns whether this is not a number.
    #[inline]
    pub fn is_nan(self) -> bool {
        match self {
            Self::Decimal128(value) => value.is_nan(),
            _ => self.to_f64().is_nan(),
        }
    }

    /// Returns whether this is neither infinite nor NaN.
    pub fn is_finite(self) -> bool {
        match self {
            Self::Decimal128(value) => value.is_finite(),
            _ => self.to_f64().is_finite(),
        }
    }

    /// Returns whether this is zero, with either sign.
    pub fn is_zero(self) -> bool {
        self == Self::Int32(0)
    }

    /// Returns whether this is below zero. NaN and -0 are not.
    pub fn is_negative(self) -> bool {
        !self.is_nan() && self < Self::Int32(0)
    }

    /// Returns whether this is finite and has no fraction.
    pub fn is_integer(self) -> bool {
        match self {
            Self::Int32(_) | Self::Int64(_) => true,
            Self::Double(value) => value.fract() == 0.0,
            Self::Decimal128(value) => value.is_integer(),
        }
    }

    /// Returns the equal `i32`, if there is one.
    pub fn as_i32(self) -> Option<i32> {
        self.as_i64()?.try_into().ok()
    }

    /// Returns the equal `i64`, if there is one.
    pub fn as_i64(self) -> Option<i64> {
        self.truncate_to_i64().filter(|_| self.is_integer())
    }

    /// Returns the number without its fraction, if that fits.
    pub fn truncate_to_i64(self) -> Option<i64> {
        match self {
            Self::Int32(value) => Some(value.into()),
            Self::Int64(value) => Some(value),
            Self::Double(value) => {
                (-TWO_POW_63..TWO_POW_63).contains(&value).then_some(value as i64)
            }
            Self::Decimal128(value) => value.truncate_to_i64(),
        }
    }

    /// Returns the number without its fraction, limited to the range of `i64`; 0 for NaN.
    pub fn saturate_to_i64(self) -> i64 {
        self.truncate_to_i64().unwrap_or_else(|| self.to_f64() as i64)
    }

    /// Returns the nearest double.
    #[inline]
    pub fn to_f64(self) -> f64 {
        match self {
            Self::Int32(value) => value.into(),
            Self::Int64(value) => value as f64,
            Self::Double(value) => value,
            Self::Decimal128(value) => value.to_f64(),
        }
    }

    /// Converts to a decimal: integers exactly, doubles to 15 digits.
    pub fn to_decimal(self) -> Decimal128 {
        match self {
            Self::Int32(value) => value.into(),
            Self::Int64(value) => value.into(),
            Self::Double(value) => Decimal128::from_f64(value),
            Self::Decimal128(value) => value,
        }
    }

    /// Returns the equal number of the narrowest type. Equal numbers give identical results.
    pub fn normalize(self) -> Self {
        match (self.as_i64(), self) {
            (Some(integer), _) => Self::narrowest(integer),
            _ if self.is_nan() => Self::Double(f64::NAN),
            (_, Self::Decimal128(value)) if self != Self::Double(value.to_f64()) => {
                Self::Decimal128(value.reduce())
            }
            _ => Self::Double(self.to_f64()),
        }
    }

    /// Returns the sum, or `None` if an int64 overflows.
    pub fn checked_add(self, other: Self) -> Option<Self> {
        self.combine(other, i64::checked_add, Add::add, Add::add)
    }

    /// Returns the difference, or `None` if an int64 overflows.
    pub fn checked_sub(self, other: Self) -> Option<Self> {
        self.combine(other, i64::checked_sub, Sub::sub, Sub::sub)
    }

    /// Returns the product, or `None` if an int64 overflows.
    pub fn checked_mul(self, other: Self) -> Option<Self> {
        self.combine(other, i64::checked_mul, Mul::mul, Mul::mul)
    }

    /// Returns the remainder with the sign of `self`, or `None` if `divisor` is zero.
    pub fn checked_rem(self, divisor: Self) -> Option<Self> {
        if divisor.is_zero() {
            return None;
        }
        self.combine(divisor, |a, b| Some(a.wrapping_rem(b)), |a, b| a % b, |a, b| a % b)
    }

    /// Returns the absolute value, or `None` for the smallest int64.
    pub fn checked_abs(self) -> Option<Self> {
        Some(match self {
            Self::Int32(value) => Self::narrowest(i64::from(value).abs()),
            Self::Int64(value) => Self::Int64(value.checked_abs()?),
            Self::Double(value) => Self::Double(value.abs()),
            Self::Decimal128(value) => Self::Decimal128(value.abs()),
        })
    }

    fn combine(
        self,
        other: Self,
        integers: impl Fn(i64, i64) -> Option<i64>,
        doubles: impl Fn(f64, f64) -> f64,
        decimals: impl Fn(Decimal128, Decimal128) -> Decimal128,
    ) -> Option<Self> {
        Some(match (self, other) {
            (Self::Decimal128(_), _) | (_, Self::Decimal128(_)) => {
                Self::Decimal128(decimals(self.to_decimal(), other.to_decimal()))
            }
            (Self::Double(_), _) | (_, Self::Double(_)) => {
                Self::Double(doubles(self.to_f64(), other.to_f64()))
            }
            (Self::Int32(a), Self::Int32(b)) => Self::narrowest(integers(a.into(), b.into())?),
            _ => Self::Int64(integers(self.as_i64()?, other.as_i64()?)?),
        })
    }
}

macro_rules! operators {
    ($($operator:ident $method:ident $checked:ident),*) => {$(
        impl $operator for Number {
            type Output = Self;

            fn $method(self, other: Self) -> Self {
                let as_doubles = || Self::Double(self.to_f64().$method(other.to_f64()));
                self.$checked(other).unwrap_or_else(as_doubles)
            }
        }
    )*};
}

operators!(Add add checked_add, Sub sub checked_sub, Mul mul checked_mul);

impl Div for Number {
    type Output = Self;

    /// Returns a decimal or a double, never an integer. Division by zero follows IEEE 754.
    fn div(self, divisor: Self) -> Self {
        self.combine(divisor, |_, _| None, Div::div, Div::div)
            .unwrap_or_else(|| Self::Double(self.to_f64() / divisor.to_f64()))
    }
}

impl Ord for Number {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        match (*self, *other) {
            (Self::Int32(a), Self::Int32(b)) => a.cmp(&b),
            (Self::Int64(a), Self::Int64(b)) => a.cmp(&b),
            (Self::Int64(a), Self::Double(b)) => compare_integer(a, b),
            (Self::Double(a), Self::Int64(b)) => compare_integer(b, a).reverse(),
            (Self::Decimal128(a), Self::Double(b)) => a.compare_f64(b),
            (Self::Double(a), Self::Decimal128(b)) => b.compare_f64(a).reverse(),
            (Self::Decimal128(_), _) | (_, Self::Decimal128(_)) => {
                self.to_decimal().compare(other.to_decimal())
            }
            // An int64 is rounded only far outside the range of an int32.
            _ => compare_doubles(self.to_f64(), other.to_f64()),
        }
    }
}

#[inline]
fn compare_doubles(a: f64, b: f64) -> Ordering {
    a.partial_cmp(&b).unwrap_or_else(|| b.is_nan().cmp(&a.is_nan()))
}

fn compare_integer(a: i64, b: f64) -> Ordering {
    compare_doubles(a as f64, b).then_with(|| i128::from(a).cmp(&(b as i128)))
}

impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Number {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Number {}

impl From<i32> for Number {
    fn from(value: i32) -> Self {
        Self::Int32(value)
    }
}

impl From<i64> for Number {
    fn from(value: i64) -> Self {
        Self::Int64(value)
    }
}

impl From<f64> for Number {
    fn from(value: f64) -> Self {
        Self::Double(value)
    }
}

impl From<Decimal128> for Number {
    fn from(value: Decimal128) -> Self {
        Self::Decimal128(value)
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Int32(value) => write!(f, "{value}"),
            Self::Int64(value) => write!(f, "{value}"),
            Self::Double(value) => write!(f, "{value:?}"),
            Self::Decimal128(value) => write!(f, "{value}"),
        }
    }
}
