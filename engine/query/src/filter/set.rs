//! Sets of values with lookup in logarithmic time.

use millpond_bson::{Value, ValueRef};

use crate::{Context, Result};

/// The work of sorting one value among the others.
const SORT_STEPS: usize = 10;

/// Values that are distinct and sorted under the collation of their statement.
#[derive(Debug)]
pub struct ValueSet(Vec<Value>);

impl ValueSet {
    /// Collects `values`. Fails if they exceed the statement's memory.
    pub(crate) fn new<'a>(
        values: impl IntoIterator<Item = ValueRef<'a>>,
        context: &Context,
    ) -> Result<Self> {
        let mut sorted = Vec::new();
        for value in values {
            context.reserve(2 * size_of::<Value>())?;
            context.charge(SORT_STEPS)?;
            context.charge_for(value)?;
            sorted.push(value.to_value());
        }
        sorted.sort_by_cached_key(|value| context.key(value));
        sorted.dedup_by(|a, b| context.compare(&*a, &*b).is_eq());
        Ok(Self(sorted))
    }

    /// Returns the values in order.
    pub fn values(&self) -> &[Value] {
        &self.0
    }

    /// Returns the index of the member that equals `value`.
    pub(crate) fn find(&self, value: ValueRef<'_>, context: &Context) -> Result<Option<usize>> {
        let (mut low, mut high) = (0, self.0.len());
        while low < high {
            let middle = low.midpoint(high);
            match context.compare_charged(self.0[middle].view(), value)? {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Greater => high = middle,
                std::cmp::Ordering::Equal => return Ok(Some(middle)),
            }
        }
        Ok(None)
    }
}
