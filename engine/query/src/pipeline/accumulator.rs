//! The accumulators of `$group`. An [`Accumulator`] is parsed once, and has a [`State`] per group.

use std::{cmp::Ordering, rc::Rc};

use millpond_bson::{ArrayBuilder, ArrayRef, Document, StrRef, Value, ValueRef};

use super::{options::parse_sort, ranking::Ranking};
use crate::{
    Context, Error, Expression, Result, Sort,
    batch::{Batch, Column, Row},
    error::fail,
    expression::{
        statistics::{self, Deviation, FIRST_N, MEDIAN, MIN_N, PERCENTILE, Sum},
        syntax::{self, Parameter, Signature, required},
        writer::{ArrayWriter, COPY_BYTES_PER_STEP, ENTRY_BYTES, MergedFields, entry_key},
    },
};

const OUTPUT: Parameter = required("output", 5788004);
const SORT_BY: Parameter = required("sortBy", 5788005);
const TOP: Signature = Signature::new(5788001, 5788002, &[OUTPUT, SORT_BY]);
const TOP_N: Signature =
    Signature::new(5788001, 5788002, &[required("n", 5788003), OUTPUT, SORT_BY]);

/// The memory of the first node of a tree, which even a single entry needs.
const TREE_BYTES: usize = 6 * ENTRY_BYTES;

#[derive(Debug)]
pub(super) struct Accumulator {
    pub(super) kind: Kind,
    pub(super) input: Expression,
}

#[derive(Debug)]
pub(super) enum Kind {
    Sum,
    Average,
    /// The state of a sum or an average at one shard, and the two ways to finish such states.
    PartialSum,
    MergeSums,
    MergeAverages,
    PopulationDeviation,
    SampleDeviation,
    First,
    Last,
    /// Keeps the value that compares like this with all others.
    Extreme(Ordering),
    Push,
    ConcatArrays,
    AddToSet,
    SetUnion,
    MergeObjects,
    Median,
    Percentile(Vec<f64>),
    /// Keeps an array of `n` values from one end of an order, or without `n` a single value.
    Select {
        order: Order,
        end: End,
        n: Option<Expression>,
    },
}

#[derive(Debug)]
pub(super) enum Order {
    Arrival,
    Value,
    Sort(Sort),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum End {
    Front,
    Back,
}

#[derive(Debug)]
pub(super) enum State {
    Sum(Sum),
    Deviation(Deviation),
    Single(Option<Value>),
    Items(ArrayBuilder),
    Ranked(Ranking),
    Merged(MergedFields),
    Samples(Vec<f64>),
}

impl State {
    /// Returns the memory outside of the state itself.
    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            Self::Sum(_) | Self::Deviation(_) => 0,
            Self::Single(value) => value.as_ref().map_or(0, Value::byte_len),
            Self::Items(items) => ENTRY_BYTES + items.byte_len(),
            Self::Ranked(ranking) => TREE_BYTES + ranking.memory_bytes(),
            Self::Merged(fields) => TREE_BYTES + fields.memory_bytes(),
            Self::Samples(samples) => samples.capacity() * size_of::<f64>(),
        }
    }
}

impl Accumulator {
    /// Parses `field: {$operator: argument}`.
    pub(super) fn parse(field: StrRef<'_>, spec: ValueRef<'_>, context: &Context) -> Result<Self> {
        let mut calls = spec.as_document().unwrap_or_default().iter();
        let Some((name, argument)) = calls.next().filter(|_| syntax::is_call(spec)) else {
            fail!(40234, "the field '{field}' must be an accumulator object");
        };
        if field.contains(&b'.') {
            fail!(40235, "the field name '{field}' cannot contain '.'");
        } else if field.starts_with(b"$") {
            fail!(40236, "the field name '{field}' cannot start with '$'");
        } else if calls.next().is_some() {
            fail!(40238, "the field '{field}' must have exactly one accumulator");
        } else if argument.as_array().is_some() {
            fail!(40237, "the accumulator {name} takes a single argument");
        }
        Self::parse_call(&name.to_str_lossy(), argument, context)
    }

