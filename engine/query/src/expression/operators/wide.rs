//! Trigonometric functions of decimals, computed with 75 digits and rounded to 34.

use std::ops::{Add, Div, Mul, Sub};

use dec::Context;
use millpond_bson::{Decimal128, Rounding};

/// The work of one transcendental function of a decimal.
pub(super) const FUNCTION_STEPS: usize = 5000;
/// The largest angle that the digits of [`PI`] can reduce to one turn.
pub(super) const ANGLE_MAX: f64 = 1e35;

const PI: &str = "3.14159265358979323846264338327950288419716939937510582097494459230781640628621";

type Digits = dec::Decimal<25>;

/// Pads a result with zeros to 34 digits, as MongoDB does for inexact functions.
pub(super) fn with_all_digits(number: Decimal128) -> Decimal128 {
    let Some(magnitude) = number.coefficient().checked_ilog10() else { return number };
    let padded = number.quantize(number.exponent() + magnitude as i32 - 33, Rounding::HalfEven);
    if padded.is_nan() { number } else { padded }
}

fn context() -> Context<Digits> {
    let mut context = Context::<Digits>::default();
    context.set_max_exponent(99_999).expect("the exponent is in range");
    context.set_min_exponent(-99_999).expect("the exponent is in range");
    context
}

#[derive(Clone, Copy)]
pub(super) struct Wide(Digits);

fn int(value: i32) -> Wide {
    Wide(value.into())
}

impl Wide {
    pub(super) fn new(number: Decimal128) -> Self {
        let magnitude = Self(context().to_width(number.abs().to_dec()));
        if number.is_sign_negative() { magnitude * int(-1) } else { magnitude }
    }

    pub(super) fn round(self) -> Decimal128 {
        let number = Decimal128::from_dec(&self.0);
        if number.is_zero() { number.reduce() } else { with_all_digits(number) }
    }

    pub(super) fn pi() -> Self {
        Self(context().parse(PI).expect("the constant is a number"))
    }

    fn apply(mut self, operation: impl FnOnce(&mut Context<Digits>, &mut Digits)) -> Self {
        operation(&mut context(), &mut self.0);
        self
    }

    fn sqrt(self) -> Self {
        self.apply(|context, number| context.sqrt(number))
    }

    fn exp(self) -> Self {
        self.apply(|context, number| context.exp(number))
    }

    fn ln(self) -> Self {
        self.apply(|context, number| context.ln(number))
    }

    fn sign(self) -> Self {
        int(if self.0.is_negative() { -1 } else { 1 })
    }

    /// Evaluates an odd function that has slope 1 at zero, by a formula for positive numbers.
    fn odd(self, formula: impl FnOnce(Self) -> Self) -> Self {
        let is_tiny = self.0.is_finite() && self.0.exponent() + (self.0.digits() as i32) < -18;
        if is_tiny || self.0.is_zero() { self } else { formula(self * self.sign()) * self.sign() }
    }

    pub(super) fn sin(self) -> Self {
        self.odd(|angle| {
            let turn = Self::pi() * int(2);
            let x = angle.apply(|context, number| context.rem_near(number, &turn.0));
            let square = x * x;
            x * (1..42)
                .rev()
                .fold(int(1), |sum, n| int(1) - sum * square / int(2 * n * (2 * n + 1)))
        })
    }

    pub(super) fn cos(self) -> Self {
        (self + Self::pi() / int(2)).sin()
    }

    pub(super) fn tan(self) -> Self {
        self.sin() / self.cos()
    }

    pub(super) fn atan(self) -> Self {
        self.odd(|x| {
            if x.0.is_infinite() {
                return Self::pi() / int(2);
            }
            // Halving the angle four times makes the series gain two digits with each term.
            let x = (0..4).fold(x, |x, _| x / (int(1) + (int(1) + x * x).sqrt()));
            let square = x * x;
            let series =
                (0..36).rev().fold(int(0), |sum, n| int(1) / int(2 * n + 1) - sum * square);
            int(16) * x * series
        })
    }

    pub(super) fn atan2(self, x: Self) -> Self {
        let slope = if self.0.is_zero() {
            self
        } else if self.0.is_infinite() && x.0.is_infinite() {
            self.sign() / x.sign()
        } else {
            self / x
        };
        if x.0.is_negative() { slope.atan() + Self::pi() * self.sign() } else { slope.atan() }
    }

    pub(super) fn asin(self) -> Self {
        self.atan2((int(1) - self * self).sqrt())
    }

    pub(super) fn acos(self) -> Self {
        (int(1) - self * self).sqrt().atan2(self)
    }

    pub(super) fn sinh(self) -> Self {
        self.odd(|x| {
            let power = x.exp();
            (power - int(1) / power) / int(2)
        })
    }

    pub(super) fn cosh(self) -> Self {
        let power = self.exp();
        (power + int(1) / power) / int(2)
    }

    pub(super) fn tanh(self) -> Self {
        self.odd(|x| int(1) - int(2) / ((x + x).exp() + int(1)))
    }

    pub(super) fn asinh(self) -> Self {
        self.odd(|x| (x + (x * x + int(1)).sqrt()).ln())
    }

    pub(super) fn acosh(self) -> Self {
        (self + (self * self - int(1)).sqrt()).ln()
    }

    pub(super) fn atanh(self) -> Self {
        self.odd(|x| ((int(1) + x) / (int(1) - x)).ln() / int(2))
    }
}

macro_rules! operators {
    ($($operator:ident $method:ident),*) => {$(
        impl $operator for Wide {
            type Output = Self;

            fn $method(self, other: Self) -> Self {
                self.apply(|context, number| context.$method(number, &other.0))
            }
        }
    )*};
}

operators!(Add add, Sub sub, Mul mul, Div div);
