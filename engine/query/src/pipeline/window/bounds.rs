//! The `window` of an output: which documents around the current one it covers.

use millpond_bson::{Number, Value, ValueRef};

use crate::{
    Context, Result, Sort,
    error::fail,
    expression::{
        calendar::Unit,
        syntax::{Signature, optional},
    },
    pipeline::options::{self, constant},
};

const WINDOW: Signature =
    Signature::new(9, 9, &[optional("documents"), optional("range"), optional("unit")]);

/// The `sortBy` of the stage.
#[derive(Clone, Copy)]
pub(super) enum SortBy<'a> {
    Missing,
    Single {
        sort: &'a Sort,
        is_ascending: bool,
    },
    /// No fields, or several.
    Other,
}

/// The distances of the first and the last document of a window. `None` is the partition's end.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    lower: Option<Number>,
    upper: Option<Number>,
    axis: Axis,
}

/// What distances are measured in.
#[derive(Clone, Copy, Debug)]
enum Axis {
    Documents,
    Numbers,
    Dates(Unit),
}

/// The smallest and the largest coordinate in a window.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) lower: Option<Number>,
    pub(super) upper: Option<Number>,
}

impl Bounds {
    pub(super) const PARTITION: Self = Self { lower: None, upper: None, axis: Axis::Documents };
    /// All documents up to the current one.
    pub(super) const CUMULATIVE: Self = Self { upper: Some(Number::Int32(0)), ..Self::PARTITION };

    /// Returns the window of the one document that lies `distance` after the current one.
    pub(super) fn single(distance: i32) -> Self {
        Self { lower: Some(distance.into()), upper: Some(distance.into()), axis: Axis::Documents }
    }

    pub(super) fn parse(spec: ValueRef<'_>, sort: SortBy<'_>, context: &Context) -> Result<Self> {
        let (pair, axis) = match WINDOW.arguments("'window'", spec)? {
            [None, None, None] => return Ok(Self::PARTITION),
            [Some(pair), None, None] => (pair, Axis::Documents),
            [None, Some(pair), None] => (pair, Axis::Numbers),
            [None, Some(pair), Some(unit)] => {
                (pair, Axis::Dates(options::unit(unit.as_str().unwrap_or_default())?))
            }
            _ => fail!(9, "a window has either 'documents', or 'range' and possibly 'unit'"),
        };
        let items: Vec<_> = pair.as_array().into_iter().flatten().take(3).collect();
        let [lower, upper] = items[..] else {
            fail!(9, "the bounds of a window must be an array of two items, found {pair}");
        };
        let (lower, upper) = (axis.parse(lower, context)?, axis.parse(upper, context)?);
        if lower.zip(upper).is_some_and(|(lower, upper)| lower > upper) {
            fail!(5339900, "the lower bound of a window exceeds its upper bound: {pair}");
        }
        match (axis, sort) {
            (Axis::Documents, SortBy::Missing) if lower.or(upper).is_some() => {
                fail!(5339901, "a window of documents requires 'sortBy'")
            }
            (Axis::Documents, _) | (_, SortBy::Single { is_ascending: true, .. }) => {
                Ok(Self { lower, upper, axis })
            }
            (_, SortBy::Single { .. }) => fail!(8947401, "a range requires an ascending 'sortBy'"),
            _ => fail!(5339902, "a range requires 'sortBy' with exactly one field"),
        }
    }

    /// Returns whether documents leave the window as it moves.
    pub(super) fn slides(&self) -> bool {
        self.lower.is_some()
    }

    /// Returns where a document lies on the axis of the window.
    pub(super) fn coordinate(&self, index: usize, position: &Value) -> Result<Number> {
        match (self.axis, position, position.as_number()) {
            (Axis::Documents, ..) => Ok(Number::Int64(index as i64)),
            (Axis::Numbers, _, Some(number)) => Ok(number),
            (Axis::Dates(_), Value::DateTime(ms), _) => Ok(Number::Int64(*ms)),
            (Axis::Dates(_), ..) => {
                fail!(5429513, "a range with a unit requires dates in 'sortBy'")
            }
            (_, Value::DateTime(_), _) => fail!(5429413, "a range over dates requires a unit"),
            _ => fail!(5429414, "a range without a unit requires numbers in 'sortBy'"),
        }
    }

    /// Returns the window of the document at `coordinate`.
    pub(super) fn around(&self, coordinate: Number) -> Limits {
        let moved = |distance: Number| match self.axis {
            Axis::Documents | Axis::Numbers => coordinate + distance,
            Axis::Dates(unit) => {
                let date =
                    unit.add_in_utc(coordinate.saturate_to_i64(), distance.saturate_to_i64());
                date.map_or(f64::INFINITY.copysign(distance.to_f64()).into(), Number::Int64)
            }
        };
        Limits { lower: self.lower.map(moved), upper: self.upper.map(moved) }
    }
}

impl Axis {
    fn parse(self, bound: ValueRef<'_>, context: &Context) -> Result<Option<Number>> {
        let distance = match bound.as_str() {
            Some("unbounded") => return Ok(None),
            Some("current") => return Ok(Some(Number::Int32(0))),
            Some(_) => None,
            None => constant(9, "the bound of a window", bound, context)?.as_number(),
        };
        match (self, distance) {
            (Self::Numbers, Some(_)) => Ok(distance),
            (_, Some(count)) if count.as_i64().is_some() => Ok(count.as_i64().map(Number::Int64)),
            (Self::Numbers, None) => fail!(9, "{bound} is not 'unbounded', 'current' or a number"),
            _ => fail!(9, "{bound} is not 'unbounded', 'current' or an integer"),
        }
    }
}
