//! `$setWindowFields`: computes fields from the documents around each one in its partition.
//!
//! The stage follows a sort by partition and `sortBy`. Each output has a [`Frame`] that moves over
//! the partition and tells an [`aggregate`] which documents enter and leave, so each does both once.
//! A pull moves one frame by one document. Documents are held until their windows are complete.

mod aggregate;
mod bounds;
mod collect;
mod frame;
mod function;
mod moments;
mod series;
#[cfg(test)]
mod tests;

use millpond_bson::{Document, Value, ValueRef};

use self::{
    bounds::SortBy,
    frame::{Advance, Frame, Partition, Row},
};
use super::{
    keyed::{self, Keyer},
    options::{self, parse_sort, present},
    progress::Progress,
    ranking::check_memory,
    unwind::with_path,
};
use crate::{
    Context, Expression, Path, Projection, Result, Sort,
    expression::{
        syntax::{Signature, optional, required},
        writer::check_depth,
    },
};

const SET_WINDOW_FIELDS: Signature = Signature::new(
    9,
    40415,
    &[optional("partitionBy"), optional("sortBy"), required("output", 40414)],
);

/// An estimate of the memory of an output with an empty window.
const OUTPUT_BYTES: usize = 1024;

/// The stages that a `$setWindowFields` consists of, in their order.
pub(super) struct WindowStages {
    pub(super) keyer: Option<Keyer>,
    pub(super) sort: Option<Sort>,
    pub(super) window: Window,
}

#[derive(Debug)]
pub(super) struct Window {
    outputs: Vec<(Path, Frame)>,
    is_keyed: bool,
    /// The only field of `sortBy`.
    position: Option<Expression>,
    /// The key of the partition, once it has a document.
    key: Option<Value>,
    partition: Partition,
    /// The first document of the next partition.
    waiting: Option<Row>,
    /// The current document with the first `written` outputs.
    result: Option<Document>,
    written: usize,
    frame_bytes: usize,
}

impl Window {
    pub(super) fn parse(spec: ValueRef<'_>, context: &Context) -> Result<WindowStages> {
        let [partition, sort, output] = SET_WINDOW_FIELDS.arguments("$setWindowFields", spec)?;
        let order = options::object("'sortBy'", sort)?;
        let output = options::required_object("'output'", output)?;
        let key = present(partition).map(|key| Expression::compile(key, context)).transpose()?;
        let sort = order.filter(|fields| !fields.is_empty());
        let sort = sort.map(|fields| parse_sort(&fields.to_document(), context)).transpose()?;
        let only_field = order.filter(|fields| fields.len() == 1).and_then(|fields| fields.first());
        let sort_by = match (&sort, only_field) {
            (Some(sort), Some((_, direction))) => {
                SortBy::Single { sort, is_ascending: direction.as_f64().is_some_and(|it| it > 0.0) }
            }
            _ if order.is_some() => SortBy::Other,
            _ => SortBy::Missing,
        };
        let mut outputs = Vec::new();
        for (name, call) in output {
            context.reserve(OUTPUT_BYTES)?;
            outputs.push((Path::parse(name)?, function::parse(call, sort_by, context)?));
        }
        // The names may overlap no more than those of `$set`.
        let names: Document = output.iter().map(|(name, _)| (name, true)).collect();
        Projection::add_fields((&names).into(), context)?;

        let position = only_field.map(|(name, _)| format!("${name}"));
        let position = position.map(|path| Expression::compile(path.as_str().into(), context));
        let window = Self {
            outputs,
            is_keyed: key.is_some(),
            position: position.transpose()?,
            key: None,
            partition: Partition::default(),
            waiting: None,
            result: None,
            written: 0,
            frame_bytes: 0,
        };
        let sort = if key.is_some() { Some(keyed::sort(sort)?) } else { sort };
        Ok(WindowStages { keyer: key.map(Keyer::for_partitions), sort, window })
    }

    /// Takes a document. The stage must be drained before the next push.
    pub(super) fn push(
        &mut self,
        document: &Document,
        bytes_max: usize,
        context: &Context,
    ) -> Result<()> {
        let (key, document) = if self.is_keyed {
            keyed::split(document, context)?
        } else {
            (Value::Null, document.detach())
        };
        let position = match &self.position {
            Some(field) => field.evaluate(&document, context)?,
            None => None,
        };
        let row = Row::new(document, position);
        match &self.key {
            Some(last) if context.compare_charged(last.view(), key.view())?.is_ne() => {
                self.partition.is_complete = true;
                self.waiting = Some(row);
            }
            _ => self.partition.push(row),
        }
        self.key = Some(key);
        check_memory("$setWindowFields", self.memory_bytes(), bytes_max)
    }

    pub(super) fn pull(
        &mut self,
        has_ended: bool,
        bytes_max: usize,
        context: &Context,
    ) -> Result<Progress> {
        self.partition.is_complete |= has_ended;
        let Some(current) = self.partition.current() else {
            return if self.partition.is_complete {
                self.start_next_partition(context)
            } else {
                Ok(Progress::Drained)
            };
        };
        let document = self.result.as_ref().unwrap_or(&current.document);
        let Some((path, frame)) = self.outputs.get_mut(self.written) else {
            check_depth(document.into(), context)?;
            let document = document.clone();
            (self.result, self.written) = (None, 0);
            self.partition.advance(self.outputs.iter().map(|(_, frame)| frame.end()).min());
            return Ok(Progress::Document(document));
        };
        let other_bytes = self.frame_bytes - frame.memory_bytes();
        let advance = frame.advance(&self.partition, context);
        self.frame_bytes = other_bytes + frame.memory_bytes();
        match advance? {
            Advance::Starved => return Ok(Progress::Drained),
            Advance::Moved => {}
            Advance::Result(value) => {
                let result = with_path(document.view(), path.parts(), Some(value.view()), context)?;
                self.result = Some(result);
                self.written += 1;
            }
        }
        check_memory("$setWindowFields", self.memory_bytes(), bytes_max).map(|()| Progress::Working)
    }

    fn start_next_partition(&mut self, context: &Context) -> Result<Progress> {
        context.charge(self.outputs.len())?;
        self.outputs.iter_mut().for_each(|(_, frame)| frame.clear());
        (self.partition, self.frame_bytes) = (Partition::default(), 0);
        let Some(row) = self.waiting.take() else {
            self.key = None;
            return Ok(Progress::Drained);
        };
        self.partition.push(row);
        Ok(Progress::Working)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.partition.memory_bytes()
            + self.frame_bytes
            + self.key.as_ref().map_or(0, Value::byte_len)
            + self.waiting.as_ref().map_or(0, Row::memory_bytes)
            + self.result.as_ref().map_or(0, Document::byte_len)
    }
}
