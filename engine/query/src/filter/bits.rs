//! `$bitsAllSet`, `$bitsAllClear`, `$bitsAnySet` and `$bitsAnyClear`.

use millpond_bson::{StrRef, ValueRef};

use crate::{Code, Context, Result, error::fail};

/// A test of bits in integers, which extend by their sign, and binary data, which extends by zeros.
#[derive(Debug)]
pub struct BitTest {
    /// Indexes of bytes, the least significant first, and the bits to test in each.
    masks: Vec<(u32, u8)>,
    needs_all: bool,
    needs_set: bool,
}

impl BitTest {
    /// Parses the argument of one of the four operators: a mask, or an array of positions.
    pub(super) fn parse(
        operator: StrRef<'_>,
        spec: ValueRef<'_>,
        context: &Context,
    ) -> Result<Self> {
        context.reserve(spec.byte_len() * size_of::<(u32, u8)>())?;
        let of_bytes = |bytes: &[u8]| {
            (0..).zip(bytes.iter().copied()).filter(|(_, mask)| *mask != 0).collect()
        };
        let of_position = |position: ValueRef<'_>| match position.as_i32() {
            Some(bit @ 0..) => Ok((bit as u32 / 8, 1 << (bit % 8))),
            _ => fail!(Code::BAD_VALUE, "{position} is not a bit position"),
        };
        let masks = match spec {
            ValueRef::Binary { bytes, .. } => of_bytes(bytes),
            ValueRef::Array(positions) => {
                positions.iter().map(of_position).collect::<Result<_>>()?
            }
            _ if spec.is_number() => match spec.as_i64() {
                Some(mask @ 0..) => of_bytes(&mask.to_le_bytes()),
                _ => fail!(Code::FAILED_TO_PARSE, "{operator} needs a non-negative integer"),
            },
            _ => fail!(Code::BAD_VALUE, "{operator} needs an array, a number or binary data"),
        };
        let needs_all = operator.starts_with(b"$bitsAll");
        Ok(Self { masks, needs_all, needs_set: operator.ends_with(b"Set") })
    }

    pub(super) fn matches(&self, value: ValueRef<'_>, context: &Context) -> Result<bool> {
        context.charge(self.masks.len() / 4)?;
        Ok(match value.as_i64() {
            Some(number) => self.test(&number.to_le_bytes(), if number < 0 { 0xFF } else { 0 }),
            None => value.as_binary().is_some_and(|bytes| self.test(bytes, 0)),
        })
    }

    fn test(&self, bytes: &[u8], extension: u8) -> bool {
        let wanted = |index: u32| {
            let byte = bytes.get(index as usize).copied().unwrap_or(extension);
            if self.needs_set { byte } else { !byte }
        };
        if self.needs_all {
            self.masks.iter().all(|&(index, mask)| wanted(index) & mask == mask)
        } else {
            self.masks.iter().any(|&(index, mask)| wanted(index) & mask != 0)
        }
    }
}