    /// Parses `name: argument`.
    pub(super) fn parse_call(
        name: &str,
        argument: ValueRef<'_>,
        context: &Context,
    ) -> Result<Self> {
        let (kind, input) = Call { name, argument, context }.parse()?;
        Ok(Self { kind, input: Expression::compile(input, context)? })
    }

    /// Returns the state for a new group. `n` may refer to the fields of its `id`.
    pub(super) fn start(&self, id: &Value, context: &Context) -> Result<State> {
        Ok(match &self.kind {
            Kind::Sum
            | Kind::Average
            | Kind::PartialSum
            | Kind::MergeSums
            | Kind::MergeAverages => State::Sum(Sum::default()),
            Kind::PopulationDeviation | Kind::SampleDeviation => {
                State::Deviation(Deviation::default())
            }
            Kind::First | Kind::Last | Kind::Extreme(_) => State::Single(None),
            Kind::Push | Kind::ConcatArrays => State::Items(ArrayBuilder::new()),
            Kind::AddToSet | Kind::SetUnion => State::Ranked(Ranking::smallest(u64::MAX)),
            Kind::MergeObjects => State::Merged(MergedFields::default()),
            Kind::Median | Kind::Percentile(_) => State::Samples(Vec::new()),
            Kind::Select { end, n, .. } => {
                let count = n.as_ref().map_or(Ok(1), |n| count(n, id, context))?;
                State::Ranked(match end {
                    End::Front => Ranking::smallest(count),
                    End::Back => Ranking::largest(count),
                })
            }
        })
    }

    /// Adds a document. May stop early once `state` exceeds `bytes_max`, which the caller refuses.
    ///
    /// `added` counts the document's values that are in `state`, so that a repetition skips them.
    pub(super) fn add(
        &self,
        state: &mut State,
        added: &mut usize,
        document: &Document,
        bytes_max: usize,
        context: &Context,
    ) -> Result<()> {
        match (&self.kind, self.input.evaluate(document, context)?) {
            (Kind::Push | Kind::AddToSet | Kind::ConcatArrays | Kind::SetUnion, None) => Ok(()),
            (Kind::ConcatArrays | Kind::SetUnion, Some(input)) => {
                for item in items(&input)?.iter().skip(*added) {
                    self.add_value(state, item, document, context)?;
                    *added += 1;
                    if state.memory_bytes() > bytes_max {
                        break;
                    }
                }
                Ok(())
            }
            _ if *added > 0 => Ok(()),
            (_, input) => {
                self.add_value(state, input.unwrap_or_default().view(), document, context)?;
                *added = 1;
                Ok(())
            }
        }
    }

    /// Whether [`add_rows`](Self::add_rows) can replace [`add`](Self::add).
    pub(super) fn takes_columns(&self) -> bool {
        use Kind::{Average, Extreme, PartialSum, Sum};
        matches!(self.kind, Sum | Average | PartialSum | Extreme(_)) && self.input.takes_columns()
    }

    /// Returns the input for some rows, which a constant does not need. Returns `None` if the rows
    /// have to be added one by one.
    pub(super) fn column(&self, batch: &Batch, rows: &[Row]) -> Option<Option<Rc<Column>>> {
        match self.input.as_constant() {
            Some(_) => Some(None),
            None => batch.compute(&self.input, rows).map(Some),
        }
    }

    /// Adds rows of the [`column`](Self::column).
    pub(super) fn add_rows(
        &self,
        state: &mut State,
        (column, rows): (Option<&Column>, &[Row]),
        context: &Context,
    ) -> Result<()> {
        let constant = self.input.as_constant().map(Value::view);
        let mut values = rows.iter().filter_map(|row| column.map_or(constant, |it| it.get(*row)));
        if let State::Sum(sum) = state {
            values.filter_map(ValueRef::as_number).for_each(|number| sum.add(number));
            return Ok(());
        }
        let unread = Document::new();
        values.try_for_each(|value| self.add_value(state, value, &unread, context))
    }

