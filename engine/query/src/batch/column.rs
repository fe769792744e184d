//! The values that one top-level field has in the rows of a batch.

use std::cmp::Ordering;

use millpond_bson::{RawField, ValueRef};

use super::{ROWS_MAX, Row, numbering::Numbering};
use crate::{Result, filter::Comparison};

/// The largest integer below which a double holds every integer.
const EXACT_MAX: u64 = 1 << f64::MANTISSA_DIGITS;

#[derive(Debug)]
pub(crate) enum Column {
    /// Numbers that a double holds exactly, or dates. A row without one has NaN.
    Numbers { values: Vec<f64>, kinds: Vec<Kind>, is_dates: bool },
    /// Any values. Each different encoding is in `fields` once, and ends at its place in `ends`.
    Dictionary { codes: Vec<Row>, fields: Vec<u8>, ends: Vec<u32> },
}

/// What a row of [`Column::Numbers`] holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Missing,
    Null,
    Int32,
    Int64,
    Double,
    Date,
}

/// Returns the form of a value in [`Column::Numbers`], if it has one.
#[inline]
fn as_number(value: Option<ValueRef<'_>>) -> Option<(f64, Kind)> {
    let exact = |n: i64, kind| (n.unsigned_abs() <= EXACT_MAX).then_some((n as f64, kind));
    match value {
        None => Some((f64::NAN, Kind::Missing)),
        Some(ValueRef::Null) => Some((f64::NAN, Kind::Null)),
        Some(ValueRef::Int32(n)) => Some((n.into(), Kind::Int32)),
        Some(ValueRef::Int64(n)) => exact(n, Kind::Int64),
        Some(ValueRef::DateTime(ms)) => exact(ms, Kind::Date),
        Some(ValueRef::Double(n)) if !n.is_nan() => Some((n, Kind::Double)),
        Some(_) => None,
    }
}

