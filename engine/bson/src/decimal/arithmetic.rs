//! Arithmetic and parsing, by the `dec` crate. Results are rounded half to even.

use std::{
    ops::{Add, Div, Mul, Rem, Sub},
    str::FromStr,
};

use dec::{Context, Rounding, Status};

use super::{DIGITS, Decimal128, EXPONENT_BIAS, EXPONENT_MAX};
use crate::Error;

/// The number of groups of three digits in a [`Dec`].
const UNITS: usize = 13;
/// The sign among the flags of a [`Dec`].
const FLAG_NEGATIVE: u8 = 0x80;
const FLAG_INFINITE: u8 = 0x40;

type Dec = dec::Decimal<UNITS>;

/// Returns a context whose results all fit a Decimal128.
fn context() -> Context<Dec> {
    let mut context = Context::<Dec>::default();
    context.set_precision(DIGITS as usize).expect("the units hold 34 digits");
    context.set_max_exponent(6144).expect("the exponent is in range");
    context.set_min_exponent(-6143).expect("the exponent is in range");
    context.set_clamp(true);
    context.set_rounding(Rounding::HalfEven);
    context
}

impl Decimal128 {
    /// Converts to the `dec` crate's type, exactly. `Context::to_width` widens it.
    pub fn to_dec(self) -> dec::Decimal<13> {
        let sign = if self.is_sign_negative() { FLAG_NEGATIVE } else { 0 };
        if self.is_nan() {
            return Dec::nan();
        } else if self.is_infinite() {
            return Dec::from_raw_parts(1, 0, sign | FLAG_INFINITE, [0; UNITS]);
        }
        let (mut units, mut rest) = ([0; UNITS], self.coefficient());
        for unit in &mut units[..self.digits().div_ceil(3) as usize] {
            (*unit, rest) = ((rest % 1000) as u16, rest / 1000);
        }
        Dec::from_raw_parts(self.digits(), self.exponent(), sign, units)
    }

    /// Rounds a number of the `dec` crate.
    pub fn from_dec<const N: usize>(number: &dec::Decimal<N>) -> Self {
        Self::from_rounded(&number.to_decimal128().into())
    }

    /// Converts a result of [`context`].
    fn from_rounded(number: &Dec) -> Self {
        if number.is_nan() {
            return Self::NAN;
        } else if number.is_infinite() {
            return Self::INFINITY.with_sign(number.is_negative());
        }
        let units = number.coefficient_units().iter().rev();
        let coefficient = units.fold(0, |sum, &unit| sum * 1000 + u128::from(unit));
        let exponent = number.exponent().clamp(-EXPONENT_BIAS, EXPONENT_MAX);
        // `reduce` and `quantize` may leave an exponent that the encoding cannot hold.
        let padding = 10u128.saturating_pow(number.exponent().abs_diff(exponent));
        Self::pack(number.is_negative(), coefficient.saturating_mul(padding), exponent)
    }

    fn apply(self, operation: impl FnOnce(&mut Context<Dec>, &mut Dec)) -> Self {
        let mut number = self.to_dec();
        operation(&mut context(), &mut number);
        Self::from_rounded(&number)
    }

    /// Parses a number and rounds it to 34 digits. `str::parse` refuses to round.
    ///
    /// # Errors
    /// The text is not a number, or the number would become infinite or zero.
    pub fn parse_rounded(text: &str) -> Result<Self, Error> {
        let (number, status) = Self::parse(text)?;
        let out_of_range = status.overflow() || status.underflow() && number.is_zero();
        if out_of_range { Err(Error::DecimalRange) } else { Ok(number) }
    }

    fn parse(text: &str) -> Result<(Self, Status), Error> {
        let mut context = context();
        let number = context.parse(text).map_err(|_| Error::DecimalSyntax)?;
        if number.is_nan() && !text.trim_start_matches(['+', '-']).eq_ignore_ascii_case("nan") {
            return Err(Error::DecimalSyntax);
        }
        Ok((Self::from_rounded(&number).with_sign(text.starts_with('-')), context.status()))
    }

    /// Rounds or pads to this exponent. Returns NaN for an infinity, or if 34 digits are too few.
    pub fn quantize(self, exponent: i32, rounding: Rounding) -> Self {
        let quantum = Self::from_parts(1, exponent).unwrap_or(Self::NAN);
        self.apply(|context, number| {
            context.set_rounding(rounding);
            context.quantize(number, &quantum.to_dec());
        })
    }

    /// Rounds to an integer. Infinities and NaN stay as they are.
    pub fn round(self, rounding: Rounding) -> Self {
        if self.is_finite() && self.exponent() < 0 { self.quantize(0, rounding) } else { self }
    }

    /// Returns the equal number with the fewest trailing zeros.
    pub fn reduce(self) -> Self {
        self.apply(|context, number| context.reduce(number))
    }

    /// Returns the square root.
    pub fn sqrt(self) -> Self {
        self.apply(|context, number| context.sqrt(number))
    }

    /// Returns `e^self`.
    pub fn exp(self) -> Self {
        self.apply(|context, number| context.exp(number))
    }

    /// Returns the natural logarithm.
    pub fn ln(self) -> Self {
        self.apply(|context, number| context.ln(number))
    }

    /// Returns the logarithm to base 10.
    pub fn log10(self) -> Self {
        self.apply(|context, number| context.log10(number))
    }

    /// Returns `self^exponent`, which is 1 if the exponent is zero.
    pub fn pow(self, exponent: Self) -> Self {
        if exponent.is_zero() {
            return Self::ONE;
        }
        self.apply(|context, number| context.pow(number, &exponent.to_dec()))
    }
}

impl FromStr for Decimal128 {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let (number, status) = Self::parse(text)?;
        if status.inexact() { Err(Error::DecimalRange) } else { Ok(number) }
    }
}

macro_rules! operators {
    ($($operator:ident $method:ident),*) => {$(
        impl $operator for Decimal128 {
            type Output = Self;

            fn $method(self, other: Self) -> Self {
                self.apply(|context, number| context.$method(number, &other.to_dec()))
            }
        }
    )*};
}

operators!(Add add, Sub sub, Mul mul, Div div);

impl Rem for Decimal128 {
    type Output = Self;

    /// Returns the exact remainder, with the sign of `self`.
    fn rem(self, divisor: Self) -> Self {
        let mut shift = self.exponent() - divisor.exponent();
        if shift <= 0 || !self.is_finite() || !divisor.is_finite() || divisor.is_zero() {
            return self.apply(|context, number| context.rem(number, &divisor.to_dec()));
        }
        // `dec` refuses quotients of more than 34 digits. A u128 has room for four more digits.
        let (mut rest, modulus) = (self.coefficient(), divisor.coefficient());
        while shift > 0 {
            rest = rest * 10u128.pow(shift.min(4) as u32) % modulus;
            shift -= 4;
        }
        Self::pack(self.is_sign_negative(), rest, divisor.exponent())
    }
}