    fn add_value(
        &self,
        state: &mut State,
        value: ValueRef<'_>,
        document: &Document,
        context: &Context,
    ) -> Result<()> {
        let number = value.as_number();
        context
            .charge(number.map_or(1 + value.byte_len() / COPY_BYTES_PER_STEP, statistics::steps))?;
        match (state, &self.kind) {
            (
                _,
                Kind::Extreme(_) | Kind::MergeObjects | Kind::Select { order: Order::Value, .. },
            ) if value.is_nullish() => {}
            (State::Sum(sum), Kind::MergeSums | Kind::MergeAverages) => sum.merge(value),
            (State::Sum(sum), _) => number.into_iter().for_each(|number| sum.add(number)),
            (State::Deviation(sum), _) => number.into_iter().for_each(|number| sum.add(number)),
            (State::Samples(samples), _) => samples.extend(value.as_f64()),
            (State::Single(Some(best)), Kind::Extreme(better)) => {
                if context.compare_charged(value, best.view())? == *better {
                    *best = value.detach();
                }
            }
            (State::Single(Some(_)), Kind::First) => {}
            (State::Single(kept), _) => *kept = Some(value.detach()),
            (State::Items(items), _) => _ = items.push(value),
            (State::Ranked(ranking), Kind::Select { order, .. }) => {
                let key = match order {
                    Order::Arrival => Vec::new(),
                    Order::Value => entry_key(value, context)?,
                    Order::Sort(sort) => sort.key(document, context)?,
                };
                ranking.insert(key, value, context)?;
            }
            (State::Ranked(set), _) => {
                set.insert_unique(entry_key(value, context)?, value, context)?
            }
            (State::Merged(merged), _) => {
                let Some(fields) = value.as_document() else {
                    fail!(5911200, "$mergeObjects requires an object, found {value}");
                };
                fields.iter().try_for_each(|(name, value)| merged.set(name, value, context))?;
            }
        }
        Ok(())
    }

    pub(super) fn finish(&self, state: State, context: &Context) -> Result<Value> {
        Ok(match (state, &self.kind) {
            (State::Sum(sum), Kind::PartialSum) => sum.to_partial(),
            (State::Sum(sum), Kind::Average | Kind::MergeAverages) => sum.average().into(),
            (State::Sum(sum), _) => sum.total().into(),
            (State::Deviation(deviation), Kind::SampleDeviation) => deviation.of_sample().into(),
            (State::Deviation(deviation), _) => deviation.of_population().into(),
            (State::Single(value), _) => value.into(),
            (State::Items(items), _) => items.finish().into(),
            (State::Merged(fields), _) => fields.finish(context)?,
            (State::Ranked(mut ranking), Kind::Select { n: None, .. }) => ranking.pop().into(),
            (State::Ranked(ranking), Kind::Select { order: Order::Value, end: End::Back, .. }) => {
                ArrayWriter::collect(ranking.values().rev(), context)?
            }
            (State::Ranked(ranking), _) => ArrayWriter::collect(ranking.values(), context)?,
            (State::Samples(samples), Kind::Percentile(fractions)) => {
                statistics::percentiles(samples, Some(fractions), context)?
            }
            (State::Samples(samples), _) => statistics::percentiles(samples, None, context)?,
        })
    }
}

pub(super) fn items(input: &Value) -> Result<ArrayRef<'_>> {
    let message = || format!("$concatArrays and $setUnion require an array, found {input}");
    input.as_array().ok_or_else(|| Error::type_mismatch(message()))
}

pub(super) fn count(n: &Expression, id: &Value, context: &Context) -> Result<u64> {
    let n = n
        .evaluate(&id.as_document().unwrap_or_default().to_document(), context)?
        .unwrap_or_default();
    let Some(count @ 1..) = n.as_i64() else {
        fail!(7548606, "'n' must be a positive integer, found {n}");
    };
    Ok(count as u64)
}

/// An accumulator that is being parsed.
struct Call<'a, 'spec> {
    name: &'a str,
    argument: ValueRef<'spec>,
    context: &'a Context,
}

