//! What the evaluation of one statement depends on, and its budgets.
//!
//! The evaluation of one document cannot yield, so its work and memory are bounded. Work is counted
//! in steps of some 50 ns, not measured, so that a statement has the same result in every run.

use std::{
    cell::Cell,
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

use millpond_bson::{Document, DocumentRef, Str, Timestamp, Value, ValueRef, compare_with, key};

use crate::{
    Code, Collator, Error, Result, dependencies::Uses, error::fail, metadata::Metadata,
    request::Mailbox,
};

/// The work for one document: enough for some passes over the largest document.
const STEPS_MAX: u64 = 64 << 20;
/// The work for one document with [`Effort::Brief`]: a few milliseconds.
const BRIEF_STEPS_MAX: u64 = 150_000;
/// The parsed form of one statement with [`Effort::Brief`].
const BRIEF_RESERVED_BYTES_MAX: usize = 4 << 20;
/// The intermediate values for one document.
const ALLOCATED_BYTES_MAX: usize = 100 << 20;
/// The parsed form of one statement.
const RESERVED_BYTES_MAX: usize = 64 << 20;
/// The work after which a stage that can pause within one push or pull does so.
const PAUSE_STEPS: u64 = 20_000;
/// The number of pipelines that can enclose a subquery.
const NESTING_MAX: u8 = 20;
/// Up to this size, the work of finding a field is estimated instead of counted.
const SMALL_DOCUMENT_BYTES: usize = 4096;

/// How long one evaluation may hold its thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Effort {
    /// A few milliseconds. Beyond them a call is [deferred](Error::is_deferred): it fails, and can
    /// be repeated with the same arguments.
    Brief,
    /// Up to the limit for one document, which can take seconds.
    #[default]
    Full,
}

/// The time, randomness, variables, collation and budgets of one statement.
#[derive(Clone, Debug, Default)]
pub struct Context {
    now_ms: i64,
    cluster_time: Timestamp,
    keep_empty_timestamps: bool,
    collator: Option<Collator>,
    variables: BTreeMap<Vec<u8>, Option<Value>>,
    /// Variables that get their values only when a subquery is executed.
    unbound: BTreeSet<Vec<u8>>,
    /// The number of enclosing pipelines.
    nesting: u8,
    /// Whether stages are parsed only for their errors.
    is_checking: bool,
    /// Whether a constant that fails is an error only once a document needs it.
    defers_failures: Cell<bool>,
    allows_disk_use: bool,
    mailbox: Mailbox,
    collection: Option<String>,
    search_indexes: Option<Vec<Document>>,
    metadata: Metadata,
    random_state: Cell<u64>,
    /// The value of `random_state` when the last evaluation began.
    first_random_state: Cell<u64>,
    /// What the specifications use that were parsed with this context.
    uses: Cell<Uses>,
    effort: Cell<Effort>,
    steps: Cell<u64>,
    /// The value of `steps` when the running evaluation began.
    began_at: Cell<Option<u64>>,
    allocated_bytes: Cell<usize>,
    reserved_bytes: Cell<usize>,
}

impl Context {
    /// Creates a context with the values of `$$NOW` and `$$CLUSTER_TIME`, and a seed for `$rand`.
    pub fn new(now_ms: i64, cluster_time: Timestamp, seed: u64) -> Self {
        Self { now_ms, cluster_time, random_state: Cell::new(seed), ..Self::default() }
    }

    /// Returns a copy with random numbers of its own, for one statement of a command.
    pub fn fork(&self) -> Self {
        Self { random_state: Cell::new(self.random()), ..self.clone() }
    }

    /// Returns a copy for running a nested pipeline that was parsed with this context.
    pub(crate) fn for_branch(&self) -> Result<Self> {
        let variable_bytes = |name: &Vec<u8>| 2 * size_of::<(Vec<u8>, Value)>() + name.len();
        self.reserve(self.variables.keys().chain(&self.unbound).map(variable_bytes).sum())?;
        let (steps, began_at, reserved_bytes) = Default::default();
        Ok(Self { steps, began_at, reserved_bytes, ..self.fork() })
    }

