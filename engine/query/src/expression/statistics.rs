//! Sums, deviations and percentiles, shared by expressions and by the accumulators of `$group`.

use millpond_bson::{Decimal128, Number, Value, ValueRef};

use super::{
    syntax::{Role, Signature, required},
    writer::ArrayWriter,
};
use crate::{Context, Result, error::fail};

/// The arguments of `$firstN` and `$lastN`.
pub(crate) const FIRST_N: Signature =
    Signature::new(5787801, 5787901, &[required("n", 5787906), required("input", 5787907)]);
/// The arguments of `$minN` and `$maxN`.
pub(crate) const MIN_N: Signature = Signature::new(5787900, 5787901, FIRST_N.parameters);
pub(crate) const MEDIAN: Signature = Signature::new(
    7436100,
    40415,
    &[required("input", 40414), required("method", 40414).with(Role::Literal)],
);
pub(crate) const PERCENTILE: Signature = Signature::new(
    7429703,
    40415,
    &[
        required("input", 40414),
        required("method", 40414).with(Role::Literal),
        required("p", 40414),
    ],
);

/// A sum whose type is the widest of its terms. Integers are added exactly, and doubles with
/// Neumaier's compensation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sum {
    count: i64,
    integers: i128,
    doubles: f64,
    /// The rounding errors of `doubles`.
    compensation: f64,
    decimals: Option<Decimal128>,
    has_int64: bool,
    has_double: bool,
}

impl Sum {
    pub(crate) fn add(&mut self, number: Number) {
        self.count += 1;
        match number {
            Number::Int32(term) => self.integers += i128::from(term),
            Number::Int64(term) => {
                self.integers += i128::from(term);
                self.has_int64 = true;
            }
            Number::Double(term) => self.add_double(term),
            Number::Decimal128(term) => {
                self.decimals = Some(self.decimals.unwrap_or(Decimal128::ZERO) + term)
            }
        }
    }

    fn add_double(&mut self, term: f64) {
        let (before, sum) = (self.doubles, self.doubles + term);
        if sum.is_finite() {
            self.compensation +=
                if before.abs() >= term.abs() { before - sum + term } else { term - sum + before };
        }
        self.doubles = sum;
        self.has_double = true;
    }

    pub(crate) fn total(mut self) -> Number {
        match i64::try_from(self.integers) {
            _ if self.has_double || self.decimals.is_some() => {}
            Ok(total) if self.has_int64 => return total.into(),
            Ok(total) => return Number::narrowest(total),
            Err(_) => {}
        }
        let rounded = self.integers as f64;
        self.add_double(rounded);
        self.add_double((self.integers - rounded as i128) as f64);
        let precise = Decimal128::from_f64_precise;
        match self.decimals {
            Some(total) => (total + (precise(self.doubles) + precise(self.compensation))).into(),
            None => (self.doubles + self.compensation).into(),
        }
    }

    /// Returns the state, for a sum that continues elsewhere without being rounded.
    pub(crate) fn to_partial(&self) -> Value {
        let (high, low) = ((self.integers >> 64) as i64, self.integers as i64);
        let doubles = self.has_double.then_some(self.doubles);
        let (count, compensation) = (self.count, self.compensation);
        let decimals = self.decimals.map(Number::Decimal128);
        millpond_bson::array![count, high, low, self.has_int64, doubles, compensation, decimals]
            .into()
    }

    /// Adds the result of [`Sum::to_partial`]. Other values have no defined effect.
    pub(crate) fn merge(&mut self, partial: ValueRef<'_>) {
        let mut parts = partial.as_array().into_iter().flat_map(|parts| parts.iter());
        let [count, high, low, has_int64, doubles, compensation, decimals] =
            std::array::from_fn(|_| parts.next().unwrap_or_default());
        let [count, high, low] = [count, high, low].map(|part| part.as_i64().unwrap_or(0));
        self.count = self.count.saturating_add(count);
        self.integers =
            self.integers.saturating_add(i128::from(high) << 64 | i128::from(low as u64));
        self.has_int64 |= has_int64.is_truthy();
        doubles.as_f64().into_iter().for_each(|term| self.add_double(term));
        self.compensation += compensation.as_f64().unwrap_or(0.0);
        if let Some(Number::Decimal128(term)) = decimals.as_number() {
            self.decimals = Some(self.decimals.unwrap_or(Decimal128::ZERO) + term);
        }
    }