impl Column {
    /// Copies the field of each row.
    pub(super) fn of<'a>(rows: impl ExactSizeIterator<Item = RawField<'a>> + Clone) -> Self {
        Self::numbers(rows.clone()).unwrap_or_else(|| Self::dictionary(rows))
    }

    /// Returns a column with these values in some rows, if all are null or exact as doubles.
    pub(super) fn of_numbers<'a>(rows: impl Iterator<Item = (Row, ValueRef<'a>)>) -> Option<Self> {
        let (mut values, mut kinds) = (vec![f64::NAN; ROWS_MAX], vec![Kind::Missing; ROWS_MAX]);
        for (row, value) in rows {
            (values[usize::from(row)], kinds[usize::from(row)]) = as_number(Some(value))?;
        }
        Some(Self::Numbers { values, kinds, is_dates: false })
    }

    fn numbers<'a>(rows: impl ExactSizeIterator<Item = RawField<'a>>) -> Option<Self> {
        let (mut values, mut kinds) =
            (Vec::with_capacity(rows.len()), Vec::with_capacity(rows.len()));
        for field in rows {
            let (value, kind) = as_number(field.value())?;
            values.push(value);
            kinds.push(kind);
        }
        let is_dates = kinds.contains(&Kind::Date);
        let is_number = |kind: &Kind| matches!(kind, Kind::Int32 | Kind::Int64 | Kind::Double);
        (!is_dates || !kinds.iter().any(is_number)).then_some(Self::Numbers {
            values,
            kinds,
            is_dates,
        })
    }

    fn dictionary<'a>(rows: impl ExactSizeIterator<Item = RawField<'a>>) -> Self {
        let (mut numbering, mut different) = (Numbering::new(rows.len()), Vec::new());
        let code_of = |field: RawField<'a>| {
            let hash = xxhash_rust::xxh3::xxh3_64(field.as_bytes());
            let code = numbering.number(hash, |code| different[code] == field.as_bytes());
            if code == different.len() {
                different.push(field.as_bytes());
            }
            code as Row
        };
        let (codes, mut end) = (rows.map(code_of).collect(), 0);
        let ends = different.iter().map(|field| {
            end += field.len() as u32;
            end
        });
        Self::Dictionary { codes, ends: ends.collect(), fields: different.concat() }
    }

    /// Returns the value of a row, unless the row lacks the field.
    #[inline]
    pub(crate) fn get(&self, row: Row) -> Option<ValueRef<'_>> {
        match self {
            Self::Numbers { values, kinds, .. } => {
                let value = values[usize::from(row)];
                Some(match kinds[usize::from(row)] {
                    Kind::Missing => return None,
                    Kind::Null => ValueRef::Null,
                    Kind::Int32 => ValueRef::Int32(value as i32),
                    Kind::Int64 => ValueRef::Int64(value as i64),
                    Kind::Double => ValueRef::Double(value),
                    Kind::Date => ValueRef::DateTime(value as i64),
                })
            }
            Self::Dictionary { codes, fields, ends } => {
                let code = usize::from(codes[usize::from(row)]);
                let start = code.checked_sub(1).map_or(0, |previous| ends[previous]);
                RawField::from_trusted(&fields[start as usize..ends[code] as usize]).value()
            }
        }
    }

    /// Returns what is equal for two rows exactly if their values have the same type and bytes.
    #[inline]
    pub(super) fn identity(&self, row: Row) -> (u64, u8) {
        let row = usize::from(row);
        match self {
            Self::Numbers { values, kinds, .. } => (values[row].to_bits(), kinds[row] as u8),
            Self::Dictionary { codes, .. } => (codes[row].into(), 0),
        }
    }

    /// Clears the rows of `mask` whose values fail a test. A dictionary tests each value once.
    pub(super) fn retain(
        &self,
        mask: &mut [bool],
        test: impl Fn(Option<ValueRef<'_>>) -> Result<bool>,
    ) -> Result<()> {
        let mut selected = (0..).zip(mask).filter(|(_, is_selected)| **is_selected);
        let Self::Dictionary { codes, ends, .. } = self else {
            return selected.try_for_each(|(row, keeps)| test(self.get(row)).map(|it| *keeps = it));
        };
        let mut verdicts = vec![None; ends.len()];
        for (row, keeps) in selected {
            let verdict = &mut verdicts[usize::from(codes[usize::from(row)])];
            *keeps = verdict.map_or_else(|| test(self.get(row)), Ok)?;
            *verdict = Some(*keeps);
        }
        Ok(())
    }

    /// Clears the rows of `mask` that a comparison in a filter refuses. Returns false, and does
    /// nothing, unless both sides are numbers or dates.
    pub(super) fn compare(&self, mask: &mut [bool], by: Comparison, operand: ValueRef<'_>) -> bool {
        /// Has no branch, so that the compiler vectorises it.
        fn retain(mask: &mut [bool], values: &[f64], holds: impl Fn(f64) -> bool) {
            mask.iter_mut().zip(values).for_each(|(keeps, value)| *keeps &= holds(*value));
        }
        let (Self::Numbers { values, is_dates, .. }, Some((operand, kind))) =
            (self, as_number(Some(operand)))
        else {
            return false;
        };
        match by {
            _ if kind == Kind::Null || *is_dates != (kind == Kind::Date) => return false,
            Comparison::Eq => retain(mask, values, |value| value == operand),
            Comparison::Lt => retain(mask, values, |value| value < operand),
            Comparison::Lte => retain(mask, values, |value| value <= operand),
            Comparison::Gt => retain(mask, values, |value| value > operand),
            Comparison::Gte => retain(mask, values, |value| value >= operand),
        }
        true
    }

    /// Removes the rows whose numbers or dates are on one `side` of another. Any others stay.
    pub(super) fn remove_beyond(&self, rows: &mut Vec<Row>, limit: ValueRef<'_>, side: Ordering) {
        if let (Self::Numbers { values, is_dates, .. }, Some((limit, kind))) =
            (self, as_number(Some(limit)))
            && *is_dates == (kind == Kind::Date)
        {
            rows.retain(|row| values[usize::from(*row)].partial_cmp(&limit) != Some(side));
        }
    }

    /// Estimates the size of a row's field, which has this name.
    pub(super) fn field_bytes(&self, name: &[u8]) -> usize {
        match self {
            Self::Numbers { .. } => name.len() + 10,
            Self::Dictionary { codes, fields, .. } => 32 + fields.len() / codes.len().max(1),
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Numbers { values, kinds, .. } => size_of_val(&values[..]) + kinds.len(),
                Self::Dictionary { codes, fields, ends } => {
                    size_of_val(&codes[..]) + fields.len() + size_of_val(&ends[..])
                }
            }
    }
}
