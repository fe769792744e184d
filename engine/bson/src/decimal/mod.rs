//! IEEE 754 decimal numbers with 34 digits, in the binary integer encoding that BSON uses.
//!
//! ```text
//! sign: 1 bit | exponent + 6176: 14 bits | coefficient: 113 bits
//! ```
//!
//! After the sign, `11110` starts an infinity and `11111` a NaN. A coefficient with more than 34
//! digits counts as zero.

mod arithmetic;
mod double;

use std::{cmp::Ordering, fmt, ops::Neg};

pub use dec::Rounding;

const DIGITS: u32 = 34;
const EXPONENT_BIAS: i32 = 6176;
const EXPONENT_MAX: i32 = 6111;
const COEFFICIENT_BITS: u32 = 113;
const COEFFICIENT_END: u128 = 10u128.pow(DIGITS);
const SIGN: u128 = 1 << 127;

/// A decimal number. `==` compares encodings, so 1.0 differs from 1.00; see [`Self::compare`].
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Decimal128([u8; 16]);

impl Decimal128 {
    /// Zero.
    pub const ZERO: Self = Self::pack(false, 0, 0);
    /// One.
    pub const ONE: Self = Self::pack(false, 1, 0);
    /// Not a number.
    pub const NAN: Self = Self::from_bits(0b11111 << 122);
    /// Positive infinity.
    pub const INFINITY: Self = Self::from_bits(0b11110 << 122);
    /// Negative infinity.
    pub const NEG_INFINITY: Self = Self::INFINITY.with_sign(true);

    /// Returns the number with this encoding in BSON. All bytes are valid.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Returns the encoding in BSON.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0
    }

    /// Returns `coefficient * 10^exponent`, unless one of the two is out of range.
    pub fn from_parts(coefficient: i128, exponent: i32) -> Option<Self> {
        let magnitude = coefficient.unsigned_abs();
        (magnitude < COEFFICIENT_END && (-EXPONENT_BIAS..=EXPONENT_MAX).contains(&exponent))
            .then(|| Self::pack(coefficient < 0, magnitude, exponent))
    }

    const fn from_bits(bits: u128) -> Self {
        Self(bits.to_le_bytes())
    }

    const fn bits(self) -> u128 {
        u128::from_le_bytes(self.0)
    }

    const fn pack(negative: bool, coefficient: u128, exponent: i32) -> Self {
        Self::from_bits(((exponent + EXPONENT_BIAS) as u128) << COEFFICIENT_BITS | coefficient)
            .with_sign(negative)
    }

    const fn with_sign(self, negative: bool) -> Self {
        Self::from_bits(if negative { self.bits() | SIGN } else { self.bits() & !SIGN })
    }

    /// Returns whether the encoding has the second form, whose coefficients are all too large.
    fn has_large_form(self) -> bool {
        self.bits() >> 125 & 0b11 == 0b11
    }

    /// Returns the digits of a finite number, without sign.
    pub fn coefficient(self) -> u128 {
        let coefficient = self.bits() & ((1 << COEFFICIENT_BITS) - 1);
        if self.has_large_form() || coefficient >= COEFFICIENT_END { 0 } else { coefficient }
    }

    /// Returns the power of ten by which the coefficient of a finite number is multiplied.
    pub fn exponent(self) -> i32 {
        let shift = if self.has_large_form() { COEFFICIENT_BITS - 2 } else { COEFFICIENT_BITS };
        (self.bits() >> shift & 0x3FFF) as i32 - EXPONENT_BIAS
    }

    fn digits(self) -> u32 {
        self.coefficient().checked_ilog10().unwrap_or(0) + 1
    }

    /// Returns whether this is not a number.
    pub fn is_nan(self) -> bool {
        self.bits() & Self::NAN.bits() == Self::NAN.bits()
    }

    /// Returns whether this is one of the two infinities.
    pub fn is_infinite(self) -> bool {
        self.bits() & Self::NAN.bits() == Self::INFINITY.bits()
    }

    /// Returns whether this is neither infinite nor NaN.
    pub fn is_finite(self) -> bool {
        !self.is_nan() && !self.is_infinite()
    }

    /// Returns whether this is zero, with any sign and exponent.
    pub fn is_zero(self) -> bool {
        self.is_finite() && self.coefficient() == 0
    }

    /// Returns whether the sign bit is set, as it is in -0.
    pub fn is_sign_negative(self) -> bool {
        self.bits() & SIGN != 0
    }

    /// Returns whether this is finite and has no fraction.
    pub fn is_integer(self) -> bool {
        self.is_finite()
            && (self.exponent() >= 0 || self.coefficient().is_multiple_of(self.scale()))
    }

    /// Returns `10^|exponent|`, or a number above all coefficients.
    fn scale(self) -> u128 {
        10u128.saturating_pow(self.exponent().unsigned_abs())
    }

    /// Returns the absolute value.
    pub fn abs(self) -> Self {
        self.with_sign(false)
    }

    /// Returns the number without its fraction, if that fits.
    pub fn truncate_to_i64(self) -> Option<i64> {
        let magnitude = match self.exponent() {
            _ if !self.is_finite() => return None,
            0.. => self.coefficient().checked_mul(self.scale())?,
            _ => self.coefficient() / self.scale(),
        };
        let magnitude = i128::try_from(magnitude).ok()?;
        i64::try_from(if self.is_sign_negative() { -magnitude } else { magnitude }).ok()
    }

    /// Compares by value. NaN equals itself and is below all other numbers.
    pub fn compare(self, other: Self) -> Ordering {
        if self.is_nan() || other.is_nan() {
            return other.is_nan().cmp(&self.is_nan());
        }
        let signed = |number: Self| {
            let magnitude = number.ordered_magnitude() as i128;
            if number.is_sign_negative() { -magnitude } else { magnitude }
        };
        signed(self).cmp(&signed(other))
    }

    /// Returns 127 bits that order as the absolute value does: the position of the first digit,
    /// then the coefficient extended to 34 digits. Part of the format of keys.
    pub(crate) fn ordered_magnitude(self) -> u128 {
        match self.coefficient() {
            _ if !self.is_finite() => !SIGN,
            0 => 0,
            coefficient => {
                let position = (self.exponent() + EXPONENT_BIAS) as u32 + self.digits();
                u128::from(position) << COEFFICIENT_BITS
                    | (coefficient * 10u128.pow(DIGITS - self.digits()))
            }
        }
    }
}

impl Neg for Decimal128 {
    type Output = Self;

    fn neg(self) -> Self {
        self.with_sign(!self.is_sign_negative())
    }
}

impl From<i64> for Decimal128 {
    fn from(value: i64) -> Self {
        Self::pack(value < 0, value.unsigned_abs().into(), 0)
    }
}

impl From<i32> for Decimal128 {
    fn from(value: i32) -> Self {
        i64::from(value).into()
    }
}

impl fmt::Display for Decimal128 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_nan() { f.write_str("NaN") } else { write!(f, "{}", self.to_dec()) }
    }
}

impl fmt::Debug for Decimal128 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Decimal128('{self}')")
    }
}
