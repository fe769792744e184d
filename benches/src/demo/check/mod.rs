//! The pure checker of the demo: compares the records read with the records sent.
//!
//! Each record carries its input index in a header. The index identifies the record; correctness is
//! decided by its bytes. The partition, order and acknowledged offset of every record are known, so
//! exactly one log content is correct.

use super::NUMBER;
use crate::flights::Flight;
use std::collections::HashMap;

/// Maximum number of differences listed; the rest are only counted.
const LISTED_MAX: usize = 20;

/// The partition and offset at which an input record was acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ack {
    pub(super) partition: u32,
    pub(super) offset: u64,
}

/// One record as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Seen<'a> {
    pub(super) partition: u32,
    pub(super) offset: u64,
    pub(super) time_ms: i64,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    /// The header with the record's input index.
    pub(super) number: Option<&'a [u8]>,
}

/// The number of differences found and descriptions of the first few.
#[derive(Debug, Default)]
pub(super) struct Differences {
    pub(super) listed: Vec<String>,
    pub(super) count: u64,
}

impl Differences {
    fn add(&mut self, what: impl FnOnce() -> String) {
        self.count += 1;
        if self.listed.len() < LISTED_MAX {
            self.listed.push(what());
        }
    }

    fn unless(&mut self, right: bool, what: impl FnOnce() -> String) {
        if !right {
            self.add(what);
        }
    }
}

/// The records sent and their acks.
pub(super) struct Sent<'a> {
    pub(super) flights: &'a [Flight],
    /// Acks by input index.
    pub(super) acks: &'a [Ack],
    pub(super) partitions: u32,
}

/// The checker's progress in one partition.
#[derive(Clone, Default)]
struct Cursor {
    next_offset: Option<u64>,
    last: Option<usize>,
}

impl Sent<'_> {
    /// Returns, per partition, the input indexes of the records that satisfy `is_in`.
    fn expected(&self, is_in: impl Fn(usize, Ack) -> bool) -> Vec<Vec<usize>> {
        let mut wanted = vec![Vec::new(); self.partitions as usize];
        for (n, ack) in self.acks.iter().enumerate().filter(|(n, ack)| is_in(*n, **ack)) {
            wanted[ack.partition as usize].push(n);
        }
        wanted
    }

    /// Returns each partition's first offset with a timestamp of at least `time_ms`, or `u64::MAX`
    /// if there is none.
    pub(super) fn offsets_of(&self, time_ms: i64) -> Vec<u64> {
        let mut firsts = vec![u64::MAX; self.partitions as usize];
        for (flight, ack) in self.flights.iter().zip(self.acks) {
            let first = &mut firsts[ack.partition as usize];
            if flight.time_ms >= time_ms {
                *first = ack.offset.min(*first);
            }
        }
        firsts
    }

    /// Checks the records of a replay from `from` (one offset per partition) to the end.
    pub(super) fn check<'r>(
        &self,
        from: &[u64],
        seen: impl IntoIterator<Item = Seen<'r>>,
    ) -> Differences {
        let mut differences = Differences::default();
        let mut cursors = vec![Cursor::default(); self.partitions as usize];
        let mut found: Vec<Option<u64>> = vec![None; self.flights.len()];
        let mut keys: HashMap<&str, (u32, usize)> = HashMap::new();
        for record in seen {
            let at = format_args!("{}@{}", record.partition, record.offset).to_string();
            let Some(cursor) = cursors.get_mut(record.partition as usize) else {
                differences.add(|| format!("{at}: there is no such partition"));
                continue;
            };
            let first = from[record.partition as usize];
            let due = cursor.next_offset.unwrap_or(first);
            differences.unless(record.offset == due, || format!("{at}: offset {due} was due"));
            cursor.next_offset = Some(record.offset + 1);
            let Some(n) = self.input_index(&record) else {
                differences.add(|| format!("{at}: a record that was never sent"));
                continue;
            };
            self.check_record(&record, n, &at, &mut differences);
            if let Some(before) = found[n].replace(record.offset) {
                differences
                    .add(|| format!("{at}: record {n} for the second time, after offset {before}"));
                continue;
            }
            differences.unless(cursor.last.is_none_or(|last| last < n), || {
                format!(
                    "{at}: record {n} after record {}, which was sent later",
                    cursor.last.unwrap_or_default()
                )
            });
            cursor.last = Some(n);
            let key = &*self.flights[n].key;
            if let Some((partition, last)) = keys.insert(key, (record.partition, n)) {
                differences.unless(partition == record.partition, || {
                    format!("{at}: key {key} was in partition {partition} before")
                });
                differences.unless(last < n, || {
                    format!(
                        "{at}: record {n} of key {key} after record {last}, which was sent later"
                    )
                });
            }
        }
        for n in
            self.expected(|_, ack| ack.offset >= from[ack.partition as usize]).into_iter().flatten()
        {
            differences.unless(found[n].is_some(), || {
                format!(
                    "record {n} is lost; it was acknowledged at {}@{}",
                    self.acks[n].partition, self.acks[n].offset
                )
            });
        }
        differences
    }

    /// Returns the record's input index, if its header holds a valid one.
    fn input_index(&self, record: &Seen<'_>) -> Option<usize> {
        let number = u64::from_be_bytes(record.number?.try_into().ok()?);
        usize::try_from(number).ok().filter(|n| *n < self.flights.len())
    }

    fn check_record(&self, record: &Seen<'_>, n: usize, at: &str, differences: &mut Differences) {
        let (flight, ack) = (&self.flights[n], self.acks[n]);
        differences.unless(record.value == Some(flight.line.as_bytes()), || {
            let bytes = record.value.map(String::from_utf8_lossy).unwrap_or_default();
            format!(
                "{at}: record {n} has other bytes than were sent: {bytes:?} instead of {:?}",
                flight.line
            )
        });
        differences.unless(record.key == Some(flight.key.as_bytes()), || {
            format!("{at}: record {n} has another key than {}", flight.key)
        });
        differences.unless(record.time_ms == flight.time_ms, || {
            format!("{at}: record {n} has time {} instead of {} ms", record.time_ms, flight.time_ms)
        });
        differences
            .unless((record.partition, record.offset) == (ack.partition, ack.offset), || {
                format!("{at}: record {n} was acknowledged at {}@{}", ack.partition, ack.offset)
            });
    }
}

/// Returns the header with the record's input index.
pub(super) fn number_of(record: &millpond_client::ConsumerRecord) -> Option<bytes::Bytes> {
    record.headers().find(|header| header.key == NUMBER).and_then(|header| header.value)
}

#[cfg(test)]
mod tests;