/// The kind of an accumulator, and the expression for its input.
type Parsed<'spec> = Result<(Kind, ValueRef<'spec>)>;

impl<'spec> Call<'_, 'spec> {
    fn parse(&self) -> Parsed<'spec> {
        let plain = |kind| Ok((kind, self.argument));
        match self.name {
            "$sum" => plain(Kind::Sum),
            "$avg" => plain(Kind::Average),
            "$_partialSum" => plain(Kind::PartialSum),
            "$_mergeSums" => plain(Kind::MergeSums),
            "$_mergeAverages" => plain(Kind::MergeAverages),
            "$stdDevPop" => plain(Kind::PopulationDeviation),
            "$stdDevSamp" => plain(Kind::SampleDeviation),
            "$first" => plain(Kind::First),
            "$last" => plain(Kind::Last),
            "$min" => plain(Kind::Extreme(Ordering::Less)),
            "$max" => plain(Kind::Extreme(Ordering::Greater)),
            "$push" => plain(Kind::Push),
            "$concatArrays" => plain(Kind::ConcatArrays),
            "$addToSet" => plain(Kind::AddToSet),
            "$setUnion" => plain(Kind::SetUnion),
            "$mergeObjects" => plain(Kind::MergeObjects),
            "$count" => {
                self.arguments(&Signature::new(14, 14, &[])).map(|[]| (Kind::Sum, 1.into()))
            }
            "$firstN" => self.select(&FIRST_N, Order::Arrival, End::Front),
            "$lastN" => self.select(&FIRST_N, Order::Arrival, End::Back),
            "$minN" => self.select(&MIN_N, Order::Value, End::Front),
            "$maxN" => self.select(&MIN_N, Order::Value, End::Back),
            "$top" => self.top(End::Front),
            "$bottom" => self.top(End::Back),
            "$topN" => self.top_n(End::Front),
            "$bottomN" => self.top_n(End::Back),
            "$median" => self.median(),
            "$percentile" => self.percentile(),
            "$accumulator" => Err(Error::unsupported(self.name)),
            name => fail!(15952, "unknown group operator '{name}'"),
        }
    }

    fn arguments<const N: usize>(&self, signature: &Signature) -> Result<[ValueRef<'spec>; N]> {
        Ok(signature.arguments(self.name, self.argument)?.map(Option::unwrap_or_default))
    }

    fn select(&self, signature: &Signature, order: Order, end: End) -> Parsed<'spec> {
        let [n, input] = self.arguments(signature)?;
        Ok((Kind::Select { order, end, n: Some(Expression::compile(n, self.context)?) }, input))
    }

    fn top(&self, end: End) -> Parsed<'spec> {
        let [output, sort] = self.arguments(&TOP)?;
        Ok((Kind::Select { order: self.order(sort)?, end, n: None }, output))
    }

    fn top_n(&self, end: End) -> Parsed<'spec> {
        let [n, output, sort] = self.arguments(&TOP_N)?;
        let n = Some(Expression::compile(n, self.context)?);
        Ok((Kind::Select { order: self.order(sort)?, end, n }, output))
    }

    fn order(&self, spec: ValueRef<'_>) -> Result<Order> {
        let Some(fields) = spec.as_document() else {
            fail!(5788604, "'sortBy' of {} must be an object, found {spec}", self.name);
        };
        parse_sort(&fields.to_document(), self.context).map(Order::Sort)
    }

    fn median(&self) -> Parsed<'spec> {
        let [input, method] = self.arguments(&MEDIAN)?;
        statistics::check_method(method).map(|()| (Kind::Median, input))
    }

    fn percentile(&self) -> Parsed<'spec> {
        let [input, method, p] = self.arguments(&PERCENTILE)?;
        let p = Expression::compile(p, self.context)?;
        let fractions = statistics::parse_fractions(p.as_constant())?;
        self.context.reserve(size_of_val(fractions.as_slice()))?;
        statistics::check_method(method).map(|()| (Kind::Percentile(fractions), input))
    }
}
