//! Finds the rows that can be among the first results of a sort, by its first field.

use std::cmp::Ordering;

use millpond_bson::{Str, Value, ValueRef, key::Direction};

use super::{Batch, Row};
use crate::{Context, Sort};

/// Larger values are left to the sort, which counts the work of comparing them.
const VALUE_BYTES_MAX: usize = 256;

/// The best values so far. The sort itself still orders the rows that remain.
#[derive(Debug)]
pub(crate) struct Top {
    field: Str,
    direction: Direction,
    /// Whether a later row can displace an earlier one with the same value.
    has_more_fields: bool,
    count: usize,
    /// At most `count`, the best first. A missing value is null.
    best: Vec<Value>,
}

impl Top {
    /// Returns `None` unless the first field of the sort is a top-level one.
    pub(crate) fn new(sort: &Sort, count: u64) -> Option<Self> {
        let ((path, direction), others) = sort.fields().split_first()?;
        let ([field], count @ 1..) = (path.parts(), usize::try_from(count).ok()?) else {
            return None;
        };
        let (field, has_more_fields) = (field.clone(), !others.is_empty());
        Some(Self { field, direction: *direction, has_more_fields, count, best: Vec::new() })
    }

    pub(crate) fn field(&self) -> &Str {
        &self.field
    }

    /// Forgets all rows.
    pub(crate) fn clear(&mut self) {
        self.best = Vec::new();
    }

    /// Removes the rows that enough others precede. The caller must pass the rest to the sort.
    pub(crate) fn retain(&mut self, batch: &Batch, rows: &mut Vec<Row>, context: &Context) {
        let Some(column) = batch.column(&self.field) else { return };
        let direction = self.direction;
        let order = |a: ValueRef<'_>, b: ValueRef<'_>| match direction {
            Direction::Ascending => context.compare(a, b),
            Direction::Descending => context.compare(b, a),
        };
        // An array sorts by one of its items. It always remains, as does a large value.
        let is_compared = |value: &ValueRef<'_>| {
            value.as_array().is_none() && value.byte_len() <= VALUE_BYTES_MAX
        };
        let value_of = |row: &Row| Some(column.get(*row).unwrap_or_default()).filter(is_compared);
        let retain = |rows: &mut Vec<Row>, last: Option<&Value>, limit: Ordering| {
            let Some(last) = last.map(Value::view) else { return };
            let worse =
                if direction == Direction::Ascending { Ordering::Greater } else { Ordering::Less };
            column.remove_beyond(rows, last, worse);
            rows.retain(|row| value_of(row).is_none_or(|value| order(value, last) <= limit));
        };
        let limit = if self.has_more_fields { Ordering::Equal } else { Ordering::Less };
        retain(rows, self.best.get(self.count - 1), limit);
        let mut values = Vec::from_iter(rows.iter().filter_map(value_of));
        if values.is_empty() {
            return;
        } else if values.len() > self.count {
            values.select_nth_unstable_by(self.count, |a, b| order(*a, *b));
        }
        self.best.extend(values.into_iter().take(self.count).map(ValueRef::detach));
        self.best.sort_by(|a, b| order(a.view(), b.view()));
        self.best.truncate(self.count);
        retain(rows, self.best.get(self.count - 1), Ordering::Equal);
    }
}
