//! Protocol Buffers' wire format for the domain types that travel between nodes.
//!
//! The tables of [`proto_structs!`](crate::proto_structs) and [`proto_enums!`](crate::proto_enums)
//! give each field and variant a number. There is no second set of generated types, and a decoded
//! document shares the bytes of its message.
//!
//! | Rust | Protocol Buffers |
//! |---|---|
//! | integer, `bool` | varint; 0 if absent |
//! | `String`, `Bytes` | bytes; empty if absent |
//! | `Document`, byte array | bytes |
//! | struct, pair | message |
//! | enum | message with a `oneof`, in which each variant is a message |
//! | `Option`, `Vec` | optional field; repeated field, not packed |
//! | the body of a call | message with the value as field 1, or a [refusal] as field 2 |
//!
//! Two releases understand each other if a number never changes its meaning, and a new field may be
//! absent. A receiver skips an unknown field, and refuses an unknown variant. So a new variant, or
//! a field that must not be ignored, is sent only once the cluster version allows it.

use crate::{error::Malformed, time::CommitTime};
use bytes::Bytes;
use millpond_bson::{Document, Value, doc};
use millpond_runtime::{GroupId, NodeId, Offset};
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

/// The fields of a body.
const VALUE: u32 = 1;
const REFUSAL: u32 = 2;
/// Size of the length of a nested message, which is padded so that it can be filled in afterwards.
const LENGTH_BYTES: usize = 4;

/// Why a body yields no value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are invalid in every release.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// A field that has no default is absent.
    #[error("the field `{0}` is missing")]
    Missing(&'static str),
    /// An enum has a variant that this release does not know.
    #[error("variant {number} of `{name}` is unknown; the sender may run a newer release")]
    UnknownVariant {
        /// The name of the enum.
        name: &'static str,
        /// The number of the variant; 0 if there is none.
        number: u32,
    },
    /// The body is a [refusal].
    #[error("it refused the call: {0}")]
    Refused(String),
}

/// The result of decoding.
pub type Decoded<T> = Result<T, DecodeError>;

/// Returns the body that holds `value`.
pub fn encode(value: &impl Field) -> Bytes {
    let mut out = Vec::with_capacity(256);
    value.put_all(VALUE, &mut out);
    out.into()
}

/// Returns the response to a request that was not understood, and therefore not executed.
pub fn refusal(why: &DecodeError) -> Bytes {
    let mut out = Vec::new();
    why.to_string().put_as(REFUSAL, &mut out);
    out.into()
}

/// Returns the value in a body.
pub fn decode<T: Field>(body: &Bytes) -> Decoded<T> {
    let (mut fields, mut value) = (Fields { rest: body, body }, None);
    while let Some((number, raw)) = fields.read()? {
        match number {
            VALUE => T::merge(&mut value, raw)?,
            REFUSAL => return Err(DecodeError::Refused(String::from_raw(raw)?)),
            _ => {}
        }
    }
    T::finish(value, "value")
}

/// A value that is encoded as exactly one field.
pub trait Proto: Sized {
    /// Appends the value as the field `number`.
    fn put_as(&self, number: u32, out: &mut Vec<u8>);

    /// Decodes the contents of a field.
    fn from_raw(raw: Raw<'_>) -> Decoded<Self>;

    /// Returns the value of an absent field; `None` if the field is required.
    fn absent() -> Option<Self> {
        None
    }
}

/// A member of a struct: a [`Proto`], or an option or a list of them.
pub trait Field: Sized {
    /// Appends each value as the field `number`.
    fn put_all(&self, number: u32, out: &mut Vec<u8>);

