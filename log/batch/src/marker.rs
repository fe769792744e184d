//! Markers: the batch that ends a transaction in a partition (KIP-98, "Control Messages").
//!
//! ```text
//!   a control batch of one record, not compressed, without a sequence
//!   key    | version i16 = 0 | type i16 (0 aborted, 1 committed) |
//!   value  | version i16 = 0 | coordinator epoch i32 |
//! ```
//!
//! Kafka's coordinator epoch field, used to detect stale markers, holds the producer's transaction
//! number here.

use crate::{
    Builder, Compression, HEADER_BYTES, Header, Producer, builder::NO_HEADERS, header::CONTROL,
    header::seal, records,
};
use bytes::{Bytes, BytesMut};

/// A transaction's commit or abort marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// True for a commit, false for an abort.
    pub commit: bool,
    /// The producer's transaction number: at least 1 and strictly increasing. It is negative in a
    /// [revocation](Marker::revocation).
    pub number: i32,
}

impl Marker {
    /// Returns a marker that ends no transaction. It moves a consumer past offsets without records.
    #[must_use]
    pub fn filler(now_ms: i64) -> BytesMut {
        // No client has this id.
        let batch = Self { commit: true, number: 1 }.batch(i64::MAX, 0, now_ms);
        batch.expect("a marker is not compressed")
    }

    /// The batch, with base offset 0.
    ///
    /// # Errors
    /// As [`Builder::build`].
    pub fn batch(
        self,
        producer_id: i64,
        producer_epoch: i16,
        now_ms: i64,
    ) -> std::io::Result<BytesMut> {
        let mut key = [0; 4];
        key[2..].copy_from_slice(&i16::from(self.commit).to_be_bytes());
        let mut value = [0; 6];
        value[2..].copy_from_slice(&self.number.to_be_bytes());
        let mut builder = Builder::new(Compression::None, HEADER_BYTES + 32);
        builder.set_transactional();
        builder.append(now_ms, Some(&key), Some(&value), NO_HEADERS);
        let mut batch = builder.build(Some(Producer {
            id: producer_id,
            epoch: producer_epoch,
            base_sequence: -1,
        }))?;
        let attributes = u16::from_be_bytes([batch[21], batch[22]]) | CONTROL;
        batch[21..23].copy_from_slice(&attributes.to_be_bytes());
        seal(&mut batch);
        Ok(batch)
    }

    /// Parses the marker in a batch. Returns `None` if the batch is not a marker.
    #[must_use]
    pub fn of(batch: &Bytes, header: &Header) -> Option<Self> {
        if !header.is_control() || !header.is_transactional() || header.producer_id < 0 {
            return None;
        }
        let record = records(batch, crate::DecompressLimits::default()).ok()?.next()?.ok()?;
        let (key, value) = (record.key?, record.value?);
        let ([0, 0, 0, kind @ (0 | 1)], [0, 0, number @ ..]) = (&key[..], &value[..]) else {
            return None;
        };
        let number = i32::from_be_bytes(number.try_into().ok()?);
        (number > 0 || number < 0 && *kind == 0).then_some(Self { commit: *kind == 1, number })
    }

    /// Returns a marker that aborts what its producer has in the last so many offsets, although an
    /// earlier marker has committed it. A failover between regions needs that.
    #[must_use]
    pub fn revocation(offsets: u64) -> Self {
        Self { commit: false, number: -i32::try_from(offsets).unwrap_or(i32::MAX) }
    }

    /// Returns the argument of [`Marker::revocation`]; `None` for any other marker.
    #[must_use]
    pub fn revoked_offsets(self) -> Option<u64> {
        (self.number < 0).then(|| self.number.unsigned_abs().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_round_trips_and_data_is_not_a_marker() {
        for marker in
            [Marker { commit: true, number: 1 }, Marker { commit: false, number: i32::MAX }]
        {
            let batch = marker.batch(7, 3, 1_700_000_000_000).expect("built").freeze();
            let header = crate::check(&batch).expect("sound");
            assert!(header.is_control() && header.is_transactional() && header.is_idempotent());
            assert_eq!(
                (header.producer_id, header.producer_epoch, header.base_sequence, header.count),
                (7, 3, -1, 1)
            );
            assert_eq!(Marker::of(&batch, &header), Some(marker));
            for at in HEADER_BYTES..batch.len() {
                let mut other = BytesMut::from(&batch[..]);
                other[at] ^= 0xff;
                // This may parse as a different marker but must not panic.
                let _ = Marker::of(&other.freeze(), &header);
            }
        }
        let mut data = Builder::new(Compression::None, 100);
        data.append(1, Some(&[0, 0, 0, 1]), Some(&[0, 0, 0, 0, 0, 1]), NO_HEADERS);
        let data = data
            .build(Some(Producer { id: 7, epoch: 3, base_sequence: 0 }))
            .expect("built")
            .freeze();
        assert_eq!(Marker::of(&data, &crate::check(&data).expect("sound")), None);
    }
}
