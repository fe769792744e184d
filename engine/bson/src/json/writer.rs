//! BSON to JSON in one pass, without white space.

use std::io::Write;

use base64::{Engine, prelude::BASE64_STANDARD};
use jiff::{SignedDuration, civil};

use crate::{
    Error, ObjectId, Type, ValueRef,
    element::SUBTYPE_OLD_BINARY,
    walk::{Step, Walk},
};

/// The start of the year 10000, from which dates are written as numbers.
const DATE_TEXT_END_MS: i64 = 253_402_300_800_000;

/// The form of the JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Plain numbers and readable dates. Invalid UTF-8 becomes U+FFFD.
    Relaxed,
    /// Every number with its type. Invalid UTF-8 becomes U+FFFD.
    Canonical,
    /// As `Relaxed`, but values that are equal in BSON order have the same text: `1.0` is `1`, and
    /// a symbol is a string. Strings stay distinct: an invalid byte `XX` becomes `\udcXX`.
    Normalized,
}

/// Returns the JSON of `value`, which can be 14 times as long as its BSON.
pub fn to_string<'a>(value: impl Into<ValueRef<'a>>, mode: Mode) -> String {
    let mut out = Vec::new();
    write(&mut out, value.into(), mode, usize::MAX).expect("there is no limit");
    String::from_utf8(out).expect("the writer replaces invalid UTF-8")
}

/// Appends the JSON of `value` to `out`.
///
/// # Errors
/// The JSON is longer than `bytes_max`. Writing stops near the limit, and `out` is restored.
pub fn write(
    out: &mut Vec<u8>,
    value: ValueRef<'_>,
    mode: Mode,
    bytes_max: usize,
) -> Result<(), Error> {
    let start = out.len();
    Writer { out, mode, end: start.saturating_add(bytes_max) }.value(value).map_err(|Full| {
        out.truncate(start);
        Error::TooLong { bytes_max }
    })
}

/// The output would exceed its limit.
struct Full;

struct Writer<'a> {
    out: &'a mut Vec<u8>,
    mode: Mode,
    /// The largest allowed length of `out`.
    end: usize,
}

