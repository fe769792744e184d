//! Window functions that follow the order of `sortBy`: ranks, gap filling and calculus.

use std::collections::VecDeque;

use millpond_bson::{Decimal128, Number, Value};

use super::{
    aggregate::{Aggregate, Input},
    moments::{Change, SlidingSum},
};
use crate::{Context, Result, error::fail};

/// The work of a few operations on decimals.
const ARITHMETIC_STEPS: usize = 100;

/// How documents with equal sort keys are numbered.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ties {
    /// 1, 2, 3: `$documentNumber`.
    Distinct,
    /// 1, 1, 3: `$rank`.
    Gapped,
    /// 1, 1, 2: `$denseRank`.
    Dense,
}

#[derive(Debug)]
pub(super) struct Rank {
    ties: Ties,
    rank: i64,
    last_key: Option<Vec<u8>>,
}

impl Rank {
    pub(super) fn new(ties: Ties) -> Self {
        Self { ties, rank: 0, last_key: None }
    }
}

impl Aggregate for Rank {
    fn add(&mut self, input: &Input, _: &Context) -> Result<()> {
        let is_tied = self.last_key.as_ref() == Some(&input.key);
        self.rank = match self.ties {
            Ties::Gapped | Ties::Dense if is_tied => self.rank,
            Ties::Dense => self.rank + 1,
            Ties::Distinct | Ties::Gapped => input.index as i64 + 1,
        };
        self.last_key = Some(input.key.clone());
        Ok(())
    }

    fn result(&mut self, _: usize, _: &Value, _: &Context) -> Result<Value> {
        Ok(Number::narrowest(self.rank).into())
    }

    fn clear(&mut self) {
        *self = Self::new(self.ties);
    }

    fn memory_bytes(&self) -> usize {
        self.last_key.as_ref().map_or(0, Vec::len)
    }
}

/// `$locf`: the last value that is not null.
#[derive(Debug, Default)]
pub(super) struct LastObservation(Value);

impl Aggregate for LastObservation {
    fn add(&mut self, input: &Input, _: &Context) -> Result<()> {
        input.present().into_iter().for_each(|value| self.0 = value.clone());
        Ok(())
    }

    fn result(&mut self, _: usize, _: &Value, _: &Context) -> Result<Value> {
        Ok(self.0.clone())
    }

    fn clear(&mut self) {
        self.0 = Value::Null;
    }

    fn memory_bytes(&self) -> usize {
        self.0.byte_len()
    }
}

/// `$expMovingAvg`. It is computed in decimals, and is a decimal once an input was one.
#[derive(Debug)]
pub(super) struct MovingAverage {
    /// The weight of the newest input.
    alpha: Decimal128,
    average: Option<Decimal128>,
    is_decimal: bool,
}

impl MovingAverage {
    pub(super) fn new(alpha: Decimal128) -> Self {
        Self { alpha, average: None, is_decimal: false }
    }
}

impl Aggregate for MovingAverage {
    fn add(&mut self, input: &Input, context: &Context) -> Result<()> {
        let Some(number) = input.number() else { return Ok(()) };
        context.charge(ARITHMETIC_STEPS)?;
        self.is_decimal |= matches!(number, Number::Decimal128(_));
        let (new, alpha) = (number.to_decimal(), self.alpha);
        self.average =
            Some(self.average.map_or(new, |old| new * alpha + old * (Decimal128::ONE - alpha)));
        Ok(())
    }

    fn result(&mut self, _: usize, _: &Value, _: &Context) -> Result<Value> {
        let average = self.average;
        Ok(if self.is_decimal { average.into() } else { average.map(Decimal128::to_f64).into() })
    }

    fn clear(&mut self) {
        *self = Self::new(self.alpha);
    }
}

/// An input `y` at the position `x`. A date is the number of its milliseconds.
#[derive(Clone, Copy, Debug)]
struct Point {
    x: Number,
    y: Number,
}

impl Point {
    /// Returns the area below the line to `next`.
    fn area_to(self, next: Self) -> Number {
        (next.x - self.x) * (self.y + next.y) / Number::Double(2.0)
    }
}

fn number_or_date(value: &Value) -> Option<Number> {
    value.as_number().or(value.as_date_time().map(Number::Int64))
}

/// `$linearFill`. Its window extends to the next input that is not null.
#[derive(Debug, Default)]
pub(super) struct LinearFill {
    /// The last input that is not null with its index, and the one before it.
    last: Option<(usize, Point)>,
    previous: Option<Point>,
    last_position: Value,
}

