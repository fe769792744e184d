//! Parses an output of `$setWindowFields`: a function, and possibly its `window`.

use std::cmp::Ordering;

use millpond_bson::{Decimal128, Number, Value, ValueRef};

use super::{
    aggregate::Aggregate,
    bounds::{Bounds, SortBy},
    collect::{Best, Join, List, Outermost, Percentiles, Selection, Set},
    frame::Frame,
    moments::{Covariance, GrowingDeviation, Inputs, SlidingDeviation, Total},
    series::{Calculus, Curve, LastObservation, LinearFill, MovingAverage, Rank, Ties},
};
use crate::{
    Context, Error, Expression, Result,
    error::fail,
    expression::{
        calendar::{DAY_MS, Unit},
        syntax::{Signature, optional, required},
    },
    pipeline::{
        accumulator::{self, Accumulator, End, Kind, Order},
        options::{self, constant},
    },
};

const SHIFT: Signature =
    Signature::new(9, 9, &[required("output", 9), required("by", 9), optional("default")]);
const MOVING_AVERAGE: Signature =
    Signature::new(9, 9, &[required("input", 9), optional("N"), optional("alpha")]);
const CURVE: Signature = Signature::new(9, 9, &[required("input", 9), optional("unit")]);

pub(super) fn parse(spec: ValueRef<'_>, sort: SortBy<'_>, context: &Context) -> Result<Frame> {
    let fields = spec.as_document().unwrap_or_default();
    let Some((name, argument)) = fields.iter().find(|(name, _)| name.starts_with(b"$")) else {
        fail!(9, "an output of $setWindowFields must have a window function, found {spec}");
    };
    let name = &*name.to_str_lossy();
    let call = Call { name, argument, window: fields.get("window"), sort, context };
    let ties = match name {
        "$documentNumber" => Some(Ties::Distinct),
        "$rank" => Some(Ties::Gapped),
        "$denseRank" => Some(Ties::Dense),
        _ => None,
    };
    match ties {
        Some(_) if fields.len() > 1 => fail!(5371601, "{name} takes no window or other fields"),
        Some(ties) => call.rank(ties),
        None if fields.len() > 1 + usize::from(call.window.is_some()) => {
            fail!(9, "an output can have only one function and a window, found {spec}")
        }
        None => call.parse(),
    }
}

/// A window function that is being parsed.
struct Call<'a> {
    name: &'a str,
    argument: ValueRef<'a>,
    window: Option<ValueRef<'a>>,
    sort: SortBy<'a>,
    context: &'a Context,
}