    /// Sets the order of strings. Without a collator, strings compare by their bytes.
    pub fn with_collator(self, collator: Option<Collator>) -> Self {
        Self { collator, ..self }
    }

    /// Sets whether sorts and groups may request temporary blocks. By default they may not.
    pub fn with_disk_use(self, allows_disk_use: bool) -> Self {
        Self { allows_disk_use, ..self }
    }

    /// Returns whether sorts and groups may request temporary blocks.
    pub fn allows_disk_use(&self) -> bool {
        self.allows_disk_use
    }

    /// Makes this the context of a subquery within `nesting` pipelines.
    pub fn with_nesting(self, nesting: u8) -> Self {
        Self { nesting, ..self }
    }

    /// Returns the number of enclosing pipelines.
    pub fn nesting(&self) -> u8 {
        self.nesting
    }

    /// Returns the context for checking a nested pipeline, in which `names` have no value yet.
    pub(crate) fn for_checking(&self, names: &[Str]) -> Result<Self> {
        if self.nesting >= NESTING_MAX {
            fail!(232, "pipelines can be nested at most {NESTING_MAX} levels deep");
        }
        let all_names = self.variables.keys().chain(&self.unbound);
        self.charge(all_names.map(|name| 8 + name.len() / 128).sum())?;
        let mut inner = Self {
            nesting: self.nesting + 1,
            is_checking: true,
            search_indexes: None,
            metadata: Metadata::default(),
            uses: Cell::default(),
            steps: Cell::new(0),
            began_at: Cell::new(None),
            reserved_bytes: Cell::new(0),
            ..self.clone()
        };
        inner.unbound.extend(names.iter().map(|name| name.to_vec()));
        Ok(inner)
    }

    /// Returns whether stages are parsed only for their errors, and never run.
    pub(crate) fn is_checking(&self) -> bool {
        self.is_checking
    }

    /// Returns whether the variables may differ from one document of an outer pipeline to the next.
    pub(crate) fn is_subquery(&self) -> bool {
        self.nesting > 0 && !self.is_checking
    }

    /// Runs a parser whose constants fail only once a document needs them.
    pub(crate) fn deferring_failures<T>(&self, parse: impl FnOnce() -> T) -> T {
        let before = self.defers_failures.replace(true);
        let parsed = parse();
        self.defers_failures.set(before);
        parsed
    }

    /// The variables of `$lookup` are constants in a subquery, but a condition may guard their use.
    pub(crate) fn defers_failures(&self) -> bool {
        self.defers_failures.get() || self.is_subquery()
    }

    /// Returns whether a variable gets its value only when a subquery is executed.
    pub(crate) fn is_unbound(&self, name: &[u8]) -> bool {
        self.unbound.contains(name)
    }

    /// Returns the names and the values of all variables.
    pub(crate) fn variables(&self) -> impl Iterator<Item = (&[u8], Option<&Value>)> {
        self.variables.iter().map(|(name, value)| (name.as_slice(), value.as_ref()))
    }

    /// Returns the specification of the collation, unless strings compare by their bytes.
    pub fn collation(&self) -> Option<&Document> {
        self.collator.as_ref().map(Collator::spec)
    }

    pub(crate) fn mailbox(&self) -> &Mailbox {
        &self.mailbox
    }

    /// Defers a stage that has worked for a while. Its pipeline yields, and then repeats the call.
    pub(crate) fn pause_if_due(&self) -> Result<()> {
        let spent = self.began_at.get().map_or(0, |began_at| self.steps.get() - began_at);
        if spent > PAUSE_STEPS { Err(self.mailbox.pause()) } else { Ok(()) }
    }