impl Writer<'_> {
    fn value(&mut self, value: ValueRef<'_>) -> Result<(), Full> {
        let mut is_first = true;
        for step in Walk::new(value) {
            match step {
                Step::Value(name, value) => {
                    if !is_first {
                        self.raw(",");
                    }
                    if let Some(name) = name {
                        self.string(name)?.raw(":");
                    }
                    self.shallow(if self.mode == Mode::Normalized {
                        normalize(value)
                    } else {
                        value
                    })?;
                    is_first = value.nested().is_some();
                }
                Step::End(kind) => {
                    match kind {
                        Type::Array => self.raw("]"),
                        Type::CodeWithScope => self.raw("}}"),
                        _ => self.raw("}"),
                    };
                    is_first = false;
                }
            }
            self.check_room(0)?;
        }
        Ok(())
    }

    /// Writes a scalar, or the start of a container.
    #[inline]
    fn shallow(&mut self, value: ValueRef<'_>) -> Result<&mut Self, Full> {
        let plain = self.mode != Mode::Canonical;
        Ok(match value {
            ValueRef::String(text) => self.string(&text)?,
            ValueRef::Document(_) => self.raw("{"),
            ValueRef::Array(_) => self.raw("["),
            ValueRef::Null => self.raw("null"),
            ValueRef::Bool(value) => self.raw(if value { "true" } else { "false" }),
            ValueRef::Int32(value) if plain => self.integer(value),
            ValueRef::Int64(value) if plain => self.integer(value),
            ValueRef::Double(value) if plain && value.is_finite() => self.double(value),
            ValueRef::Int32(value) => self.raw(r#"{"$numberInt":""#).integer(value).raw("\"}"),
            ValueRef::Int64(value) => self.long(value),
            ValueRef::Double(value) => self.raw(r#"{"$numberDouble":""#).double(value).raw("\"}"),
            ValueRef::Decimal128(value) => {
                write!(self.out, r#"{{"$numberDecimal":"{value}"}}"#)
                    .expect("a Vec accepts all bytes");
                self
            }
            ValueRef::ObjectId(id) => self.object_id(id),
            ValueRef::DateTime(ms @ 0..DATE_TEXT_END_MS) if plain => {
                self.raw(r#"{"$date":""#).date(ms).raw("\"}")
            }
            ValueRef::DateTime(ms) => self.raw(r#"{"$date":"#).long(ms).raw("}"),
            ValueRef::Timestamp(time) => {
                self.raw(r#"{"$timestamp":{"t":"#).integer(time.seconds);
                self.raw(r#","i":"#).integer(time.increment).raw("}}")
            }
            ValueRef::Binary { subtype, bytes } => self.binary(subtype, bytes)?,
            ValueRef::Regex { pattern, options } => {
                self.raw(r#"{"$regularExpression":{"pattern":"#).string(pattern)?;
                self.raw(r#","options":"#).string(options)?.raw("}}")
            }
            ValueRef::DbPointer { namespace, id } => {
                self.raw(r#"{"$dbPointer":{"$ref":"#).string(namespace)?;
                self.raw(r#","$id":"#).object_id(id).raw("}}")
            }
            ValueRef::Symbol(text) => self.raw(r#"{"$symbol":"#).string(&text)?.raw("}"),
            ValueRef::Code(code) => self.raw(r#"{"$code":"#).string(&code)?.raw("}"),
            ValueRef::CodeWithScope { code, .. } => {
                self.raw(r#"{"$code":"#).string(code)?.raw(r#","$scope":{"#)
            }
            ValueRef::Undefined => self.raw(r#"{"$undefined":true}"#),
            ValueRef::MinKey => self.raw(r#"{"$minKey":1}"#),
            ValueRef::MaxKey => self.raw(r#"{"$maxKey":1}"#),
        })
    }

    #[inline]
    fn check_room(&self, bytes: usize) -> Result<(), Full> {
        if self.out.len() + bytes <= self.end { Ok(()) } else { Err(Full) }
    }

    #[inline]
    fn raw(&mut self, text: &str) -> &mut Self {
        self.out.extend_from_slice(text.as_bytes());
        self
    }

    fn integer(&mut self, value: impl itoa::Integer) -> &mut Self {
        self.raw(itoa::Buffer::new().format(value))
    }

    fn long(&mut self, value: i64) -> &mut Self {
        self.raw(r#"{"$numberLong":""#).integer(value).raw("\"}")
    }

    fn double(&mut self, value: f64) -> &mut Self {
        match value {
            f64::INFINITY => self.raw("Infinity"),
            f64::NEG_INFINITY => self.raw("-Infinity"),
            _ if value.is_nan() => self.raw("NaN"),
            _ => {
                serde_json::to_writer(&mut *self.out, &value).expect("a Vec accepts all bytes");
                self
            }
        }
    }

    fn hex<const N: usize>(&mut self, bytes: [u8; N]) -> &mut Self {
        let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
        let digits = bytes.map(|byte| [digit(byte >> 4), digit(byte & 15)]);
        self.out.extend_from_slice(digits.as_flattened());
        self
    }

    fn object_id(&mut self, id: ObjectId) -> &mut Self {
        self.raw(r#"{"$oid":""#).hex(id.0).raw("\"}")
    }

    /// Writes the last `N` decimal digits of `value`.
    fn digits<const N: usize>(&mut self, value: impl Into<i16>) -> &mut Self {
        let (mut digits, mut rest) = ([0; N], value.into());
        for digit in digits.iter_mut().rev() {
            (*digit, rest) = (b'0' + (rest % 10) as u8, rest / 10);
        }
        self.out.extend_from_slice(&digits);
        self
    }

    fn date(&mut self, ms: i64) -> &mut Self {
        const EPOCH: civil::DateTime = civil::datetime(1970, 1, 1, 0, 0, 0, 0);
        let time = EPOCH.saturating_add(SignedDuration::from_millis(ms));
        self.digits::<4>(time.year()).raw("-").digits::<2>(time.month()).raw("-");
        self.digits::<2>(time.day()).raw("T").digits::<2>(time.hour()).raw(":");
        self.digits::<2>(time.minute()).raw(":").digits::<2>(time.second());
        if time.millisecond() != 0 {
            self.raw(".").digits::<3>(time.millisecond());
        }
        self.raw("Z")
    }

    fn binary(&mut self, subtype: u8, mut bytes: &[u8]) -> Result<&mut Self, Full> {
        if subtype == SUBTYPE_OLD_BINARY {
            bytes = bytes.get(4..).unwrap_or(bytes);
        }
        let len = bytes.len().div_ceil(3) * 4;
        self.raw(r#"{"$binary":{"base64":""#).check_room(len)?;
        let start = self.out.len();
        self.out.resize(start + len, 0);
        BASE64_STANDARD.encode_slice(bytes, &mut self.out[start..]).expect("the length is exact");
        Ok(self.raw(r#"","subType":""#).hex([subtype]).raw("\"}}"))
    }

    #[inline]
    fn string(&mut self, text: &[u8]) -> Result<&mut Self, Full> {
        self.raw("\"").check_room(text.len())?;
        // Without an early exit, the compiler vectorises this loop.
        if text.iter().fold(true, |plain, &byte| plain & byte.is_ascii() & !needs_escape(byte)) {
            self.out.extend_from_slice(text);
        } else if str::from_utf8(text).is_ok() {
            self.escaped(text)?;
        } else {
            self.invalid_utf8(text)?;
        }
        Ok(self.raw("\""))
    }

    fn escaped(&mut self, mut text: &[u8]) -> Result<(), Full> {
        loop {
            self.check_room(text.len())?;
            let (plain, rest) = text.split_at(unescaped_len(text));
            self.out.extend_from_slice(plain);
            let [byte, rest @ ..] = rest else { return Ok(()) };
            match byte {
                b'"' => self.raw("\\\""),
                b'\\' => self.raw("\\\\"),
                b'\n' => self.raw("\\n"),
                b'\r' => self.raw("\\r"),
                b'\t' => self.raw("\\t"),
                _ => self.raw("\\u00").hex([*byte]),
            };
            text = rest;
        }
    }

    #[cold]
    fn invalid_utf8(&mut self, text: &[u8]) -> Result<(), Full> {
        for chunk in text.utf8_chunks() {
            self.escaped(chunk.valid().as_bytes())?;
            if self.mode == Mode::Normalized {
                for &byte in chunk.invalid() {
                    self.raw("\\udc").hex([byte]);
                }
            } else if !chunk.invalid().is_empty() {
                self.raw("\u{FFFD}");
            }
        }
        Ok(())
    }
}

fn normalize(value: ValueRef<'_>) -> ValueRef<'_> {
    match value {
        ValueRef::Symbol(text) => ValueRef::String(text),
        _ => value.as_number().map_or(value, |number| number.normalize().into()),
    }
}

#[inline]
fn needs_escape(byte: u8) -> bool {
    (byte < b' ') | (byte == b'"') | (byte == b'\\')
}

/// Returns the number of bytes before the first one that needs an escape.
fn unescaped_len(text: &[u8]) -> usize {
    let is_plain = |chunk: &&[u8; 16]| !chunk.iter().fold(false, |any, &b| any | needs_escape(b));
    let skipped = 16 * text.as_chunks().0.iter().take_while(is_plain).count();
    skipped + text[skipped..].iter().take_while(|&&byte| !needs_escape(byte)).count()
}
