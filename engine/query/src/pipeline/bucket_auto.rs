//! `$bucketAuto`: cuts documents that are sorted by a key into buckets of about equal size.
//!
//! The stage follows a [`Keyer`] and a sort, and holds only the accumulators of one bucket.

use millpond_bson::{Document, Number, Str, Value, ValueRef, doc};

use super::{
    accumulator::{Accumulator, State},
    bucket::is_path_or_call,
    granularity::Granularity,
    keyed::{self, Keyer},
    options::refusal,
    ranking::check_memory,
};
use crate::{
    Context, Expression, Result,
    error::fail,
    expression::writer::{DocumentWriter, check_depth},
};

/// An estimate of how much of its state a bucket turns into its result in one step.
const FINISHED_BYTES_PER_STEP: usize = 4;

#[derive(Debug)]
pub(super) struct BucketAuto {
    fields: Vec<(Str, Accumulator)>,
    granularity: Option<Granularity>,
    /// The number of buckets that may still be opened.
    remaining: i64,
    /// The number of documents after which a bucket takes only equal keys.
    size: i64,
    open: Option<Bucket>,
    /// The upper boundary of the last closed bucket.
    boundary: Option<Value>,
    /// The key and the document that are not in a bucket yet.
    pending: Option<(Value, Document)>,
    /// For each field, the values that it has taken from the pending document.
    added: Vec<usize>,
}

#[derive(Debug)]
struct Bucket {
    min: Value,
    /// The largest key. With a granularity, it stays at the one that has filled the bucket.
    last: Value,
    count: i64,
    states: Vec<State>,
    state_bytes: usize,
}

impl BucketAuto {
    pub(super) fn parse(spec: ValueRef<'_>, context: &Context) -> Result<(Keyer, Self)> {
        let arguments =
            spec.as_document().ok_or_else(|| refusal(40240, "$bucketAuto", "an object", spec))?;
        let (mut key, mut count, mut granularity, mut fields) = (None, None, None, Vec::new());
        for (name, value) in arguments {
            let refuse = |code, expected| refusal(code, &format!("'{name}'"), expected, value);
            match name.as_bytes() {
                b"groupBy" if is_path_or_call(value) => {
                    key = Some(Expression::compile(value, context)?)
                }
                b"groupBy" => return Err(refuse(40239, "a field path or an operator")),
                b"buckets" if !value.is_number() => return Err(refuse(40241, "a number")),
                b"buckets" => {
                    count = Some(value.as_i32().ok_or_else(|| refuse(40242, "a 32-bit integer"))?)
                }
                b"granularity" => granularity = Some(Granularity::parse(value)?),
                b"output" => {
                    for (field, call) in
                        value.as_document().ok_or_else(|| refuse(40244, "an object"))?
                    {
                        context.reserve(size_of::<(Str, Accumulator, State)>())?;
                        fields.push((field.into(), Accumulator::parse(field, call, context)?));
                    }
                }
                _ => fail!(40245, "$bucketAuto has no argument '{name}'"),
            }
        }
        let (Some(key), Some(count)) = (key, count) else {
            fail!(40246, "$bucketAuto requires the arguments 'groupBy' and 'buckets'");
        };
        if count <= 0 {
            fail!(40243, "'buckets' of $bucketAuto must be positive, found {count}");
        } else if fields.is_empty() {
            let sum = Accumulator::parse("count".into(), (&doc! {"$sum": 1}).into(), context)?;
            fields.push(("count".into(), sum));
        }
        let stage = Self {
            added: vec![0; fields.len()],
            fields,
            granularity,
            remaining: count.into(),
            size: 1,
            open: None,
            boundary: None,
            pending: None,
        };
        Ok((Keyer::for_buckets(key), stage))
    }

    /// Takes a document, which the next pulls put into a bucket.
    pub(super) fn push(&mut self, keyed: &Document, context: &Context) -> Result<()> {
        match keyed::announced_count(keyed) {
            Some(count) => self.size = ((count + self.remaining / 2) / self.remaining).max(1),
            None => self.pending = Some(keyed::split(keyed, context)?),
        }
        Ok(())
    }