    /// Adds an occurrence of the field to the earlier ones.
    fn merge(found: &mut Option<Self>, raw: Raw<'_>) -> Decoded<()>;

    /// Returns the member at the end of its message.
    fn finish(found: Option<Self>, name: &'static str) -> Decoded<Self>;
}

/// The contents of a field.
#[derive(Clone, Copy, Debug)]
pub enum Raw<'a> {
    /// An integer.
    Varint(u64),
    /// Bytes, or a message.
    Delimited(Fields<'a>),
    /// A number of fixed size, which no known field is.
    Fixed,
}

impl<'a> Raw<'a> {
    /// Returns the fields of a nested message.
    #[inline]
    pub fn fields(self) -> Decoded<Fields<'a>> {
        match self {
            Self::Delimited(fields) => Ok(fields),
            _ => Err(Malformed("field: it has no length").into()),
        }
    }
}

/// The unread part of a message.
#[derive(Clone, Copy, Debug)]
pub struct Fields<'a> {
    rest: &'a [u8],
    /// The allocation that `rest` is a part of.
    body: &'a Bytes,
}

impl<'a> Fields<'a> {
    /// Removes the next field, and returns its number and contents.
    pub fn read(&mut self) -> Decoded<Option<(u32, Raw<'a>)>> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let (number, kind) = decode_key(&mut self.rest).map_err(|_| Malformed("field number"))?;
        let raw = match kind {
            WireType::Varint => Raw::Varint(self.varint()?),
            WireType::LengthDelimited => {
                let len = self.varint()?;
                Raw::Delimited(self.split(len)?)
            }
            WireType::ThirtyTwoBit => self.split(4).map(|_| Raw::Fixed)?,
            WireType::SixtyFourBit => self.split(8).map(|_| Raw::Fixed)?,
            WireType::StartGroup | WireType::EndGroup => return Err(Malformed("group").into()),
        };
        Ok(Some((number, raw)))
    }

    fn varint(&mut self) -> Result<u64, Malformed> {
        decode_varint(&mut self.rest).map_err(|_| Malformed("varint"))
    }

