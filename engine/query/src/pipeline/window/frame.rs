//! The documents of a partition, and the movement of one output's window over them.

use std::collections::VecDeque;

use millpond_bson::{Document, Number, Value};

use super::{
    aggregate::{Aggregate, Input},
    bounds::{Bounds, Limits},
};
use crate::{
    Context, Expression, Result, Sort,
    expression::{statistics, writer::COPY_BYTES_PER_STEP},
};

/// The work of moving a window by one document.
const MOVE_STEPS: usize = 8;

#[derive(Debug)]
pub(super) struct Row {
    pub(super) document: Document,
    position: Value,
}

impl Row {
    /// Creates a row. `position` is the value of the only field of `sortBy`.
    pub(super) fn new(document: Document, position: Option<Value>) -> Self {
        let position = position.filter(|it| it.is_number() || it.as_date_time().is_some());
        Self { document, position: position.unwrap_or_default() }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        2 * size_of::<Self>() + self.document.byte_len()
    }
}

/// The documents of a partition that are still needed.
#[derive(Debug, Default)]
pub(super) struct Partition {
    /// Whether all documents have been pushed.
    pub(super) is_complete: bool,
    rows: VecDeque<Row>,
    /// The index of the first of `rows`.
    first: usize,
    /// The index of the document whose outputs are computed next.
    current: usize,
    memory_bytes: usize,
}

impl Partition {
    pub(super) fn push(&mut self, row: Row) {
        self.memory_bytes += row.memory_bytes();
        self.rows.push_back(row);
    }

    pub(super) fn current(&self) -> Option<&Row> {
        self.row(self.current)
    }

    fn row(&self, index: usize) -> Option<&Row> {
        self.rows.get(index - self.first)
    }

    /// Moves to the next document, and drops the earlier ones before the index `needed`.
    pub(super) fn advance(&mut self, needed: Option<usize>) {
        self.current += 1;
        let first = needed.map_or(self.current, |needed| needed.min(self.current));
        let dropped = self.rows.drain(..first - self.first);
        self.memory_bytes -= dropped.map(|row| row.memory_bytes()).sum::<usize>();
        self.first = first;
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }
}

/// The result of [`Frame::advance`].
pub(super) enum Advance {
    Moved,
    /// The window may extend to a document that has not been pushed.
    Starved,
    /// The window is in place, and this is the output.
    Result(Value),
}

/// The window of one output.
#[derive(Debug)]
pub(super) struct Frame {
    bounds: Bounds,
    input: Expression,
    aggregate: Box<dyn Aggregate>,
    /// The order that gives the inputs their keys.
    order: Option<Sort>,
    /// Whether the window extends beyond its bounds to the next input that is not null.
    seeks_value: bool,
    /// The index of the last input that is not null.
    last_value: Option<usize>,
    /// The index of the first document that has not entered the window.
    end: usize,
    /// The coordinates and inputs in the window, if it slides.
    inputs: VecDeque<(Number, Input)>,
    input_bytes: usize,
    /// The result, as long as no document enters or leaves.
    result: Option<Value>,
}

impl Frame {
    pub(super) fn new(bounds: Bounds, input: Expression, aggregate: Box<dyn Aggregate>) -> Self {
        Self {
            bounds,
            input,
            aggregate,
            order: None,
            seeks_value: false,
            last_value: None,
            end: 0,
            inputs: VecDeque::new(),
            input_bytes: 0,
            result: None,
        }
    }

    pub(super) fn ordered_by(self, order: Option<Sort>) -> Self {
        Self { order, ..self }
    }

    pub(super) fn seeking_values(self) -> Self {
        Self { seeks_value: true, ..self }
    }

    pub(super) fn end(&self) -> usize {
        self.end
    }

    /// Moves the window by one document towards that of the current one, which must exist.
    pub(super) fn advance(&mut self, partition: &Partition, context: &Context) -> Result<Advance> {
        let current = partition.current().expect("the caller has checked for a document");
        let center = self.bounds.coordinate(partition.current, &current.position)?;
        context.charge(MOVE_STEPS + statistics::steps(center))?;
        let Limits { lower, upper } = self.bounds.around(center);
        let is_behind = |coordinate: Number| lower.is_some_and(|lower| coordinate < lower);

        if let Some((_, oldest)) = self.inputs.front().filter(|(at, _)| is_behind(*at)) {
            self.aggregate.remove(oldest, context)?;
            self.input_bytes -= oldest.memory_bytes();
            self.inputs.pop_front();
            self.result = None;
            return Ok(Advance::Moved);
        }
        if let Some(row) = partition.row(self.end) {
            let coordinate = self.bounds.coordinate(self.end, &row.position)?;
            let is_seeking = self.seeks_value && self.last_value < Some(partition.current);
            if is_seeking || upper.is_none_or(|upper| coordinate <= upper) {
                if !is_behind(coordinate) {
                    self.add(row, coordinate, context)?;
                }
                self.end += 1;
                return Ok(Advance::Moved);
            }
        } else if !partition.is_complete {
            return Ok(Advance::Starved);
        }
        let result = match self.result.take() {
            Some(result) if !self.seeks_value => result,
            _ => self.aggregate.result(partition.current, &current.position, context)?,
        };
        Ok(Advance::Result(self.result.insert(result).clone()))
    }

    fn add(&mut self, row: &Row, coordinate: Number, context: &Context) -> Result<()> {
        let value = self.input.evaluate(&row.document, context)?;
        context.charge(value.as_ref().map_or(0, Value::byte_len) / COPY_BYTES_PER_STEP)?;
        let key = self.order.as_ref().map(|order| order.key(&row.document, context)).transpose()?;
        let input = Input {
            index: self.end,
            position: row.position.clone(),
            key: key.unwrap_or_default(),
            value: value.as_ref().map(Value::detach),
        };
        self.aggregate.add(&input, context)?;
        self.result = None;
        if input.present().is_some() {
            self.last_value = Some(self.end);
        }
        if self.bounds.slides() {
            self.input_bytes += input.memory_bytes();
            self.inputs.push_back((coordinate, input));
        }
        Ok(())
    }

    /// Prepares for another partition.
    pub(super) fn clear(&mut self) {
        self.aggregate.clear();
        (self.inputs, self.input_bytes) = (VecDeque::new(), 0);
        (self.end, self.last_value, self.result) = (0, None, None);
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let result_bytes = self.result.as_ref().map_or(0, Value::byte_len);
        self.input_bytes + self.aggregate.memory_bytes() + result_bytes
    }
}