    /// Sets the name of the collection, which the inputs of `$rankFusion` read.
    pub fn with_collection(self, collection: Option<String>) -> Self {
        Self { collection, ..self }
    }

    pub(crate) fn collection(&self) -> Option<&str> {
        self.collection.as_deref()
    }

    /// Sets the specifications of the collection's text and vector indexes.
    ///
    /// Without them, parsing a search fails with `IndexNotFound`. So a caller can leave them out at
    /// first, and get them only for a query that has this error.
    pub fn with_search_indexes(self, search_indexes: Option<Vec<Document>>) -> Self {
        Self { search_indexes, ..self }
    }

    pub(crate) fn search_indexes(&self) -> Option<&[Document]> {
        self.search_indexes.as_deref()
    }

    pub(crate) fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Sets the effort of the following evaluations.
    #[inline]
    pub fn set_effort(&self, effort: Effort) {
        self.effort.set(effort);
    }

    /// Returns the effort that was set last.
    pub fn effort(&self) -> Effort {
        self.effort.get()
    }

    /// Returns the time in milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> i64 {
        self.now_ms
    }

    /// Returns the logical time.
    pub fn cluster_time(&self) -> Timestamp {
        self.cluster_time
    }

    /// Sets the times that `$currentDate` writes. Parsed expressions keep the earlier ones.
    pub fn set_time(&mut self, now_ms: i64, cluster_time: Timestamp) {
        (self.now_ms, self.cluster_time) = (now_ms, cluster_time);
    }

    /// Sets whether a replacement stores timestamps of zero as they are.
    pub fn set_keep_empty_timestamps(&mut self, keep: bool) {
        self.keep_empty_timestamps = keep;
    }

    /// Returns the time that replaces timestamps of zero, if any.
    pub(crate) fn time_for_empty_timestamps(&self) -> Option<Timestamp> {
        (!self.keep_empty_timestamps).then_some(self.cluster_time)
    }

    /// Defines a variable of the command's `let`. `None` is the missing value.
    pub fn set_variable(&mut self, name: impl AsRef<[u8]>, value: Option<Value>) {
        self.variables.insert(name.as_ref().to_vec(), value);
    }

    /// Returns a variable if it is defined. Its value may be missing.
    pub fn variable(&self, name: impl AsRef<[u8]>) -> Option<Option<&Value>> {
        self.variables.get(name.as_ref()).map(Option::as_ref)
    }

    /// Returns the order of strings, unless it is that of their bytes.
    pub fn collator(&self) -> Option<&dyn millpond_bson::Collator> {
        self.collator.as_ref().map(|collator| collator as _)
    }

    /// Compares two values in BSON order under the collation.
    pub fn compare<'a, 'b>(
        &self,
        a: impl Into<ValueRef<'a>>,
        b: impl Into<ValueRef<'b>>,
    ) -> Ordering {
        compare_with(a, b, self.collator())
    }

    /// Returns bytes that order as [`compare`](Self::compare) orders values.
    pub fn key<'a>(&self, value: impl Into<ValueRef<'a>>) -> Vec<u8> {
        let value = value.into();
        let mut out = Vec::with_capacity(16 + value.as_string().map_or(0, |text| text.len()));
        key::append_with(&mut out, value, key::Direction::Ascending, self.collator());
        out
    }

    /// Returns the next number of the seeded generator, SplitMix64.
    pub fn random(&self) -> u64 {
        let mut bits = self.random_state.get().wrapping_add(0x9E37_79B9_7F4A_7C15);
        self.random_state.set(bits);
        bits = (bits ^ bits >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        bits = (bits ^ bits >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        bits ^ bits >> 31
    }

    /// Returns a random number in `0.0..1.0`.
    pub fn random_fraction(&self) -> f64 {
        (self.random() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// Notes what the specification uses that is being parsed.
    pub(crate) fn note(&self, uses: Uses) {
        self.uses.set(self.uses.get() | uses);
    }

    /// Returns all that was [noted](Self::note).
    pub(crate) fn uses(&self) -> Uses {
        self.uses.get()
    }

    /// Runs `parse`, and also returns what it has noted.
    pub(crate) fn noting<T>(&self, parse: impl FnOnce() -> T) -> (T, Uses) {
        let before = self.uses.take();
        let (parsed, own) = (parse(), self.uses.get());
        self.note(before);
        (parsed, own)
    }

    /// Calls `evaluate` with the random numbers of `seed`, and then continues the former ones.
    pub(crate) fn with_seed<T>(&self, seed: u64, evaluate: impl FnOnce() -> T) -> T {
        let former = self.random_state.replace(seed);
        let result = evaluate();
        self.random_state.set(former);
        result
    }

    /// Returns the steps of all evaluations so far, by which the caller decides when to yield.
    pub fn work_done(&self) -> u64 {
        self.steps.get()
    }

    /// Returns an estimate of the memory of all that was parsed with this context.
    pub fn reserved_bytes(&self) -> usize {
        self.reserved_bytes.get()
    }

    /// Starts the evaluation of a document with full budgets, unless one is running.
    pub(crate) fn begin(&self) -> Evaluation<'_> {
        let enclosing = self.began_at.get();
        if enclosing.is_none() {
            self.began_at.set(Some(self.steps.get()));
            self.first_random_state.set(self.random_state.get());
            self.allocated_bytes.set(0);
        }
        Evaluation { context: self, enclosing }
    }

    /// Counts work. Fails if the running evaluation exceeds its budget.
    #[inline]
    pub(crate) fn charge(&self, steps: usize) -> Result<()> {
        self.afford(steps)?;
        self.steps.set(self.steps.get().saturating_add(steps as u64));
        Ok(())
    }

    /// Counts work that is done already, and was bounded by the budget of another context.
    pub(crate) fn record_work(&self, steps: u64) {
        self.steps.set(self.steps.get().saturating_add(steps));
    }

    /// Fails if the running evaluation has fewer than `steps` left.
    #[inline]
    pub(crate) fn afford(&self, steps: usize) -> Result<()> {
        let spent = self.began_at.get().map_or(0, |began_at| self.steps.get() - began_at);
        let needed = spent.saturating_add(steps as u64);
        if needed > BRIEF_STEPS_MAX {
            self.require_full_effort()?;
            if needed > STEPS_MAX {
                let message = "the query needs too much work for a single document";
                return Err(Error::new(Code::OPERATION_FAILED, message));
            }
        }
        Ok(())
    }

    /// Defers a brief evaluation. Its repetition gets the same random numbers.
    #[inline]
    fn require_full_effort(&self) -> Result<()> {
        if self.effort.get() == Effort::Full {
            return Ok(());
        }
        self.random_state.set(self.first_random_state.get());
        Err(Error::deferred())
    }

    /// Runs `work` that cannot be repeated. It is deferred only before it starts, by an estimate.
    pub(crate) fn uninterrupted<T>(
        &self,
        estimated_steps: usize,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        if estimated_steps as u64 > BRIEF_STEPS_MAX {
            self.require_full_effort()?;
        }
        let effort = self.effort.replace(Effort::Full);
        let result = work();
        self.effort.set(effort);
        result
    }

    /// Counts the work of comparing `value` or making its key.
    #[inline]
    pub(crate) fn charge_for(&self, value: ValueRef<'_>) -> Result<()> {
        let bytes = value.byte_len();
        self.charge(match value {
            _ if self.collator.is_some() => 1 + bytes,
            ValueRef::Decimal128(_) => 16,
            ValueRef::Document(_) | ValueRef::Array(_) | ValueRef::CodeWithScope { .. } => {
                bytes / 4
            }
            _ => 1 + bytes / 32,
        })
    }

    /// Compares two values, and counts the work.
    #[inline]
    pub(crate) fn compare_charged(&self, a: ValueRef<'_>, b: ValueRef<'_>) -> Result<Ordering> {
        // A comparison ends with the shorter value, but a collator may skip all of the longer one.
        let (short, long) = if a.byte_len() < b.byte_len() { (a, b) } else { (b, a) };
        self.charge_for(if self.collator.is_some() { long } else { short })?;
        Ok(self.compare(a, b))
    }

    /// Returns the first field called `name`, and counts the work of finding it.
    #[inline]
    pub(crate) fn field<'a>(
        &self,
        document: DocumentRef<'a>,
        name: &[u8],
    ) -> Result<Option<ValueRef<'a>>> {
        if document.byte_len() <= SMALL_DOCUMENT_BYTES {
            self.charge(1 + document.byte_len() / 32)?;
            return Ok(document.get(name));
        }
        for (candidate, value) in document {
            self.charge_skip(&candidate, value)?;
            if candidate == name {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    /// Counts the work of iterating over a field. Names and regexes have no length to skip by.
    #[inline]
    pub(crate) fn charge_skip(&self, name: &[u8], value: ValueRef<'_>) -> Result<()> {
        let regex_bytes = if let ValueRef::Regex { .. } = value { value.byte_len() } else { 0 };
        self.charge(1 + (name.len() + regex_bytes) / 64)
    }

    /// Counts the memory of an intermediate value. Fails above 100 MiB in one evaluation.
    pub(crate) fn allocate(&self, bytes: usize) -> Result<()> {
        add_bytes(&self.allocated_bytes, bytes, ALLOCATED_BYTES_MAX, "evaluating one document")
    }

    /// Returns the memory of the intermediate values of the running evaluation.
    pub(crate) fn allocated_bytes(&self) -> usize {
        self.allocated_bytes.get()
    }

    /// Returns memory that [`allocate`](Self::allocate) counted.
    pub(crate) fn release(&self, bytes: usize) {
        self.allocated_bytes.set(self.allocated_bytes.get().saturating_sub(bytes));
    }

    /// Counts memory that a parsed specification keeps. Fails above 64 MiB in one statement.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<()> {
        if self.reserved_bytes.get().saturating_add(bytes) > BRIEF_RESERVED_BYTES_MAX {
            self.require_full_effort()?;
        }
        add_bytes(&self.reserved_bytes, bytes, RESERVED_BYTES_MAX, "the parsed query")
    }

    /// Runs `parse`, whose result replaces a parsed form of about the same size.
    pub(crate) fn in_reserved_memory<T>(&self, parse: impl FnOnce() -> Result<T>) -> Result<T> {
        let before = self.reserved_bytes.get();
        parse().inspect(|_| self.reserved_bytes.set(before))
    }
}

fn add_bytes(total: &Cell<usize>, bytes: usize, bytes_max: usize, purpose: &str) -> Result<()> {
    let sum = total.get().saturating_add(bytes);
    if sum > bytes_max {
        fail!(Code::EXCEEDED_MEMORY_LIMIT, "{purpose} needs more than {} MiB", bytes_max >> 20);
    }
    total.set(sum);
    Ok(())
}

/// The evaluation of one document, which ends when this is dropped.
#[must_use]
pub(crate) struct Evaluation<'a> {
    context: &'a Context,
    enclosing: Option<u64>,
}

impl Drop for Evaluation<'_> {
    fn drop(&mut self) {
        self.context.began_at.set(self.enclosing);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_outermost_evaluation_refills_the_budgets() {
        let context = Context::default();
        for _document in 0..2 {
            let _outer = context.begin();
            context.charge(STEPS_MAX as usize).expect("the budget is full");
            context.allocate(ALLOCATED_BYTES_MAX).expect("the budget is full");
            drop(context.begin());
            assert!(context.charge(1).is_err());
            assert!(context.allocate(1).is_err());
        }
        assert_eq!(context.work_done(), 2 * STEPS_MAX);
    }
}