    fn split(&mut self, len: u64) -> Result<Self, Malformed> {
        let parts = usize::try_from(len).ok().and_then(|len| self.rest.split_at_checked(len));
        let (first, rest) = parts.ok_or(Malformed("field: it ends too early"))?;
        self.rest = rest;
        Ok(Self { rest: first, body: self.body })
    }
}

/// Begins a nested message, and returns the argument of [`end_message`].
pub fn begin_message(number: u32, out: &mut Vec<u8>) -> usize {
    encode_key(number, WireType::LengthDelimited, out);
    out.extend_from_slice(&[0; LENGTH_BYTES]);
    out.len()
}

/// Fills in the length of a nested message. It must be below 256 MiB, as a call link demands.
pub fn end_message(start: usize, out: &mut [u8]) {
    let len = out.len() - start;
    let padded = [len | 0x80, len >> 7 | 0x80, len >> 14 | 0x80, len >> 21].map(|bits| bits as u8);
    out[start - LENGTH_BYTES..start].copy_from_slice(&padded);
}

fn put_varint(number: u32, value: u64, out: &mut Vec<u8>) {
    encode_key(number, WireType::Varint, out);
    encode_varint(value, out);
}

fn put_bytes(number: u32, bytes: &[u8], out: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

/// Writes or reads the numbered fields of a message, which are local variables.
#[doc(hidden)]
#[macro_export]
macro_rules! proto_fields {
    (put $out:ident, $as:expr, $($number:literal: $field:ident),*) => {
        let start = $crate::proto::begin_message($as, $out);
        $($crate::proto::Field::put_all($field, $number, $out);)*
        $crate::proto::end_message(start, $out);
    };
    (take $raw:ident,) => {
        $raw.fields()?;
    };
    (take $raw:ident, $($number:literal: $field:ident),+) => {
        let mut fields = $raw.fields()?;
        $(let mut $field = None;)+
        while let Some((number, raw)) = fields.read()? {
            #[deny(unreachable_patterns)]
            match number {
                $($number => $crate::proto::Field::merge(&mut $field, raw)?,)+
                _ => {}
            }
        }
        $(let $field = $crate::proto::Field::finish($field, stringify!($field))?;)+
    };
}

/// Encodes structs as messages. A member after `;` stays on its node, and is decoded as its
/// default.
#[macro_export]
macro_rules! proto_structs {
    ($($name:ident { $($number:literal: $field:ident),+ $(,)? $(; $local:ident)? })+) => {
        $(impl $crate::proto::Proto for $name {
            fn put_as(&self, number: u32, out: &mut Vec<u8>) {
                let Self { $($field),+ $(, $local: _)? } = self;
                $crate::proto_fields!(put out, number, $($number: $field),+);
            }

            fn from_raw(raw: $crate::proto::Raw<'_>) -> $crate::proto::Decoded<Self> {
                $crate::proto_fields!(take raw, $($number: $field),+);
                Ok(Self { $($field),+ $(, $local: Default::default())? })
            }
        })+
    };
}

/// Encodes enums as messages with a `oneof`.
#[macro_export]
macro_rules! proto_enums {
    ($($name:ident $(<$($param:ident),+>)? {
        $($tag:literal => $variant:ident
            $(($($place:literal: $item:ident),+))? $({$($number:literal: $field:ident),+})?
        ),+ $(,)?
    })+) => {
        $(impl $(<$($param: $crate::proto::Field),+>)? $crate::proto::Proto
            for $name $(<$($param),+>)?
        {
            fn put_as(&self, number: u32, out: &mut Vec<u8>) {
                let start = $crate::proto::begin_message(number, out);
                match self {
                    $(Self::$variant $(($($item),+))? $({$($field),+})? => {
                        $crate::proto_fields!(
                            put out, $tag, $($($place: $item),+)? $($($number: $field),+)?
                        );
                    })+
                }
                $crate::proto::end_message(start, out);
            }

            fn from_raw(raw: $crate::proto::Raw<'_>) -> $crate::proto::Decoded<Self> {
                let (mut variants, mut unknown) = (raw.fields()?, 0);
                while let Some((number, raw)) = variants.read()? {
                    #[deny(unreachable_patterns)]
                    match number {
                        $($tag => {
                            $crate::proto_fields!(
                                take raw, $($($place: $item),+)? $($($number: $field),+)?
                            );
                            return Ok(Self::$variant $(($($item),+))? $({$($field),+})?);
                        })+
                        _ => unknown = number,
                    }
                }
                let name = stringify!($name);
                Err($crate::proto::DecodeError::UnknownVariant { name, number: unknown })
            }
        })+
    };
}

/// Encodes structs that wrap one value as that value.
#[macro_export]
macro_rules! proto_newtypes {
    ($($name:ident),+) => {
        $(impl $crate::proto::Proto for $name {
            fn put_as(&self, number: u32, out: &mut Vec<u8>) {
                $crate::proto::Proto::put_as(&self.0, number, out);
            }

            fn from_raw(raw: $crate::proto::Raw<'_>) -> $crate::proto::Decoded<Self> {
                $crate::proto::Proto::from_raw(raw).map(Self)
            }

            fn absent() -> Option<Self> {
                $crate::proto::Proto::absent().map(Self)
            }
        })+
    };
}

proto_newtypes!(CommitTime, GroupId, NodeId, Offset);
proto_enums! { Result<T, E> { 1 => Ok(1: value), 2 => Err(1: error) } }

/// Encodes integers as varints, by way of the type of 64 bits that has the same sign.
macro_rules! proto_integers {
    ($($name:ty as $wide:ty),+) => {
        $(impl Proto for $name {
            fn put_as(&self, number: u32, out: &mut Vec<u8>) {
                put_varint(number, *self as u64, out);
            }

            fn from_raw(raw: Raw<'_>) -> Decoded<Self> {
                let Raw::Varint(value) = raw else { return Err(Malformed("integer").into()) };
                Self::try_from(value as $wide).map_err(|_| Malformed("integer").into())
            }

            fn absent() -> Option<Self> {
                Some(0)
            }
        })+
    };
}

proto_integers!(u8 as u64, u16 as u64, u32 as u64, u64 as u64, i32 as i64, i64 as i64);

impl Proto for bool {
    fn put_as(&self, number: u32, out: &mut Vec<u8>) {
        put_varint(number, u64::from(*self), out);
    }

    fn from_raw(raw: Raw<'_>) -> Decoded<Self> {
        Ok(u64::from_raw(raw)? != 0)
    }

    fn absent() -> Option<Self> {
        Some(false)
    }
}

impl<const N: usize> Proto for [u8; N] {
    fn put_as(&self, number: u32, out: &mut Vec<u8>) {
        put_bytes(number, self, out);
    }

    fn from_raw(raw: Raw<'_>) -> Decoded<Self> {
        raw.fields()?.rest.try_into().map_err(|_| Malformed("array").into())
    }
}

impl Proto for Bytes {
    fn put_as(&self, number: u32, out: &mut Vec<u8>) {
        put_bytes(number, self, out);
    }

    fn from_raw(raw: Raw<'_>) -> Decoded<Self> {
        raw.fields().map(|Fields { rest, body }| body.slice_ref(rest))
    }

    fn absent() -> Option<Self> {
        Some(Self::new())
    }
}

impl Proto for String {
    fn put_as(&self, number: u32, out: &mut Vec<u8>) {
        put_bytes(number, self.as_bytes(), out);
    }

    fn from_raw(raw: Raw<'_>) -> Decoded<Self> {
        Ok(str::from_utf8(raw.fields()?.rest).map_err(|_| Malformed("text"))?.to_owned())
    }

    fn absent() -> Option<Self> {
        Some(Self::new())
    }
}

impl Proto for Document {
    fn put_as(&self, number: u32, out: &mut Vec<u8>) {
        put_bytes(number, self.as_bytes(), out);
    }

    fn from_raw(raw: Raw<'_>) -> Decoded<Self> {
        Self::from_bytes(Bytes::from_raw(raw)?).map_err(|_| Malformed("document").into())
    }
}

/// A value is encoded as a document with one field that has an empty name.
impl Proto for Value {
    fn put_as(&self, number: u32, out: &mut Vec<u8>) {
        doc! { "": self }.put_as(number, out);
    }

    fn from_raw(raw: Raw<'_>) -> Decoded<Self> {
        Ok(Document::from_raw(raw)?.get("").ok_or(Malformed("BSON value"))?.to_value())
    }
}

impl<T: Proto> Proto for Box<T> {
    fn put_as(&self, number: u32, out: &mut Vec<u8>) {
        T::put_as(self, number, out);
    }

    fn from_raw(raw: Raw<'_>) -> Decoded<Self> {
        T::from_raw(raw).map(Self::new)
    }
}

impl<A: Field, B: Field> Proto for (A, B) {
    fn put_as(&self, number: u32, out: &mut Vec<u8>) {
        let (first, second) = self;
        proto_fields!(put out, number, 1: first, 2: second);
    }

    fn from_raw(raw: Raw<'_>) -> Decoded<Self> {
        proto_fields!(take raw, 1: first, 2: second);
        Ok((first, second))
    }
}

impl<T: Proto> Field for T {
    fn put_all(&self, number: u32, out: &mut Vec<u8>) {
        self.put_as(number, out);
    }

    fn merge(found: &mut Option<Self>, raw: Raw<'_>) -> Decoded<()> {
        *found = Some(T::from_raw(raw)?);
        Ok(())
    }

    fn finish(found: Option<Self>, name: &'static str) -> Decoded<Self> {
        found.or_else(T::absent).ok_or(DecodeError::Missing(name))
    }
}

impl<T: Proto> Field for Option<T> {
    fn put_all(&self, number: u32, out: &mut Vec<u8>) {
        if let Some(value) = self {
            value.put_as(number, out);
        }
    }

    fn merge(found: &mut Option<Self>, raw: Raw<'_>) -> Decoded<()> {
        *found = Some(Some(T::from_raw(raw)?));
        Ok(())
    }

    fn finish(found: Option<Self>, _: &'static str) -> Decoded<Self> {
        Ok(found.flatten())
    }
}

impl<T: Proto> Field for Vec<T> {
    fn put_all(&self, number: u32, out: &mut Vec<u8>) {
        for item in self {
            item.put_as(number, out);
        }
    }

    fn merge(found: &mut Option<Self>, raw: Raw<'_>) -> Decoded<()> {
        found.get_or_insert_default().push(T::from_raw(raw)?);
        Ok(())
    }

    fn finish(found: Option<Self>, _: &'static str) -> Decoded<Self> {
        Ok(found.unwrap_or_default())
    }
}

/// An optional list is a message around the list, so that an empty list differs from none.
impl<T: Proto> Field for Option<Vec<T>> {
    fn put_all(&self, number: u32, out: &mut Vec<u8>) {
        if let Some(items) = self {
            proto_fields!(put out, number, 1: items);
        }
    }

    fn merge(found: &mut Option<Self>, raw: Raw<'_>) -> Decoded<()> {
        proto_fields!(take raw, 1: items);
        *found = Some(Some(items));
        Ok(())
    }

    fn finish(found: Option<Self>, _: &'static str) -> Decoded<Self> {
        Ok(found.flatten())
    }
}
