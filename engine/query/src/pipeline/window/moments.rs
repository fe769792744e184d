//! Window functions that sum numbers: `$sum`, `$avg`, `$count`, deviations and covariances.
//!
//! An input leaves by being subtracted. Infinities and NaN cannot be, so they are counted instead.

use millpond_bson::{Decimal128, Number, Value};

use super::aggregate::{Aggregate, Input};
use crate::{
    Context, Result,
    expression::statistics::{self, Sum},
};

/// The additions, multiplications and divisions for one pair of a covariance.
const COVARIANCE_OPERATIONS: usize = 12;

/// Whether an input enters or leaves, as the change to a count.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Change {
    Enter = 1,
    Leave = -1,
}

impl Change {
    fn signed<T: std::ops::Neg<Output = T>>(self, term: T) -> T {
        if self == Self::Enter { term } else { -term }
    }
}

/// The numbers of infinities and NaNs among some terms.
#[derive(Clone, Copy, Debug, Default)]
struct NonFinite {
    positive: i64,
    negative: i64,
    nan: i64,
}

impl NonFinite {
    fn apply(&mut self, change: Change, term: Number) {
        *match term {
            _ if term.is_nan() => &mut self.nan,
            _ if term.is_negative() => &mut self.negative,
            _ => &mut self.positive,
        } += change as i64;
    }

    fn total(self) -> Option<f64> {
        match (self.positive, self.negative, self.nan) {
            (0, 0, 0) => None,
            (_, 0, 0) => Some(f64::INFINITY),
            (0, _, 0) => Some(f64::NEG_INFINITY),
            _ => Some(f64::NAN),
        }
    }
}

/// A sum whose type is the widest of the terms that it has now.
#[derive(Clone, Debug, Default)]
pub(super) struct SlidingSum {
    count: i64,
    integers: i128,
    int64_count: i64,
    doubles: Sum,
    double_count: i64,
    decimals: Option<Decimal128>,
    decimal_count: i64,
    non_finite: NonFinite,
}

impl SlidingSum {
    pub(super) fn apply(&mut self, change: Change, term: Number) {
        self.count += change as i64;
        match term {
            Number::Int32(_) => {}
            Number::Int64(_) => self.int64_count += change as i64,
            Number::Double(_) => self.double_count += change as i64,
            Number::Decimal128(_) => self.decimal_count += change as i64,
        }
        match term {
            _ if !term.is_finite() => self.non_finite.apply(change, term),
            Number::Int32(term) => self.integers += change.signed(i128::from(term)),
            Number::Int64(term) => self.integers += change.signed(i128::from(term)),
            Number::Double(term) => self.doubles.add(change.signed(term).into()),
            Number::Decimal128(term) => {
                self.decimals =
                    Some(self.decimals.unwrap_or(Decimal128::ZERO) + change.signed(term))
            }
        }
        // Rounding errors leave with the last term of their type.
        if self.double_count == 0 {
            self.doubles = Sum::default();
        }
        if self.decimal_count == 0 {
            self.decimals = None;
        }
    }

    pub(super) fn total(&self) -> Number {
        let mut total = self.doubles.clone();
        total.add(match i64::try_from(self.integers) {
            Ok(integers) if self.int64_count > 0 => integers.into(),
            Ok(integers) => Number::narrowest(integers),
            Err(_) => (self.integers as f64).into(),
        });
        if let Some(non_finite) = self.non_finite.total() {
            total.add(non_finite.into());
        }
        if self.decimal_count > 0 {
            total.add(self.decimals.unwrap_or(Decimal128::ZERO).into());
        }
        total.total()
    }

    fn mean(&self) -> Option<Number> {
        (self.count > 0).then(|| self.total() / self.count.into())
    }
}

/// `$sum`, `$count` and `$avg`.
#[derive(Debug)]
pub(super) struct Total {
    is_mean: bool,
    sum: SlidingSum,
}

impl Total {
    pub(super) fn sum() -> Self {
        Self { is_mean: false, sum: SlidingSum::default() }
    }

    pub(super) fn mean() -> Self {
        Self { is_mean: true, ..Self::sum() }
    }

    fn apply(&mut self, change: Change, input: &Input, context: &Context) -> Result<()> {
        let Some(term) = input.number() else { return Ok(()) };
        context.charge(statistics::steps(term)).map(|()| self.sum.apply(change, term))
    }
}

impl Aggregate for Total {
    fn add(&mut self, input: &Input, context: &Context) -> Result<()> {
        self.apply(Change::Enter, input, context)
    }

    fn remove(&mut self, oldest: &Input, context: &Context) -> Result<()> {
        self.apply(Change::Leave, oldest, context)
    }

    fn result(&mut self, _: usize, _: &Value, _: &Context) -> Result<Value> {
        Ok(if self.is_mean { self.sum.mean().into() } else { self.sum.total().into() })
    }

    fn clear(&mut self) {
        self.sum = SlidingSum::default();
    }
}

/// Whether the inputs are all there is, or stand for more.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Inputs {
    Population,
    Sample,
}

impl Inputs {
    /// Returns the degrees of freedom of `count` inputs, unless there are none.
    fn freedom(self, count: i64) -> Option<f64> {
        Some((count - i64::from(self == Self::Sample)) as f64).filter(|freedom| *freedom > 0.0)
    }
}

/// `$stdDevPop` and `$stdDevSamp` over a window that starts with the partition, as in `$group`.
#[derive(Debug)]
pub(super) struct GrowingDeviation(Inputs, statistics::Deviation);

