//! Pages that an owner reads in order to derive a value from them, which the store then keeps.

use crate::{
    derived::Watch,
    entry::{self, PREFIX_BYTES, successor},
    error::Result,
    scan::{self, Rows, Scan},
    shared::Shared,
    types::Direction,
};
use std::{any::Any, ops::Bound, rc::Rc};

/// A page of a forward scan whose rows are borrowed, so that reading one costs nothing.
pub struct PackedPage {
    rows: Rows,
    prefix: [u8; PREFIX_BYTES],
    /// Without the prefix.
    end: Vec<u8>,
    /// `None` if a later read may find other rows without a further write.
    watch: Option<Rc<Watch>>,
    /// Whether it is less than half full.
    is_small: bool,
}

impl PackedPage {
    pub(crate) async fn read(shared: &Shared, scan: &Scan, end: &[u8]) -> Result<Self> {
        let (prefix, start) = (entry::prefix(scan.incarnation, scan.tree), scan.range().start);
        let (end, watch) = {
            let mut derived = shared.derived.borrow_mut();
            let edge = derived.next_edge(&start).and_then(|edge| edge.strip_prefix(&prefix));
            (edge.map_or(end, |edge| edge.min(end)).to_vec(), derived.watch(start))
        };
        let (upper, direction) = (Bound::Excluded(end.clone().into()), Direction::Forward);
        let rows =
            scan::read_rows(shared, &Scan { upper, direction, ..scan.clone() }, None).await?;
        let expires = shared.config.expiry.iter().any(|expiry| expiry.tree == scan.tree);
        let watch = (!expires && !rows.has_later_versions).then_some(watch);
        let is_small = rows.resume.is_none()
            && rows.places.len() < scan.rows_max / 2
            && rows.bytes < scan.bytes_max / 2;
        let end = rows.resume.as_deref().map_or(end, successor);
        Ok(Self { end, rows, prefix, watch, is_small })
    }

    /// Returns the number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.places.len()
    }

    /// Whether the page has no rows. The range may continue nevertheless.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the key of a row. Panics beyond the last.
    #[inline]
    #[must_use]
    pub fn key(&self, row: usize) -> &[u8] {
        &self.rows.entry(row).key[PREFIX_BYTES..]
    }

    /// Returns the key and the value of each row.
    #[inline]
    pub fn rows(&self) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> {
        let entries = (0..self.len()).map(|row| self.rows.entry(row));
        entries.map(|entry| (&entry.key[PREFIX_BYTES..], entry.payload()))
    }

    /// Returns the value of a row. Panics beyond the last.
    #[inline]
    #[must_use]
    pub fn value(&self, row: usize) -> &[u8] {
        self.rows.entry(row).payload()
    }

    /// Returns the key before which the page ends. It has all rows from its start up to there.
    #[must_use]
    pub fn end(&self) -> &[u8] {
        &self.end
    }

    /// Lets the page end with a row. Panics beyond the last.
    pub fn end_with(&mut self, row: usize) {
        if row + 1 < self.len() {
            (self.end, self.is_small) = (successor(self.key(row)), false);
            self.rows.places.truncate(row + 1);
        }
    }

    pub(crate) fn keep(&self, shared: &Shared, value: Rc<dyn Any>, bytes: usize) {
        if let Some(watch) = &self.watch {
            let keys = (&**watch, [&self.prefix[..], &self.end].concat());
            shared.derived.borrow_mut().insert(keys, (self.rows.at, self.is_small), value, bytes);
            shared.divide_memory();
        }
    }
}
