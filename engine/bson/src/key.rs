//! Keys: bytes that order as their values do in BSON order.
//!
//! Equal values have equal keys, whatever their numeric types, so a key cannot be decoded. No key
//! is a prefix of another, so keys can be joined, or followed by any bytes. A key starts with
//! neither 0x00 nor 0xFF. Keys are stored in logs and tables: the format must not change.
//!
//! ```text
//! key       = rank u8 | content                     integers are big-endian
//! text      = bytes | 00                            00 and 01 are written as 01 01 and 01 02
//! document  = (rank u8 | name text | key)* | 00
//! array     = key* | 00
//! number    = class u8 | magnitude                  the class replaces the rank
//!   NaN, 0        nothing
//!   below 1       real
//!   below 2^63    (integer << 1 | has fraction) in 1 to 8 bytes | real, if it has a fraction
//!   larger        real
//! real      = (largest double not above it << 1 | is inexact) u64 | decimal u128, if inexact
//! ```
//!
//! The magnitude of a negative number, and the whole of a descending key, are inverted.

use crate::{
    Collator, Number, Type, ValueRef,
    walk::{Step, Walk},
};

/// The end of a text, a document or an array.
const END: u8 = 0;
const ESCAPE: u8 = 1;

const CLASS_NAN: u8 = Type::Double.rank();
/// The classes of other numbers lie below and above this one, by their size.
const CLASS_ZERO: u8 = CLASS_NAN + 1 + SIZE_LARGE;
const SIZE_BELOW_ONE: u8 = 1;
const SIZE_LARGE: u8 = 10;

/// The direction in which keys order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Direction {
    /// Smaller values first.
    #[default]
    Ascending,
    /// Larger values first.
    Descending,
}

/// Returns the ascending key of `value`, without collation.
pub fn encode<'a>(value: impl Into<ValueRef<'a>>) -> Vec<u8> {
    let value = value.into();
    let text_bytes = if let ValueRef::String(text) = value { text.len() } else { 0 };
    let mut key = Vec::with_capacity(16 + text_bytes);
    append(&mut key, value);
    key
}

/// Appends the ascending key of `value`, without collation.
pub fn append<'a>(out: &mut Vec<u8>, value: impl Into<ValueRef<'a>>) {
    put_value(out, value.into(), None);
}

/// Appends the key of `value`. Strings at any depth are replaced by the sort keys of `collator`.
pub fn append_with<'a>(
    out: &mut Vec<u8>,
    value: impl Into<ValueRef<'a>>,
    direction: Direction,
    collator: Option<&dyn Collator>,
) {
    let start = out.len();
    put_value(out, value.into(), collator);
    if direction == Direction::Descending {
        invert(&mut out[start..]);
    }
}

/// Returns bounds that enclose exactly the ascending keys of all values with the rank of `kind`.
pub fn type_range(kind: Type) -> std::ops::Range<[u8; 1]> {
    let last = if kind.is_number() { CLASS_ZERO + SIZE_LARGE } else { kind.rank() };
    [kind.rank()]..[last + 1]
}

/// Returns the length of the key with which `bytes` begin; `None` if they begin with no whole key.
pub fn length(bytes: &[u8], direction: Direction) -> Option<usize> {
    let mask = if direction == Direction::Descending { 0xFF } else { 0 };
    let mut reader = Reader { bytes, mask, at: 0 };
    // For each document or array that has begun: whether its values have names.
    let mut open = Vec::new();
    loop {
        let mut rank = reader.byte()?;
        if rank == END {
            open.pop()?;
        } else {
            if open.last() == Some(&true) {
                rank = reader.text().and_then(|()| reader.byte())?;
            }
            reader.shallow(rank)?;
            let has_names = [Type::Document, Type::CodeWithScope].map(Type::rank).contains(&rank);
            open.extend((has_names || rank == Type::Array.rank()).then_some(has_names));
        }
        if open.is_empty() {
            return Some(reader.at);
        }
    }
}

/// A position in a key whose bytes are inverted by `mask`.
struct Reader<'a> {
    bytes: &'a [u8],
    mask: u8,
    at: usize,
}

impl Reader<'_> {
    fn byte(&mut self) -> Option<u8> {
        self.skip(1)
    }

    /// Passes at least one byte, and returns the last.
    fn skip(&mut self, count: usize) -> Option<u8> {
        self.at = self.at.checked_add(count)?;
        Some(self.bytes.get(self.at - 1)? ^ self.mask)
    }

    fn text(&mut self) -> Option<()> {
        while self.byte()? != END {}
        Some(())
    }

    /// Passes a length, that many bytes, and `more`.
    fn counted(&mut self, more: usize) -> Option<()> {
        let mut count = usize::from(self.byte()?);
        if count == 0xFF {
            count = (0..4).try_fold(0, |count, _| Some(count << 8 | usize::from(self.byte()?)))?;
        }
        self.skip(count + more).map(drop)
    }

    /// Passes what follows the rank of a value, without the values nested in it.
    fn shallow(&mut self, rank: u8) -> Option<()> {
        let is = |kinds: &[Type]| kinds.iter().any(|kind| kind.rank() == rank);
        match rank {
            _ if (CLASS_NAN + 1..=CLASS_ZERO + SIZE_LARGE).contains(&rank) => self.magnitude(rank),
            _ if is(&[Type::String, Type::Code, Type::CodeWithScope]) => self.text(),
            _ if is(&[Type::ObjectId]) => self.skip(12).map(drop),
            _ if is(&[Type::DateTime, Type::Timestamp]) => self.skip(8).map(drop),
            _ if is(&[Type::Bool]) => self.skip(1).map(drop),
            _ if is(&[Type::Binary]) => self.counted(1),
            _ if is(&[Type::DbPointer]) => self.counted(12),
            _ if is(&[Type::Regex]) => self.text().and_then(|()| self.text()),
            _ => Some(()),
        }
    }

    fn magnitude(&mut self, class: u8) -> Option<()> {
        let is_set = |last: u8| (last & 1 == 1) != (class < CLASS_ZERO);
        let has_real = match class.abs_diff(CLASS_ZERO) {
            0 => false,
            SIZE_BELOW_ONE | SIZE_LARGE => true,
            size => is_set(self.skip(usize::from(size - SIZE_BELOW_ONE))?),
        };
        if has_real && is_set(self.skip(8)?) {
            self.skip(16)?;
        }
        Some(())
    }
}