    pub(crate) fn average(self) -> Option<Number> {
        let count = self.count;
        (count > 0).then(|| self.total() / count.into())
    }
}

/// The standard deviation, by Welford's method.
#[derive(Clone, Debug, Default)]
pub(crate) struct Deviation {
    count: f64,
    mean: f64,
    squares: f64,
}

impl Deviation {
    pub(crate) fn add(&mut self, number: Number) {
        let value = number.to_f64();
        let distance = value - self.mean;
        self.count += 1.0;
        self.mean += distance / self.count;
        self.squares += distance * (value - self.mean);
    }

    pub(crate) fn of_population(&self) -> Option<f64> {
        (self.count > 0.0).then(|| (self.squares / self.count).sqrt())
    }

    pub(crate) fn of_sample(&self) -> Option<f64> {
        (self.count > 1.0).then(|| (self.squares / (self.count - 1.0)).sqrt())
    }
}

/// Returns the work of adding `number` to a statistic.
pub(crate) fn steps(number: Number) -> usize {
    if matches!(number, Number::Decimal128(_)) { 30 } else { 1 }
}

/// Returns for each of `fractions` the smallest sample that covers it; without them, the median.
pub(crate) fn percentiles(
    mut samples: Vec<f64>,
    fractions: Option<&[f64]>,
    context: &Context,
) -> Result<Value> {
    context.charge(2 * samples.len())?;
    samples.retain(|sample| !sample.is_nan());
    samples.sort_unstable_by(f64::total_cmp);
    percentiles_of_sorted(&samples, fractions, context)
}

/// Like [`percentiles`], for samples in ascending order and without NaN.
pub(crate) fn percentiles_of_sorted(
    samples: &[f64],
    fractions: Option<&[f64]>,
    context: &Context,
) -> Result<Value> {
    let select = |fraction: &f64| {
        let rank = (fraction * samples.len() as f64).ceil() as usize;
        samples.get(rank.saturating_sub(1)).copied().map_or(ValueRef::Null, ValueRef::Double)
    };
    match fractions {
        Some(fractions) => ArrayWriter::collect(fractions.iter().map(select), context),
        None => Ok(select(&0.5).into()),
    }
}

/// Parses `p` of `$percentile`, which is `None` if it is not constant.
pub(crate) fn parse_fractions(p: Option<&Value>) -> Result<Vec<f64>> {
    let Some(p) = p else { fail!(7750300, "'p' of $percentile must be constant") };
    let Some(items) = p.as_array().filter(|items| !items.is_empty()) else {
        fail!(7750301, "'p' of $percentile must be an array of numbers, found {p}");
    };
    let parse = |item: ValueRef<'_>| match item.as_f64() {
        Some(fraction @ 0.0..=1.0) => Ok(fraction),
        Some(_) => fail!(7750303, "'p' of $percentile must lie between 0 and 1, found {item}"),
        None => fail!(7750302, "'p' of $percentile must contain numbers, found {item}"),
    };
    items.iter().map(parse).collect()
}

/// Checks `method` of `$percentile` and `$median`.
pub(crate) fn check_method(method: ValueRef<'_>) -> Result<()> {
    match method.as_str() {
        Some("approximate") => Ok(()),
        Some(_) => fail!(2, "the method of a percentile must be 'approximate', found {method}"),
        None => fail!(14, "the method of a percentile must be a string, found {method}"),
    }
}
