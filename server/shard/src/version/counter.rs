//! Counters: numbers that are the sum of one share per region (PN-counters).

use super::stamp::Stamp;
use crate::{codec::Wire, error::Malformed};
use bytes::Bytes;
use millpond_bson::ValueRef;

/// The sum of all changes that one region has made to a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Share {
    /// The region's last change.
    pub(super) stamp: Stamp,
    pub(super) amount: Amount,
}

impl Share {
    /// The size of the encoding.
    pub(super) const BYTES: usize = Stamp::BYTES + 24;
}

impl Wire for Share {
    fn put(&self, out: &mut Vec<u8>) {
        self.stamp.put(out);
        self.amount.integer.to_le_bytes().put(out);
        self.amount.double_bits.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (stamp, integer) = (Stamp::take(input)?, i128::from_le_bytes(Wire::take(input)?));
        Ok(Self { stamp, amount: Amount { integer, double_bits: Wire::take(input)? } })
    }
}

/// A sum of numbers. Integers and doubles are added separately, so sums of integers are exact.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Amount {
    integer: i128,
    double_bits: u64,
}

impl Amount {
    /// Returns the amount of an int32, an int64 or a finite double.
    pub(super) fn of(value: ValueRef<'_>) -> Option<Self> {
        match value {
            ValueRef::Int32(number) => Some(Self::new(number.into(), 0.0)),
            ValueRef::Int64(number) => Some(Self::new(number.into(), 0.0)),
            ValueRef::Double(number) if number.is_finite() => Some(Self::new(0, number)),
            _ => None,
        }
    }

    fn new(integer: i128, double: f64) -> Self {
        Self { integer, double_bits: double.to_bits() }
    }

    fn double(self) -> f64 {
        f64::from_bits(self.double_bits)
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self::new(self.integer.saturating_add(other.integer), self.double() + other.double())
    }

    pub(super) fn minus(self, other: Self) -> Self {
        Self::new(self.integer.saturating_sub(other.integer), self.double() - other.double())
    }
}

/// Returns the value of a counter, or `None` if it is not finite.
///
/// Its type is the widest one among `values`, or a wider one if the sum requires it.
pub(super) fn total(shares: &[Share], values: &[ValueRef<'_>]) -> Option<ValueRef<'static>> {
    let sum = shares.iter().fold(Amount::default(), |sum, share| sum.plus(share.amount));
    let has_double = values.iter().any(|value| matches!(value, ValueRef::Double(_)));
    let has_int64 = values.iter().any(|value| matches!(value, ValueRef::Int64(_)));
    if !has_double && sum.double().fract() == 0.0 {
        let integer = sum.integer.saturating_add(sum.double() as i128);
        match (i32::try_from(integer), i64::try_from(integer)) {
            (Ok(small), _) if !has_int64 => return Some(ValueRef::Int32(small)),
            (_, Ok(large)) => return Some(ValueRef::Int64(large)),
            _ => {}
        }
    }
    let double = sum.integer as f64 + sum.double();
    double.is_finite().then_some(ValueRef::Double(double))
}