impl Aggregate for LinearFill {
    fn add(&mut self, input: &Input, _: &Context) -> Result<()> {
        let is_date = |position: &Value| position.as_date_time().is_some();
        let Some(x) = number_or_date(&input.position) else {
            fail!(14, "$linearFill requires numbers or dates in 'sortBy'");
        };
        if input.index > 0 && is_date(&input.position) != is_date(&self.last_position) {
            fail!(14, "$linearFill cannot sort by both numbers and dates");
        } else if number_or_date(&self.last_position) == Some(x) {
            fail!(6050106, "$linearFill found {} twice in 'sortBy'", input.position);
        }
        if let Some(value) = input.present() {
            let Some(y) = value.as_number() else {
                fail!(14, "$linearFill requires numbers, found {value}");
            };
            self.previous = self.last.replace((input.index, Point { x, y })).map(|(_, it)| it);
        }
        self.last_position = input.position.clone();
        Ok(())
    }

    fn result(&mut self, index: usize, position: &Value, context: &Context) -> Result<Value> {
        context.charge(ARITHMETIC_STEPS)?;
        Ok(match (self.previous, self.last, number_or_date(position)) {
            (_, Some((at, point)), _) if at == index => point.y.into(),
            (Some(from), Some((at, to)), Some(x)) if at > index => {
                (from.y + (to.y - from.y) / (to.x - from.x) * (x - from.x)).into()
            }
            _ => Value::Null,
        })
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

/// What is computed from the line through the points of a window.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Calculus {
    Derivative,
    Integral,
}

/// `$derivative` and `$integral`.
#[derive(Debug)]
pub(super) struct Curve {
    calculus: Calculus,
    /// The length of the unit, if the positions are dates.
    unit_ms: Option<i64>,
    slides: bool,
    /// The points of the window; only the first and the last if it does not slide.
    points: VecDeque<Point>,
    area: SlidingSum,
}

impl Curve {
    pub(super) fn new(calculus: Calculus, unit_ms: Option<i64>, slides: bool) -> Self {
        Self { calculus, unit_ms, slides, points: VecDeque::new(), area: SlidingSum::default() }
    }

    fn point(&self, input: &Input) -> Result<Point> {
        let (name, [needs_dates, needs_numbers, needs_input]) = match self.calculus {
            Calculus::Derivative => ("$derivative", [5624900, 5624901, 5624903]),
            Calculus::Integral => ("$integral", [5423901, 5423902, 5423900]),
        };
        let x = match (self.unit_ms, &input.position, input.position.as_number()) {
            (Some(_), Value::DateTime(ms), _) => Number::Int64(*ms),
            (Some(_), ..) => fail!(needs_dates, "{name} with a unit requires dates in 'sortBy'"),
            (None, _, Some(number)) => number,
            (None, ..) => {
                fail!(needs_numbers, "{name} without a unit requires numbers in 'sortBy'")
            }
        };
        let y = match self.calculus {
            Calculus::Derivative => input.value.as_ref().and_then(number_or_date),
            Calculus::Integral => input.number(),
        };
        let Some(y) = y else { fail!(needs_input, "{name} requires numbers as its input") };
        Ok(Point { x, y })
    }
}

impl Aggregate for Curve {
    fn add(&mut self, input: &Input, context: &Context) -> Result<()> {
        context.charge(ARITHMETIC_STEPS)?;
        let point = self.point(input)?;
        if let Some(last) = self.points.back() {
            self.area.apply(Change::Enter, last.area_to(point));
        }
        if !self.slides {
            self.points.truncate(1);
        }
        self.points.push_back(point);
        Ok(())
    }

    fn remove(&mut self, _: &Input, context: &Context) -> Result<()> {
        context.charge(ARITHMETIC_STEPS)?;
        if let (Some(oldest), Some(next)) = (self.points.pop_front(), self.points.front()) {
            self.area.apply(Change::Leave, oldest.area_to(*next));
        }
        Ok(())
    }

    fn result(&mut self, _: usize, _: &Value, _: &Context) -> Result<Value> {
        let (Some(first), Some(last)) = (self.points.front(), self.points.back()) else {
            return Ok(Value::Null);
        };
        let in_units = |ms: Number| self.unit_ms.map_or(ms, |unit_ms| ms / unit_ms.into());
        Ok(match self.calculus {
            Calculus::Integral => in_units(self.area.total()).into(),
            Calculus::Derivative if first.x == last.x => Value::Null,
            Calculus::Derivative => ((last.y - first.y) / in_units(last.x - first.x)).into(),
        })
    }

    fn clear(&mut self) {
        *self = Self::new(self.calculus, self.unit_ms, self.slides);
    }

    fn memory_bytes(&self) -> usize {
        self.points.capacity() * size_of::<Point>()
    }
}