    /// Returns the bucket that the pending document or the end of the input closes, if any.
    pub(super) fn pull(
        &mut self,
        has_ended: bool,
        bytes_max: usize,
        context: &Context,
    ) -> Result<Option<Document>> {
        let Some((key, document)) = self.pending.clone() else {
            return if has_ended { self.close(None, context) } else { Ok(None) };
        };
        if self.granularity.is_some() {
            Granularity::check(&key)?;
        }
        if self.is_beyond_open_bucket(&key, context)? {
            return self.close(Some(key), context);
        }
        self.add(key, &document, bytes_max, context)?;
        self.pending = None;
        Ok(None)
    }

    fn is_beyond_open_bucket(&self, key: &Value, context: &Context) -> Result<bool> {
        let Some(bucket) = &self.open else { return Ok(false) };
        if self.remaining == 0 || bucket.count < self.size {
            return Ok(false);
        }
        let is_larger = context.compare_charged(key.view(), bucket.last.view())?.is_gt();
        if is_larger && let Some(series) = self.granularity {
            context.charge(series.steps(number(&bucket.last)))?;
        }
        Ok(is_larger
            && self.granularity.is_none_or(|series| number(key) >= series.up(number(&bucket.last))))
    }

    fn add(
        &mut self,
        key: Value,
        document: &Document,
        bytes_max: usize,
        context: &Context,
    ) -> Result<()> {
        let bucket = match &mut self.open {
            Some(bucket) => bucket,
            None => {
                let states =
                    self.fields.iter().map(|(_, field)| field.start(&Value::Null, context));
                let states = states.collect::<Result<Vec<_>>>()?;
                let state_bytes = states.iter().map(State::memory_bytes).sum();
                let min = match (self.boundary.take(), self.granularity) {
                    (Some(boundary), _) => boundary,
                    (None, Some(series)) => series.down(number(&key)).into(),
                    (None, None) => key.clone(),
                };
                self.remaining -= 1;
                self.open.insert(Bucket { min, last: key.clone(), count: 0, states, state_bytes })
            }
        };
        for (((_, accumulator), state), added) in
            self.fields.iter().zip(&mut bucket.states).zip(&mut self.added)
        {
            let other_bytes = bucket.state_bytes - state.memory_bytes();
            let room = bytes_max.saturating_sub(other_bytes);
            let result = accumulator.add(state, added, document, room, context);
            bucket.state_bytes = other_bytes + state.memory_bytes();
            result?;
            check_memory("$bucketAuto", bucket.state_bytes, bytes_max)?;
        }
        self.added.fill(0);
        if self.granularity.is_none() || self.remaining == 0 || bucket.count < self.size {
            bucket.last = key;
        }
        bucket.count += 1;
        Ok(())
    }

    /// Returns the open bucket. `next` is the first key of the following one.
    fn close(&mut self, next: Option<Value>, context: &Context) -> Result<Option<Document>> {
        context.uninterrupted(self.memory_bytes() / FINISHED_BYTES_PER_STEP, || {
            let Some(Bucket { min, last, states, .. }) = self.open.take() else { return Ok(None) };
            let max = match (self.granularity, &next) {
                // No number of a series follows zero.
                (Some(series), Some(next)) if number(&last).is_zero() => {
                    series.down(number(next)).into()
                }
                (Some(series), _) => series.up(number(&last)).into(),
                (None, _) => next.clone().unwrap_or(last),
            };
            let mut writer = DocumentWriter::new(context);
            if self.fields.iter().all(|(name, _)| name != "_id") {
                writer.append(b"_id", (&doc! {"min": min, "max": max}).into())?;
            }
            for ((name, accumulator), state) in self.fields.iter().zip(states) {
                writer.append(name, accumulator.finish(state, context)?.view())?;
            }
            self.boundary = next.is_some().then_some(max);
            let document = writer.finish();
            check_depth((&document).into(), context).map(|()| Some(document))
        })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let open = self.open.as_ref();
        let pending = self.pending.as_ref();
        open.map_or(0, |bucket| bucket.min.byte_len() + bucket.last.byte_len() + bucket.state_bytes)
            + pending.map_or(0, |(key, document)| key.byte_len() + document.byte_len())
    }
}

fn number(key: &Value) -> Number {
    key.as_number().expect("the granularity has checked the key")
}
