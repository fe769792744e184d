//! Counts of produced records that were refused, by reason.

use millpond_batch::{BatchError, RecordFault};

/// Counts of rejected produced records. A batch-level error counts as one record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RefusedRecords {
    /// The batch or its records violate Kafka's format.
    malformed: u64,
    /// The checksum of the batch was wrong.
    checksum: u64,
    /// Without a key, for a compacted topic.
    no_key: u64,
    /// The timestamp was too far from the server's clock.
    timestamp: u64,
}

impl RefusedRecords {
    /// Counts a batch that was refused.
    pub fn count(&mut self, error: &BatchError) {
        match error {
            BatchError::Records { count, first } => {
                match first.first().map(|record| record.fault) {
                    Some(RecordFault::Timestamp { .. }) => self.timestamp += u64::from(*count),
                    _ => self.no_key += u64::from(*count),
                }
            }
            BatchError::AppendTime => self.timestamp += 1,
            BatchError::Crc { .. } => self.checksum += 1,
            _ => self.malformed += 1,
        }
    }

    /// The counts, with the names of their reasons.
    pub fn by_reason(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        [
            ("malformed", self.malformed),
            ("checksum", self.checksum),
            ("no_key", self.no_key),
            ("timestamp", self.timestamp),
        ]
        .into_iter()
    }
}
