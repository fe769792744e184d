//! Reads the legs of a plan: one after the other, or merged in the order of a sort.

use crate::{
    execution::Execution,
    failure::{Result, unavailable},
    reader::{Found, Reader},
};
use bytes::Bytes;
use millpond_bson::key::Direction;
use millpond_query::plan::{Access, Leg};
use millpond_shard::CommitTime;
use std::collections::BTreeMap;

/// A scan of all legs of an [`Access`].
pub(crate) struct Legs<'a> {
    /// Each with its [`Leg::prefix_bytes`].
    readers: Vec<(Reader<'a>, u32)>,
    /// The reader of the last key.
    current: usize,
    merge: Option<Merge>,
    /// The keys that the readers have returned.
    pub(crate) keys: u64,
}

struct Merge {
    fields: Vec<Direction>,
    direction: Direction,
    /// The next key of each reader, by its [place](Leg::place_in_merge).
    heads: BTreeMap<Vec<u8>, (usize, Found)>,
    /// The readers whose next keys are not read yet.
    due: Vec<usize>,
}

impl<'a> Legs<'a> {
    /// Opens the scans for a caller that expects to need `rows_expected` keys. There is at least one.
    pub(crate) async fn open(
        shard: &'a Execution<'a>,
        Access { mut legs, merge: fields, direction, .. }: Access,
        time: CommitTime,
        rows_expected: usize,
    ) -> Result<Self> {
        if legs.is_empty() {
            legs.push(Leg::default());
        }
        let (count, mut readers) = (legs.len(), Vec::with_capacity(legs.len()));
        let at_once = if fields.is_empty() { 1 } else { count };
        for leg in legs {
            let prefix_bytes = leg.prefix_bytes;
            let mut reader =
                Reader::open(shard, leg, direction, time, rows_expected.div_ceil(at_once)).await?;
            reader.share_among(at_once);
            readers.push((reader, prefix_bytes));
        }
        let merge = (!fields.is_empty()).then(|| Merge {
            fields,
            direction,
            heads: BTreeMap::new(),
            due: (0..count).collect(),
        });
        Ok(Self { readers, current: 0, merge, keys: 0 })
    }

    /// Returns the reader of the last key.
    pub(crate) fn reader(&mut self) -> &mut Reader<'a> {
        &mut self.readers[self.current].0
    }

    /// Whether it is known, without a read, that no key remains.
    pub(crate) fn is_finished(&self) -> bool {
        self.readers.iter().all(|(reader, _)| reader.is_finished())
            && self.merge.as_ref().is_none_or(|merge| merge.heads.is_empty())
    }

    /// Returns the next key. In a merge, [`Found::key`] is its place.
    pub(crate) async fn next(&mut self) -> Result<Option<Found>> {
        let Some(merge) = &mut self.merge else {
            loop {
                let found = self.reader().next().await?;
                if found.is_some() || self.current + 1 == self.readers.len() {
                    self.keys += u64::from(found.is_some());
                    return Ok(found);
                }
                self.current += 1;
            }
        };
        while let Some(number) = merge.due.pop() {
            let (reader, prefix_bytes) = &mut self.readers[number];
            let Some(found) = reader.next().await? else { continue };
            let leg = u8::try_from(number).ok().map(|number| (number, *prefix_bytes));
            let place = leg.and_then(|leg| Leg::place_in_merge(&found.key, leg, &merge.fields));
            merge.heads.insert(
                place.ok_or_else(|| unavailable("a key cannot be merged"))?,
                (number, found),
            );
            self.keys += 1;
        }
        let next = match merge.direction {
            Direction::Ascending => merge.heads.pop_first(),
            Direction::Descending => merge.heads.pop_last(),
        };
        Ok(next.map(|(place, (number, mut found))| {
            merge.due.push(number);
            (self.current, found.key) = (number, Bytes::from(place));
            found
        }))
    }
}
