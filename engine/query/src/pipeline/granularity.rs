//! The series of preferred numbers to which `$bucketAuto` rounds its boundaries.

use millpond_bson::{Decimal128, Number, Value, ValueRef};

use super::options::refusal;
use crate::{Result, error::fail};

/// Renard's series (ISO 3), in hundredths. The coarser ones are part of it.
#[rustfmt::skip]
const R80: &[i16] = &[
    100, 103, 106, 109, 112, 115, 118, 122, 125, 128, 132, 136, 140, 145, 150, 155,
    160, 165, 170, 175, 180, 185, 190, 195, 200, 206, 212, 218, 224, 230, 236, 243,
    250, 258, 265, 272, 280, 290, 300, 307, 315, 325, 335, 345, 355, 365, 375, 387,
    400, 412, 425, 437, 450, 462, 475, 487, 500, 515, 530, 545, 560, 580, 600, 615,
    630, 650, 670, 690, 710, 730, 750, 775, 800, 825, 850, 875, 900, 925, 950, 975,
];
/// The E series (IEC 60063) with two digits, in hundredths.
#[rustfmt::skip]
const E24: &[i16] = &[
    100, 110, 120, 130, 150, 160, 180, 200, 220, 240, 270, 300, 330, 360, 390, 430,
    470, 510, 560, 620, 680, 750, 820, 910,
];
/// The E series with three digits, in hundredths.
#[rustfmt::skip]
const E192: &[i16] = &[
    100, 101, 102, 104, 105, 106, 107, 109, 110, 111, 113, 114, 115, 117, 118, 120,
    121, 123, 124, 126, 127, 129, 130, 132, 133, 135, 137, 138, 140, 142, 143, 145,
    147, 149, 150, 152, 154, 156, 158, 160, 162, 164, 165, 167, 169, 172, 174, 176,
    178, 180, 182, 184, 187, 189, 191, 193, 196, 198, 200, 203, 205, 208, 210, 213,
    215, 218, 221, 223, 226, 229, 232, 234, 237, 240, 243, 246, 249, 252, 255, 258,
    261, 264, 267, 271, 274, 277, 280, 284, 287, 291, 294, 298, 301, 305, 309, 312,
    316, 320, 324, 328, 332, 336, 340, 344, 348, 352, 357, 361, 365, 370, 374, 379,
    383, 388, 392, 397, 402, 407, 412, 417, 422, 427, 432, 437, 442, 448, 453, 459,
    464, 470, 475, 481, 487, 493, 499, 505, 511, 517, 523, 530, 536, 542, 549, 556,
    562, 569, 576, 583, 590, 597, 604, 612, 619, 626, 634, 642, 649, 657, 665, 673,
    681, 690, 698, 706, 715, 723, 732, 741, 750, 759, 768, 777, 787, 796, 806, 816,
    825, 835, 845, 856, 866, 876, 887, 898, 909, 920, 931, 942, 953, 965, 976, 988,
];

#[derive(Clone, Copy, Debug)]
pub(super) enum Granularity {
    /// Every `stride`th number of `decade`, times each power of ten.
    Series {
        decade: &'static [i16],
        stride: usize,
    },
    PowersOfTwo,
}

impl Granularity {
    pub(super) fn parse(spec: ValueRef<'_>) -> Result<Self> {
        let name =
            spec.as_string().ok_or_else(|| refusal(40261, "'granularity'", "a string", spec));
        let (decade, count): (&'static [i16], usize) = match name?.as_bytes() {
            b"R5" => (R80, 5),
            b"R10" => (R80, 10),
            b"R20" => (R80, 20),
            b"R40" => (R80, 40),
            b"R80" => (R80, 80),
            b"E6" => (E24, 6),
            b"E12" => (E24, 12),
            b"E24" => (E24, 24),
            b"E48" => (E192, 48),
            b"E96" => (E192, 96),
            b"E192" => (E192, 192),
            b"1-2-5" => (&[100, 200, 500], 3),
            b"POWERSOF2" => return Ok(Self::PowersOfTwo),
            _ => fail!(40257, "unknown granularity {spec}"),
        };
        Ok(Self::Series { decade, stride: decade.len() / count })
    }

    /// Refuses a key that cannot be rounded.
    pub(super) fn check(key: &Value) -> Result<()> {
        let code = match key.as_number() {
            None => 40258,
            Some(number) if number.is_nan() => 40259,
            Some(number) if number < Number::Int32(0) => 40260,
            Some(_) => return Ok(()),
        };
        fail!(code, "a granularity requires numbers that are not negative, found {key}")
    }

    /// Returns the work of rounding `value`.
    pub(super) fn steps(self, value: Number) -> usize {
        match (self, value) {
            (Self::PowersOfTwo, Number::Decimal128(_)) => 5000,
            _ => 100,
        }
    }

    /// Returns the smallest preferred number above `value`. Zero and infinity stay as they are.
    pub(super) fn up(self, value: Number) -> Number {
        self.first_where(value, |preferred| preferred > value)
            .map_or(value, |at| self.nth(at, value))
    }

    /// Returns the largest preferred number below `value`. Zero and infinity stay as they are.
    pub(super) fn down(self, value: Number) -> Number {
        let next = self.first_where(value, |preferred| preferred >= value);
        next.map_or(value, |at| self.nth(at - 1, value))
    }

    /// Returns the position of the first preferred number around `value` that `is_beyond` it.
    fn first_where(self, value: Number, is_beyond: impl Fn(Number) -> bool) -> Option<i32> {
        if value.is_zero() || !value.is_finite() {
            return None;
        }
        let magnitude = match value {
            Number::Decimal128(value) => {
                f64::from(value.exponent()) + (value.coefficient() as f64).log10()
            }
            _ => value.to_f64().log10(),
        };
        let per_decade = match self {
            Self::Series { decade, stride } => (decade.len() / stride) as f64,
            Self::PowersOfTwo => std::f64::consts::LOG2_10,
        };
        // The numbers are spaced about evenly in their logarithms.
        let estimate = (magnitude * per_decade) as i32;
        (estimate - 3..=estimate + 3).find(|at| is_beyond(self.nth(*at, value)))
    }

    /// Returns the preferred number that lies `at` places after 1, in a type that suits `like`.
    fn nth(self, at: i32, like: Number) -> Number {
        match (self, like) {
            (Self::Series { decade, stride }, _) => {
                let count = (decade.len() / stride) as i32;
                let digits = decade[at.rem_euclid(count) as usize * stride];
                let text = format!("{digits}e{}", at.div_euclid(count) - 2);
                match like {
                    Number::Decimal128(_) => {
                        Decimal128::parse_rounded(&text).map_or(like, Into::into)
                    }
                    _ => text.parse::<f64>().map_or(like, Into::into),
                }
            }
            (Self::PowersOfTwo, Number::Decimal128(_)) => Decimal128::from(2).pow(at.into()).into(),
            (Self::PowersOfTwo, Number::Int32(_) | Number::Int64(_)) if (0..63).contains(&at) => {
                Number::narrowest(1 << at)
            }
            (Self::PowersOfTwo, _) => f64::from(at).exp2().into(),
        }
    }
}