impl Call<'_> {
    fn parse(&self) -> Result<Frame> {
        let name = self.name;
        let has_own_window = matches!(name, "$locf" | "$linearFill" | "$shift" | "$expMovingAvg");
        match (name, self.sort) {
            _ if has_own_window && self.window.is_some() => fail!(9, "{name} takes no window"),
            ("$derivative", _) if self.window.is_none() => fail!(9, "{name} requires a window"),
            ("$shift" | "$expMovingAvg", SortBy::Missing) => fail!(9, "{name} requires 'sortBy'"),
            ("$linearFill" | "$derivative" | "$integral", SortBy::Missing | SortBy::Other) => {
                let code = if name == "$linearFill" { 605001 } else { 9 };
                fail!(code, "{name} requires 'sortBy' with exactly one field")
            }
            ("$locf", _) => {
                self.frame(Bounds::CUMULATIVE, self.argument, LastObservation::default())
            }
            ("$linearFill", _) => self
                .frame(Bounds::CUMULATIVE, self.argument, LinearFill::default())
                .map(Frame::seeking_values),
            ("$shift", _) => self.shift(),
            ("$expMovingAvg", _) => self.moving_average(),
            ("$derivative", _) => self.curve(Calculus::Derivative),
            ("$integral", _) => self.curve(Calculus::Integral),
            ("$covariancePop", _) => {
                self.frame(self.bounds()?, self.argument, Covariance::new(Inputs::Population))
            }
            ("$covarianceSamp", _) => {
                self.frame(self.bounds()?, self.argument, Covariance::new(Inputs::Sample))
            }
            _ => self.accumulator(),
        }
    }

    fn bounds(&self) -> Result<Bounds> {
        let parse = |spec| Bounds::parse(spec, self.sort, self.context);
        self.window.map_or(Ok(Bounds::PARTITION), parse)
    }

    fn frame(
        &self,
        bounds: Bounds,
        input: ValueRef<'_>,
        aggregate: impl Aggregate + 'static,
    ) -> Result<Frame> {
        Ok(Frame::new(bounds, Expression::compile(input, self.context)?, Box::new(aggregate)))
    }

    fn rank(&self, ties: Ties) -> Result<Frame> {
        if !self.argument.as_document().is_some_and(|fields| fields.is_empty()) {
            fail!(5371603, "{} takes an empty object, found {}", self.name, self.argument);
        }
        let SortBy::Single { sort, .. } = self.sort else {
            fail!(5371602, "{} requires 'sortBy' with exactly one field", self.name);
        };
        self.context.reserve(sort.fields().iter().map(|(path, _)| path.memory_bytes()).sum())?;
        let frame = self.frame(Bounds::CUMULATIVE, ValueRef::Null, Rank::new(ties))?;
        Ok(frame.ordered_by(Some(sort.clone())))
    }

    fn shift(&self) -> Result<Frame> {
        let [output, by, default] =
            SHIFT.arguments(self.name, self.argument)?.map(Option::unwrap_or_default);
        let Some(distance) = by.as_i32() else {
            fail!(9, "'by' of $shift must be an integer, found {by}");
        };
        let default = constant(9, "'default' of $shift", default, self.context)?;
        let selection = Selection { end: End::Front, count: None, slides: true };
        self.frame(Bounds::single(distance), output, Outermost::new(selection, default))
    }

    fn moving_average(&self) -> Result<Frame> {
        let [input, n, alpha] = MOVING_AVERAGE.arguments(self.name, self.argument)?;
        let alpha = match (n.map(ValueRef::as_i64), alpha.map(ValueRef::as_number)) {
            (Some(Some(n @ 1..)), None) => {
                Decimal128::from(2) / (Decimal128::from(n) + Decimal128::ONE)
            }
            (None, Some(Some(alpha))) if alpha > Number::Int32(0) && alpha < Number::Int32(1) => {
                alpha.to_decimal()
            }
            _ => fail!(9, "$expMovingAvg needs a positive integer 'N' or an 'alpha' within (0, 1)"),
        };
        self.frame(Bounds::CUMULATIVE, input.unwrap_or_default(), MovingAverage::new(alpha))
    }

    fn curve(&self, calculus: Calculus) -> Result<Frame> {
        let [input, unit] = CURVE.arguments(self.name, self.argument)?;
        let unit = unit.map(|unit| options::unit(unit.as_str().unwrap_or_default())).transpose()?;
        let unit_ms = match unit {
            None => None,
            Some(Unit::Milliseconds(length)) => Some(length),
            Some(Unit::Days(length)) => Some(length * DAY_MS),
            Some(Unit::Months(_)) => fail!(5490710, "the unit of {} exceeds a week", self.name),
        };
        let bounds = self.bounds()?;
        self.frame(
            bounds,
            input.unwrap_or_default(),
            Curve::new(calculus, unit_ms, bounds.slides()),
        )
    }

    /// Parses one of the accumulators of `$group`.
    fn accumulator(&self) -> Result<Frame> {
        let unknown = |error: Error| match error.code.0 {
            15952 => Error::failed_to_parse(format!("unknown window function {}", self.name)),
            _ => error,
        };
        let Accumulator { kind, input } =
            Accumulator::parse_call(self.name, self.argument, self.context).map_err(unknown)?;
        let bounds = self.bounds()?;
        let slides = bounds.slides();
        let one = |end| Selection { end, count: None, slides };
        let deviation = |inputs| -> Box<dyn Aggregate> {
            if slides {
                Box::new(SlidingDeviation::new(inputs))
            } else {
                Box::new(GrowingDeviation::new(inputs))
            }
        };
        let mut key_order = None;
        let aggregate: Box<dyn Aggregate> = match kind {
            Kind::Sum => Box::new(Total::sum()),
            Kind::Average => Box::new(Total::mean()),
            Kind::PartialSum | Kind::MergeSums | Kind::MergeAverages => {
                return Err(crate::Error::failed_to_parse(
                    "a partial sum is not a window function",
                ));
            }
            Kind::PopulationDeviation => deviation(Inputs::Population),
            Kind::SampleDeviation => deviation(Inputs::Sample),
            Kind::First => Box::new(Outermost::new(one(End::Front), Value::Null)),
            Kind::Last => Box::new(Outermost::new(one(End::Back), Value::Null)),
            Kind::Extreme(Ordering::Less) => Box::new(Best::by_value(one(End::Front))),
            Kind::Extreme(_) => Box::new(Best::by_value(one(End::Back))),
            Kind::Push => Box::new(List::new(Join::Push)),
            Kind::ConcatArrays => Box::new(List::new(Join::ConcatArrays)),
            Kind::MergeObjects => Box::new(List::new(Join::MergeObjects)),
            Kind::AddToSet => Box::new(Set::default()),
            Kind::SetUnion => Box::new(Set::union()),
            Kind::Median => Box::new(Percentiles::new(None)),
            Kind::Percentile(fractions) => Box::new(Percentiles::new(Some(fractions))),
            Kind::Select { order, end, n } => {
                let count = n.map(|n| accumulator::count(&n, &Value::Null, self.context));
                let count = count.transpose()?.map(|count| count as usize);
                let selection = Selection { end, count, slides };
                match order {
                    Order::Arrival => Box::new(Outermost::new(selection, Value::Null)),
                    Order::Value => Box::new(Best::by_value(selection)),
                    Order::Sort(sort) => {
                        key_order = Some(sort);
                        Box::new(Best::by_key(selection))
                    }
                }
            }
        };
        Ok(Frame::new(bounds, input, aggregate).ordered_by(key_order))
    }
}
