//! Isolation levels and the filtering of aborted transactions.
//!
//! A read-committed fetch returns records up to the last stable offset and, per partition, the
//! producer id and first offset of each aborted transaction. As in Kafka's clients, that producer's
//! batches are skipped from the first offset to the abort marker. The list applies only to the
//! batches of the same response.

use millpond_batch::{Header, Marker};
use millpond_wire::messages::AbortedTransaction;
use std::collections::BTreeSet;

/// The isolation level, as Kafka's `isolation.level`. Offsets are log offsets at both levels, so
/// skipped records leave gaps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// Reads non-transactional records and committed transactions. Reading waits at the first open
    /// transaction until it ends.
    #[default]
    ReadCommitted,
    /// Reads all records, including those of open and aborted transactions.
    ReadUncommitted,
}

impl Isolation {
    pub(crate) fn is_committed(self) -> bool {
        self == Self::ReadCommitted
    }
}

/// Tracks aborted transactions while a partition's batches are read in order.
#[derive(Debug, Default)]
pub(crate) struct AbortedFilter {
    /// Aborted transactions not reached yet, by descending first offset.
    upcoming: Vec<AbortedTransaction>,
    /// Ids of the producers that are inside an aborted transaction.
    aborted_producers: BTreeSet<u64>,
}

impl AbortedFilter {
    pub(crate) fn new(mut aborted_txns: Vec<AbortedTransaction>) -> Self {
        aborted_txns.sort_unstable_by_key(|aborted| std::cmp::Reverse(aborted.first_offset));
        Self { upcoming: aborted_txns, aborted_producers: BTreeSet::new() }
    }

    /// Whether a batch belongs to an aborted transaction. Must be called for all batches in order,
    /// including markers.
    pub(crate) fn is_aborted(&mut self, header: &Header) -> bool {
        while let Some(begun) =
            self.upcoming.pop_if(|aborted| aborted.first_offset < header.next_offset())
        {
            self.aborted_producers.insert(begun.producer_id);
        }
        header.is_transactional()
            && u64::try_from(header.producer_id)
                .is_ok_and(|id| self.aborted_producers.contains(&id))
    }

    /// Handles a transaction marker. An abort marker ends the skipping of its producer.
    pub(crate) fn on_marker(&mut self, header: &Header, marker: Marker) {
        if let (false, Ok(id)) = (marker.commit, u64::try_from(header.producer_id)) {
            self.aborted_producers.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millpond_batch::{Builder, Compression, Producer};

    fn stamped(mut batch: bytes::BytesMut, offset: u64) -> Header {
        millpond_batch::stamp(&mut batch, offset, 0);
        Header::parse(&batch).expect("just built")
    }

    fn data(id: i64, offset: u64, transactional: bool) -> Header {
        let mut builder = Builder::new(Compression::None, 100);
        if transactional {
            builder.set_transactional();
        }
        let headers: [(&[u8], Option<&[u8]>); 0] = [];
        builder.append(0, None, Some(b"value"), &headers);
        stamped(
            builder.build(Some(Producer { id, epoch: 0, base_sequence: 0 })).expect("built"),
            offset,
        )
    }

    fn end(filter: &mut AbortedFilter, id: i64, offset: u64, commit: bool) {
        let marker = Marker { commit, number: 1 };
        let header = stamped(marker.batch(id, 0, 0).expect("built"), offset);
        filter.is_aborted(&header);
        filter.on_marker(&header, marker);
    }

    #[test]
    fn skips_aborted_batches_from_first_offset_to_marker() {
        let aborted_txns =
            |producer_id, first_offset| AbortedTransaction { producer_id, first_offset };
        let mut filter =
            AbortedFilter::new(vec![aborted_txns(1, 3), aborted_txns(2, 1), aborted_txns(1, 7)]);
        assert!(!filter.is_aborted(&data(1, 0, true)), "belongs to an earlier transaction");
        assert!(filter.is_aborted(&data(2, 1, true)));
        end(&mut filter, 1, 2, true);
        assert!(filter.is_aborted(&data(1, 3, true)) && filter.is_aborted(&data(2, 4, true)));
        assert!(
            !filter.is_aborted(&data(3, 4, true)) && !filter.is_aborted(&data(-1, 4, false)),
            "belong to other producers"
        );
        end(&mut filter, 1, 5, false);
        assert!(!filter.is_aborted(&data(1, 6, false)) && filter.is_aborted(&data(2, 6, true)));
        assert!(filter.is_aborted(&data(1, 7, true)));
        end(&mut filter, 2, 8, false);
        end(&mut filter, 1, 9, false);
        assert!(!filter.is_aborted(&data(1, 10, true)) && !filter.is_aborted(&data(2, 11, true)));
    }
}
