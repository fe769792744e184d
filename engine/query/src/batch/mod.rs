//! Batches: some top-level fields of up to [`ROWS_MAX`] documents, as columns.
//!
//! A batch only saves work. A filter or the key of a group that fails or takes too long is given up,
//! and the evaluator of single rows then processes the same documents and reports their errors. Large
//! values are left to it as well. That evaluator is also the oracle of the tests.

mod column;
mod filter;
mod numbering;
mod top;

use std::{ops::Range, rc::Rc};

use bytes::Bytes;
use millpond_bson::{Document, DocumentBuilder, DocumentRef, FieldFinder, RawField, Str, ValueRef};

use self::numbering::Numbering;
pub(crate) use self::{column::Column, top::Top};
use crate::{Context, Expression, Filter, Result};

/// The most documents of a batch.
pub const ROWS_MAX: usize = 1024;
/// Estimated memory of a column's name and allocations.
const COLUMN_BYTES: usize = 128;

/// The position of a document in its batch.
pub type Row = u16;

/// The columns of consecutive documents.
#[derive(Clone, Debug)]
pub struct Batch {
    columns: Vec<(Str, Rc<Column>)>,
}

impl Batch {
    /// Copies the fields with these different names, in one pass over each document.
    ///
    /// # Panics
    /// There are more than [`ROWS_MAX`] documents.
    pub fn of(names: &[Str], documents: &[DocumentRef<'_>]) -> Self {
        assert!(documents.len() <= ROWS_MAX, "a batch has too many documents");
        let mut fields = vec![RawField::default(); names.len() * documents.len()];
        let mut finder = FieldFinder::new(names);
        for (document, found) in documents.iter().zip(fields.chunks_mut(names.len().max(1))) {
            finder.find(*document, found);
        }
        let column = |(index, name): (usize, &Str)| {
            let rows = fields.chunks(names.len()).map(|found| found[index]);
            (name.as_bytes().into(), Rc::new(Column::of(rows)))
        };
        Self { columns: names.iter().enumerate().map(column).collect() }
    }

    /// Returns the batch with only these columns, unless it lacks one.
    pub fn select(&self, names: &[Str]) -> Option<Self> {
        let column = |name| self.columns.iter().find(|(other, _)| other == name).cloned();
        Some(Self { columns: names.iter().map(column).collect::<Option<_>>()? })
    }

    /// Adds the further columns of another batch of the same documents.
    pub fn extend(&mut self, other: &Self) {
        for (name, column) in &other.columns {
            if self.column(name).is_none() {
                self.columns.push((name.clone(), Rc::clone(column)));
            }
        }
    }

    /// Returns an estimate of the memory of the columns.
    pub fn memory_bytes(&self) -> usize {
        self.columns.iter().map(|(name, it)| COLUMN_BYTES + name.len() + it.memory_bytes()).sum()
    }

    pub(crate) fn column(&self, name: &Str) -> Option<&Column> {
        self.columns.iter().find(|(other, _)| other == name).map(|(_, column)| &**column)
    }

    /// Returns a column with the results of an expression in `rows`. Returns `None` if they have to be
    /// evaluated one by one.
    pub(crate) fn compute(&self, expression: &Expression, rows: &[Row]) -> Option<Rc<Column>> {
        if let Some(name) = expression.as_field() {
            return self.columns.iter().find(|(other, _)| other == name).map(|it| Rc::clone(&it.1));
        }
        let field = |name: &Str| {
            let column = self.column(name)?;
            Some(rows.iter().map(|row| column.get(*row).unwrap_or_default()).collect())
        };
        let results = expression.for_rows(rows.len(), &field)?.into_iter();
        let values = results.map(|result| result.map_or(ValueRef::Null, ValueRef::from));
        Column::of_numbers(rows.iter().copied().zip(values)).map(Rc::new)
    }

    /// Returns a batch with the columns that `keeps` accepts, and with further ones.
    pub(crate) fn with_columns(
        &self,
        keeps: impl Fn(&Str) -> bool,
        mut columns: Vec<(Str, Rc<Column>)>,
    ) -> Self {
        columns.extend(self.columns.iter().filter(|(name, _)| keeps(name)).cloned());
        Self { columns }
    }

    /// Returns those of `rows` that match a filter, whose fields the batch has.
    pub(crate) fn matches(
        &self,
        filter: &Filter,
        rows: Range<usize>,
        context: &Context,
    ) -> Result<Vec<Row>> {
        let (_evaluation, mut mask) = (context.begin(), vec![false; rows.end]);
        mask[rows].fill(true);
        filter::narrow(self, filter.root(), &mut mask, context)?;
        Ok(selected(&mask).collect())
    }

    /// Returns for each row a document with its fields in the order of the columns. All share one
    /// buffer.
    pub(crate) fn documents(&self, rows: &[Row]) -> Vec<Document> {
        let row_bytes = self.columns.iter().map(|(name, it)| it.field_bytes(name)).sum::<usize>();
        let mut buffer = Vec::with_capacity(rows.len() * (5 + row_bytes));
        let mut places = Vec::with_capacity(rows.len());
        for row in rows {
            let (start, mut document) = (buffer.len(), DocumentBuilder::after(buffer));
            for (name, column) in &self.columns {
                document.append_some(name, column.get(*row));
            }
            buffer = document.into_vec();
            places.push(start..buffer.len());
        }
        let buffer = Bytes::from(buffer);
        places.into_iter().map(|place| Document::from_trusted(buffer.slice(place))).collect()
    }

    /// Divides rows into those whose values have the same types and bytes in all columns. Keeps their
    /// order, within a part and among the first rows of the parts.
    pub(crate) fn partition(&self, rows: &[Row]) -> Vec<Vec<Row>> {
        if self.columns.is_empty() {
            return Vec::from_iter((!rows.is_empty()).then(|| rows.to_vec()));
        }
        let (mut numbering, mut parts) = (Numbering::new(rows.len()), Vec::<Vec<Row>>::new());
        let identities = |row| self.columns.iter().map(move |(_, column)| column.identity(row));
        let mix = |hash: u64, (bits, _): (u64, u8)| {
            (hash.rotate_left(23) ^ bits ^ bits >> 32).wrapping_mul(0x9E37_79B9_7F4A_7C15)
        };
        for &row in rows {
            let is_same = |number: usize| identities(parts[number][0]).eq(identities(row));
            let number = numbering.number(identities(row).fold(0, mix), is_same);
            match parts.get_mut(number) {
                Some(part) => part.push(row),
                None => parts.push(vec![row]),
            }
        }
        parts
    }
}

fn selected(mask: &[bool]) -> impl Iterator<Item = Row> {
    (0..).zip(mask).filter_map(|(row, is_selected)| is_selected.then_some(row))
}
