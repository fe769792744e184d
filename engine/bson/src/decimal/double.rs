//! Conversion to and from doubles, and exact comparison with them.

use std::cmp::Ordering;

use super::{DIGITS, Decimal128};

impl Decimal128 {
    /// Converts a double to 15 significant digits, as MongoDB does: 2.5 is 2.50000000000000.
    pub fn from_f64(value: f64) -> Self {
        Self::with_digits(value, f64::DIGITS)
    }

    /// Converts a double to at most 34 significant digits: 2.5 is 2.5, and 0.1 is 0.1000…0555….
    pub fn from_f64_precise(value: f64) -> Self {
        let number = Self::with_digits(value, DIGITS);
        if !number.is_finite() || number.compare_f64(value).is_ne() {
            number
        } else if number.is_integer() {
            number.round(dec::Rounding::Down)
        } else {
            number.reduce()
        }
    }

    fn with_digits(value: f64, digits: u32) -> Self {
        let decimals = if value == 0.0 { 0 } else { digits as usize - 1 };
        format!("{value:.decimals$e}").parse().expect("every double is in the range of a decimal")
    }

    /// Returns the nearest double, which may be infinite or zero.
    pub fn to_f64(self) -> f64 {
        let (coefficient, exponent) = (self.coefficient(), self.exponent());
        let magnitude = if self.is_nan() {
            return f64::NAN;
        } else if self.is_infinite() {
            f64::INFINITY
        } else if coefficient < 1 << f64::MANTISSA_DIGITS && (-22..=0).contains(&exponent) {
            // Both operands are exact, so the division rounds once.
            coefficient as f64 / self.scale() as f64
        } else {
            format!("{coefficient}e{exponent}").parse().expect("the text is a number")
        };
        if self.is_sign_negative() { -magnitude } else { magnitude }
    }

    /// Compares exactly. NaN equals NaN and is below all other numbers.
    pub(crate) fn compare_f64(self, other: f64) -> Ordering {
        match self.to_f64().partial_cmp(&other) {
            None => other.is_nan().cmp(&self.is_nan()),
            Some(Ordering::Equal) if other == 0.0 => self.compare(Self::ZERO),
            Some(Ordering::Equal) if other.is_infinite() => {
                self.compare(Self::INFINITY.with_sign(other < 0.0))
            }
            Some(Ordering::Equal) if other < 0.0 => self.compare_magnitude(-other).reverse(),
            Some(Ordering::Equal) => self.compare_magnitude(other),
            Some(order) => order,
        }
    }

    /// Compares the absolute value with its nearest double, after scaling both to integers.
    fn compare_magnitude(self, nearest: f64) -> Ordering {
        let fraction = nearest.to_bits() & ((1 << 52) - 1);
        let (mantissa, exponent) = match (nearest.to_bits() >> 52) as i32 {
            0 => (fraction, -1074),
            biased => (fraction | 1 << 52, biased - 1075),
        };
        let (fives, twos) = (self.exponent(), self.exponent() - exponent);
        scaled(self.coefficient(), fives, twos).cmp(&scaled(mantissa.into(), -fives, -twos))
    }
}

/// Returns `value * 5^fives * 2^twos`, most significant word first. Negative powers count as 0.
///
/// Within the range of doubles, the product is at most about `2^53 * 5^358`, or 885 bits.
fn scaled(value: u128, fives: i32, twos: i32) -> [u64; 16] {
    let mut words = [0; 16];
    words[14..].copy_from_slice(&[(value >> 64) as u64, value as u64]);
    for (base, mut power, step) in [(5u128, fives, 27), (2, twos, 63)] {
        while power > 0 {
            let (factor, mut carry) = (base.pow(power.min(step) as u32), 0);
            for word in words.iter_mut().rev() {
                let product = u128::from(*word) * factor + carry;
                (*word, carry) = (product as u64, product >> 64);
            }
            power -= step;
        }
    }
    words
}
