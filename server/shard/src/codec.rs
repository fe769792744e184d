//! The trait of the binary encoding on disk, its macros, and the encoding of basic types.
//!
//! Fields have no numbers, so a change of a list of fields is a change of the format. Calls between
//! nodes use [`crate::proto`].

use crate::{error::Malformed, time::CommitTime};
use bytes::{Buf, Bytes};
use millpond_bson::{Document, Value, doc};
use millpond_runtime::{GroupId, Offset};

const TRUNCATED: Malformed = Malformed("value: it ends too early");

/// A type with a checked binary encoding.
///
/// Integers are little-endian. Fields follow each other without names. An enum or an option begins
/// with a tag byte, and a list or a byte string with its length as `u32`. Decoding validates
/// documents, shares their bytes with the input, and allocates only for items that are present.
pub trait Wire: Sized {
    /// Appends the encoding to `out`.
    fn put(&self, out: &mut Vec<u8>);

    /// Removes a value from the front of `input`.
    fn take(input: &mut Bytes) -> Result<Self, Malformed>;

    /// Returns the encoding.
    fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(128);
        self.put(&mut out);
        out.into()
    }

    /// Decodes a value that fills all of `input`.
    fn decode(mut input: Bytes) -> Result<Self, Malformed> {
        let value = Self::take(&mut input)?;
        if input.is_empty() { Ok(value) } else { Err(Malformed("value: bytes follow its end")) }
    }
}

/// Encodes a struct as the listed fields.
#[macro_export]
macro_rules! wire_struct {
    ($name:ty { $($field:tt),+ }) => {
        impl $crate::codec::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::codec::Wire::put(&self.$field, out);)+
            }

            fn take(input: &mut bytes::Bytes) -> Result<Self, $crate::error::Malformed> {
                Ok(Self { $($field: $crate::codec::Wire::take(input)?),+ })
            }
        }
    };
}

/// Encodes an enum as a tag and the fields of the variant.
#[macro_export]
macro_rules! wire_enum {
    ($name:ident $(<$($param:ident),+>)? {
        $($tag:literal => $variant:ident $(($($item:ident),+))? $({$($field:ident),+})?),+ $(,)?
    }) => {
        impl $(<$($param: Wire),+>)? $crate::codec::Wire for $name $(<$($param),+>)? {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $(($($item),+))? $({$($field),+})? => {
                        out.push($tag);
                        $($($crate::codec::Wire::put($item, out);)+)?
                        $($($crate::codec::Wire::put($field, out);)+)?
                    })+
                }
            }

            fn take(input: &mut bytes::Bytes) -> Result<Self, $crate::error::Malformed> {
                match <u8 as $crate::codec::Wire>::take(input)? {
                    $($tag => {
                        $($(let $item = $crate::codec::Wire::take(input)?;)+)?
                        $($(let $field = $crate::codec::Wire::take(input)?;)+)?
                        Ok(Self::$variant $(($($item),+))? $({$($field),+})?)
                    })+
                    _ => Err($crate::error::Malformed(stringify!($name))),
                }
            }
        }
    };
}

pub use {wire_enum, wire_struct};

wire_struct!(CommitTime { 0 });
wire_struct!(GroupId { 0 });
wire_struct!(Offset { 0 });
wire_enum!(Option<T> { 0 => None, 1 => Some(value) });

macro_rules! wire_integers {
    ($($name:ty),+) => {
        $(impl Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            fn take(input: &mut Bytes) -> Result<Self, Malformed> {
                Wire::take(input).map(Self::from_le_bytes)
            }
        })+
    };
}

wire_integers!(u8, u16, u32, u64, i32, i64);

impl<const N: usize> Wire for [u8; N] {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let array = *input.first_chunk().ok_or(TRUNCATED)?;
        input.advance(N);
        Ok(array)
    }
}

impl Wire for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        match u8::take(input)? {
            byte @ 0..=1 => Ok(byte == 1),
            _ => Err(Malformed("boolean")),
        }
    }
}

impl Wire for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        out.extend_from_slice(self);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let len = u32::take(input)? as usize;
        if len <= input.len() { Ok(input.split_to(len)) } else { Err(TRUNCATED) }
    }
}

impl Wire for String {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        out.extend_from_slice(self.as_bytes());
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Self::from_utf8(<Bytes as Wire>::take(input)?.to_vec()).map_err(|_| Malformed("text"))
    }
}

impl Wire for Document {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Self::split_from(input).map_err(|_| Malformed("document"))
    }
}

/// A value is encoded as a document with one field that has an empty name.
impl Wire for Value {
    fn put(&self, out: &mut Vec<u8>) {
        doc! { "": self }.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Document::take(input)?.get("").map(|value| value.to_value()).ok_or(Malformed("BSON value"))
    }
}

impl<T: Wire> Wire for Box<T> {
    fn put(&self, out: &mut Vec<u8>) {
        T::put(self, out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        T::take(input).map(Self::new)
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok((A::take(input)?, B::take(input)?))
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        self.iter().for_each(|item| item.put(out));
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        (0..u32::take(input)?).map(|_| T::take(input)).collect()
    }
}
