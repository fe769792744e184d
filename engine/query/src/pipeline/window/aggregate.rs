//! The interface between a moving window and the function that is computed over it.

use std::fmt::Debug;

use millpond_bson::{Number, Value};

use crate::{Context, Result};

/// What a document contributes to one output.
#[derive(Clone, Debug)]
pub(super) struct Input {
    /// The number of documents before this one in the partition.
    pub(super) index: usize,
    /// The number or date by which the document is sorted, otherwise null.
    pub(super) position: Value,
    /// The sort key, for the functions that have an order of documents.
    pub(super) key: Vec<u8>,
    /// The result of the function's expression.
    pub(super) value: Option<Value>,
}

impl Input {
    pub(super) fn number(&self) -> Option<Number> {
        self.value.as_ref()?.as_number()
    }

    /// Returns the value unless it is null or missing.
    pub(super) fn present(&self) -> Option<&Value> {
        self.value.as_ref().filter(|value| !value.is_nullish())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        2 * size_of::<Self>() + self.key.len() + self.value.as_ref().map_or(0, Value::byte_len)
    }
}

/// The state of a window function. A call that is deferred leaves the state as it was.
pub(super) trait Aggregate: Debug + Send {
    /// Adds the input that follows all others.
    fn add(&mut self, input: &Input, context: &Context) -> Result<()>;

    /// Removes the oldest input. It is never called for a window that starts with the partition.
    fn remove(&mut self, _oldest: &Input, _context: &Context) -> Result<()> {
        Ok(())
    }

    /// Returns the result for the document at `index` and `position`.
    fn result(&mut self, index: usize, position: &Value, context: &Context) -> Result<Value>;

    /// Removes all inputs.
    fn clear(&mut self);

    /// Returns the memory of the inputs that are kept.
    fn memory_bytes(&self) -> usize {
        0
    }
}