impl GrowingDeviation {
    pub(super) fn new(inputs: Inputs) -> Self {
        Self(inputs, statistics::Deviation::default())
    }
}

impl Aggregate for GrowingDeviation {
    fn add(&mut self, input: &Input, _: &Context) -> Result<()> {
        input.number().into_iter().for_each(|number| self.1.add(number));
        Ok(())
    }

    fn result(&mut self, _: usize, _: &Value, _: &Context) -> Result<Value> {
        Ok(match self.0 {
            Inputs::Population => self.1.of_population().into(),
            Inputs::Sample => self.1.of_sample().into(),
        })
    }

    fn clear(&mut self) {
        *self = Self::new(self.0);
    }
}

/// `$stdDevPop` and `$stdDevSamp` over a sliding window. With an infinity in it they are null.
#[derive(Debug)]
pub(super) struct SlidingDeviation {
    inputs: Inputs,
    sum: SlidingSum,
    /// The sum of the squared distances from the mean.
    squares: Sum,
    non_finite: NonFinite,
}

impl SlidingDeviation {
    pub(super) fn new(inputs: Inputs) -> Self {
        let (sum, squares, non_finite) = Default::default();
        Self { inputs, sum, squares, non_finite }
    }

    fn apply(&mut self, change: Change, input: &Input) {
        let Some(value) = input.number().map(Number::to_f64) else { return };
        if !value.is_finite() {
            return self.non_finite.apply(change, value.into());
        } else if change == Change::Leave {
            self.sum.apply(change, value.into());
        }
        let others = self.sum.count as f64;
        let distance = others * value - self.sum.total().to_f64();
        self.squares.add(change.signed(distance * distance / (others * (others + 1.0))).into());
        if change == Change::Enter {
            self.sum.apply(change, value.into());
        }
        if self.sum.count <= 1 {
            self.squares = Sum::default();
        }
    }
}

impl Aggregate for SlidingDeviation {
    fn add(&mut self, input: &Input, _: &Context) -> Result<()> {
        self.apply(Change::Enter, input);
        Ok(())
    }

    fn remove(&mut self, oldest: &Input, _: &Context) -> Result<()> {
        self.apply(Change::Leave, oldest);
        Ok(())
    }

    fn result(&mut self, _: usize, _: &Value, _: &Context) -> Result<Value> {
        let squares = self.squares.clone().total().to_f64();
        Ok(match self.inputs.freedom(self.sum.count) {
            Some(_) if self.non_finite.total().is_some() => Value::Null,
            Some(_) if self.sum.count == 1 => 0.into(),
            Some(_) if squares < 0.0 => 0.0.into(),
            freedom => freedom.map(|freedom| (squares / freedom).sqrt()).into(),
        })
    }

    fn clear(&mut self) {
        *self = Self::new(self.inputs);
    }
}

/// `$covariancePop` and `$covarianceSamp`. Inputs other than pairs of numbers are ignored.
#[derive(Debug)]
pub(super) struct Covariance {
    inputs: Inputs,
    x: SlidingSum,
    y: SlidingSum,
    /// The sum of the products of the distances from the means.
    products: Number,
    non_finite: NonFinite,
}

impl Covariance {
    pub(super) fn new(inputs: Inputs) -> Self {
        let (x, y, non_finite) = Default::default();
        Self { inputs, x, y, products: Number::Int32(0), non_finite }
    }

    fn apply(&mut self, change: Change, input: &Input, context: &Context) -> Result<()> {
        let items = input.value.as_ref().and_then(Value::as_array).into_iter().flatten();
        let mut numbers = items.map(|item| item.as_number());
        let (Some(Some(x)), Some(Some(y)), None) = (numbers.next(), numbers.next(), numbers.next())
        else {
            return Ok(());
        };
        context.charge(COVARIANCE_OPERATIONS * statistics::steps(self.products + x + y))?;
        if !x.is_finite() || !y.is_finite() {
            self.non_finite.apply(change, x + y);
            return Ok(());
        }
        // Welford's method takes one mean without the pair, and the other with it.
        match change {
            Change::Enter => self.y.apply(change, y),
            Change::Leave => self.x.apply(change, x),
        }
        let product = self.x.mean().zip(self.y.mean()).map(|(a, b)| (x - a) * (y - b));
        match change {
            Change::Enter => self.x.apply(change, x),
            Change::Leave => self.y.apply(change, y),
        }
        self.products = match (product.filter(|_| self.x.count > 1), change) {
            (None, _) => Number::Int32(0),
            (Some(product), Change::Enter) => self.products + product,
            (Some(product), Change::Leave) => self.products - product,
        };
        Ok(())
    }
}

impl Aggregate for Covariance {
    fn add(&mut self, input: &Input, context: &Context) -> Result<()> {
        self.apply(Change::Enter, input, context)
    }

    fn remove(&mut self, oldest: &Input, context: &Context) -> Result<()> {
        self.apply(Change::Leave, oldest, context)
    }

    fn result(&mut self, _: usize, _: &Value, _: &Context) -> Result<Value> {
        Ok(match (self.inputs.freedom(self.x.count), self.non_finite.total()) {
            (None, _) => Value::Null,
            (Some(_), Some(non_finite)) if self.x.count > 1 => non_finite.into(),
            (Some(freedom), _) => (self.products / freedom.into()).into(),
        })
    }

    fn clear(&mut self) {
        *self = Self::new(self.inputs);
    }
}