fn put_value(out: &mut Vec<u8>, value: ValueRef<'_>, collator: Option<&dyn Collator>) {
    if value.nested().is_none() {
        return put_shallow(out, value, collator);
    }
    for step in Walk::new(value) {
        match step {
            Step::End(_) => out.push(END),
            Step::Value(name, value) => {
                if let Some(name) = name {
                    out.push(value.kind().rank());
                    put_text(out, name);
                }
                put_shallow(out, value, collator);
            }
        }
    }
}

/// Appends a value without the values nested in it.
fn put_shallow(out: &mut Vec<u8>, value: ValueRef<'_>, collator: Option<&dyn Collator>) {
    if let Some(number) = value.as_number() {
        return put_number(out, number);
    }
    out.push(value.kind().rank());
    match value {
        ValueRef::String(text) | ValueRef::Symbol(text) => match collator {
            None => put_text(out, &text),
            Some(collator) => {
                let mut sort_key = Vec::new();
                collator.write_sort_key(&text, &mut sort_key);
                put_text(out, &sort_key);
            }
        },
        ValueRef::ObjectId(id) => out.extend_from_slice(&id.0),
        ValueRef::Bool(value) => out.push(value.into()),
        ValueRef::DateTime(ms) => out.extend_from_slice(&(ms ^ i64::MIN).to_be_bytes()),
        ValueRef::Timestamp(time) => out.extend_from_slice(&time.to_bits().to_be_bytes()),
        ValueRef::Code(code) => put_text(out, &code),
        ValueRef::CodeWithScope { code, .. } => put_text(out, code),
        ValueRef::Binary { subtype, bytes } => {
            put_length(out, bytes.len());
            out.push(subtype);
            out.extend_from_slice(bytes);
        }
        ValueRef::Regex { pattern, options } => {
            put_text(out, pattern);
            put_text(out, options);
        }
        ValueRef::DbPointer { namespace, id } => {
            put_length(out, namespace.len());
            out.extend_from_slice(namespace);
            out.extend_from_slice(&id.0);
        }
        _ => {}
    }
}

fn put_text(out: &mut Vec<u8>, mut text: &[u8]) {
    out.reserve(text.len() + 1);
    while let Some(at) = text.iter().position(|&byte| byte <= ESCAPE) {
        out.extend_from_slice(&text[..at]);
        out.extend_from_slice(&[ESCAPE, text[at] + 1]);
        text = &text[at + 1..];
    }
    out.extend_from_slice(text);
    out.push(END);
}

fn put_length(out: &mut Vec<u8>, len: usize) {
    out.push(len.min(0xFF) as u8);
    if len >= 0xFF {
        out.extend_from_slice(&(len as u32).to_be_bytes());
    }
}

fn put_number(out: &mut Vec<u8>, number: Number) {
    if number.is_nan() {
        return out.push(CLASS_NAN);
    }
    let class_at = out.len();
    out.push(CLASS_ZERO);
    let size = put_magnitude(out, number);
    if number.is_negative() {
        out[class_at] -= size;
        invert(&mut out[class_at + 1..]);
    } else {
        out[class_at] += size;
    }
}

/// Appends the absolute value, and returns the distance of its class from that of zero.
fn put_magnitude(out: &mut Vec<u8>, number: Number) -> u8 {
    let has_fraction = !number.is_integer();
    let size = match number.truncate_to_i64().and_then(i64::checked_abs) {
        None => SIZE_LARGE,
        Some(0) if has_fraction => SIZE_BELOW_ONE,
        Some(0) => 0,
        Some(integer) => {
            let word = (integer as u64) << 1 | u64::from(has_fraction);
            let bytes = &word.to_be_bytes()[word.leading_zeros() as usize / 8..];
            out.extend_from_slice(bytes);
            SIZE_BELOW_ONE + bytes.len() as u8
        }
    };
    if has_fraction || size == SIZE_LARGE {
        put_real(out, number);
    }
    size
}

fn put_real(out: &mut Vec<u8>, number: Number) {
    let nearest = number.to_f64().abs();
    if let Number::Decimal128(decimal) = number
        && let order = decimal.abs().compare_f64(nearest)
        && order.is_ne()
    {
        let below = if order.is_lt() { nearest.next_down() } else { nearest };
        out.extend_from_slice(&(below.to_bits() << 1 | 1).to_be_bytes());
        out.extend_from_slice(&decimal.ordered_magnitude().to_be_bytes());
    } else {
        out.extend_from_slice(&(nearest.to_bits() << 1).to_be_bytes());
    }
}

fn invert(bytes: &mut [u8]) {
    for byte in bytes {
        *byte = !*byte;
    }
}
