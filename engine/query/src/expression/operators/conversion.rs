//! `$convert` and its shorthands.

use millpond_bson::{Decimal128, Number, SUBTYPE_UUID, Type, Value, ValueRef};

use super::{binary::Format, date, date_parser};
use crate::{
    Error, Result,
    error::fail,
    expression::{
        format,
        syntax::{Signature, optional, required},
        tree::{Call, NULL, Outcome, outcome},
        writer::STRING_BYTES_MAX,
    },
};

pub(super) const CONVERT: Signature = Signature::new(
    9,
    9,
    &[
        required("input", 9),
        required("to", 9),
        optional("format"),
        optional("byteOrder"),
        optional("onNull"),
        optional("onError"),
    ],
);

/// Positions in [`CONVERT`].
const ON_NULL: usize = 4;
const ON_ERROR: usize = 5;

/// The deprecated binary subtype whose data starts with its own length.
const SUBTYPE_OLD_BINARY: u8 = 2;

struct Target {
    kind: Type,
    subtype: u8,
    format: Option<Format>,
    big_endian: bool,
}

/// Evaluates a shorthand such as `$toInt`. The only one for binary data is `$toUUID`.
pub(super) fn to(call: &Call<'_>, kind: Type) -> Outcome {
    let Some(input) = call.present(0)? else { return NULL };
    let format = Some(if kind == Type::Binary { Format::Uuid } else { Format::Auto });
    let target = Target { kind, subtype: SUBTYPE_UUID, format, big_endian: false };
    outcome(target.convert(call, &input)?.ok_or_else(|| failure(&input, kind))?)
}

pub(super) fn convert(call: &Call<'_>) -> Outcome {
    let to = call.value(1)?;
    let (kind, subtype) = match &to {
        Value::Document(to) if to.get("type").is_none_or(ValueRef::is_nullish) => {
            fail!(9, "'to' of $convert requires a type, found {to}")
        }
        Value::Document(to) => (to.get("type").unwrap_or_default(), to.get("subtype")),
        _ => (to.view(), None),
    };
    let kind = parse_type(kind)?;
    let Some(input) = call.present(0)? else {
        return if call.has(ON_NULL) { call.peek(ON_NULL) } else { NULL };
    };
    let Some(kind) = kind else { return NULL };
    let target = Target {
        kind,
        subtype: subtype.filter(|_| kind == Type::Binary).map_or(Ok(0), parse_subtype)?,
        format: parse_format(call)?,
        big_endian: is_big_endian(call)?,
    };
    match target.convert(call, &input)? {
        Some(value) => outcome(value),
        None if call.has(ON_ERROR) => call.peek(ON_ERROR),
        None => Err(failure(&input, kind)),
    }
}

fn failure(input: &Value, kind: Type) -> Error {
    Error::new(241, format!("cannot convert {input} from {} to {kind}", input.kind()))
}

fn parse_type(spec: ValueRef<'_>) -> Result<Option<Type>> {
    let (kind, code) = match (spec.as_str(), spec.as_i64()) {
        _ if spec.is_nullish() => return Ok(None),
        // A valid type to which nothing converts, like undefined.
        (Some("missing"), _) | (_, Some(0)) => return Ok(Some(Type::Undefined)),
        (Some(name), _) => (Type::from_name(name), 2),
        (_, number) => (number.and_then(Type::from_code), 9),
    };
    if kind.is_none() {
        fail!(code, "'to' of $convert must be the name or the number of a type, found {spec}");
    }
    Ok(kind)
}

fn parse_subtype(spec: ValueRef<'_>) -> Result<u8> {
    let code = match spec.as_i32() {
        Some(subtype @ (0..=9 | 128..=255)) => return Ok(subtype as u8),
        Some(_) => 4341107,
        None if spec.is_number() => 4341106,
        None => 4341108,
    };
    fail!(code, "{spec} is not a subtype of binary data")
}

fn parse_format(call: &Call<'_>) -> Result<Option<Format>> {
    let Some(name) = call.string(2, 4341114)? else { return Ok(None) };
    let expected = "the format base64, base64url, hex, utf8 or uuid";
    Format::parse(&name).map(Some).ok_or_else(|| call.requires(4341125, expected, &name.into()))
}

fn is_big_endian(call: &Call<'_>) -> Result<bool> {
    match call.string(3, 9130001)?.as_deref() {
        None | Some(b"little") => Ok(false),
        Some(b"big") => Ok(true),
        Some(_) => fail!(9130002, "'byteOrder' of $convert must be 'little' or 'big'"),
    }
}

impl Target {
    /// Returns `None` for the failures that `onError` catches.
    fn convert(&self, call: &Call<'_>, input: &Value) -> Result<Option<Value>> {
        call.context.charge(12)?;
        Ok(match (self.kind, input) {
            (Type::Bool, _) => Some(input.is_truthy().into()),
            (Type::String, Value::DateTime(date)) if call.has(ON_ERROR) => {
                format::iso_date(*date).ok().map(Value::String)
            }
            (Type::String, _) => self.to_string(input)?,
            (Type::Binary, _) => self.to_binary(input)?,
            (Type::DateTime, _) => to_date(input).map(Value::DateTime),
            (Type::ObjectId, Value::ObjectId(_)) => Some(input.clone()),
            (Type::ObjectId, _) => {
                input.as_str().and_then(|id| id.parse().ok()).map(Value::ObjectId)
            }
            _ => self.to_number(input),
        })
    }

    fn format(&self) -> Result<Format> {
        let message = "$convert between a string and binary data requires 'format'";
        self.format.ok_or_else(|| Error::new(4341115, message))
    }

    fn to_string(&self, input: &Value) -> Result<Option<Value>> {
        let text = match input {
            Value::String(_) => return Ok(Some(input.clone())),
            Value::DateTime(date) => return Ok(Some(format::iso_date(*date)?.into())),
            Value::Binary { subtype, bytes } => self.format()?.encode(*subtype, bytes),
            Value::Bool(value) => Some(value.to_string()),
            Value::ObjectId(id) => Some(id.to_string()),
            Value::Double(number) => Some(format::double(*number)),
            _ => input.as_number().map(|number| number.to_string()),
        };
        Ok(text.filter(|text| text.len() <= STRING_BYTES_MAX).map(Value::from))
    }

    fn to_binary(&self, input: &Value) -> Result<Option<Value>> {
        let bytes = match input {
            Value::Binary { subtype, .. } if *subtype == self.subtype => {
                return Ok(Some(input.clone()));
            }
            Value::String(text) => {
                let format = self.format()?;
                text.as_str().and_then(|text| format.decode(self.subtype, text))
            }
            Value::Int32(number) => Some(self.reorder(&number.to_le_bytes())),
            Value::Int64(number) => Some(self.reorder(&number.to_le_bytes())),
            Value::Double(number) => Some(self.reorder(&number.to_le_bytes())),
            _ => None,
        };
        Ok(bytes.map(|mut bytes| {
            if self.subtype == SUBTYPE_OLD_BINARY {
                bytes.splice(..0, (bytes.len() as i32).to_le_bytes());
            }
            Value::Binary { subtype: self.subtype, bytes: bytes.into() }
        }))
    }

    /// Converts between little endian and the requested byte order.
    fn reorder(&self, bytes: &[u8]) -> Vec<u8> {
        if self.big_endian { bytes.iter().rev().copied().collect() } else { bytes.to_vec() }
    }

    fn to_number(&self, input: &Value) -> Option<Value> {
        let number = match input {
            Value::Bool(value) => i32::from(*value).into(),
            Value::DateTime(date) if self.kind != Type::Int32 => (*date).into(),
            Value::String(text) => self.parse_number(text.as_str()?)?,
            Value::Binary { bytes, .. } => self.decode_number(&self.reorder(bytes))?,
            _ => input.as_number()?,
        };
        match self.kind {
            Type::Int32 => number.truncate_to_i64()?.try_into().ok().map(Value::Int32),
            Type::Int64 => number.truncate_to_i64().map(Value::Int64),
            Type::Decimal128 => Some(number.to_decimal().into()),
            Type::Double => {
                let double = number.to_f64();
                let fits = double.is_finite() == number.is_finite();
                (fits && (double == 0.0) == number.is_zero()).then(|| double.into())
            }
            _ => None,
        }
    }

    fn parse_number(&self, text: &str) -> Option<Number> {
        match self.kind {
            Type::Decimal128 => parse_decimal(text).map(Number::Decimal128),
            Type::Double => {
                parse_double(text).or_else(|| parse_hex_double(text)).map(Number::Double)
            }
            _ => text.parse().ok().map(Number::Int64),
        }
    }

    fn decode_number(&self, bytes: &[u8]) -> Option<Number> {
        match (self.kind, bytes.len()) {
            (Type::Double, 4) => Some(f64::from(f32::from_le_bytes(*bytes.first_chunk()?)).into()),
            (Type::Double, 8) => Some(f64::from_le_bytes(*bytes.first_chunk()?).into()),
            (Type::Int32, 1 | 2 | 4) | (Type::Int64, 1 | 2 | 4 | 8) => {
                let sign = -i64::from(bytes.last()? >> 7);
                Some(bytes.iter().rfold(sign, |sum, byte| sum << 8 | i64::from(*byte)).into())
            }
            _ => None,
        }
    }
}

/// Parses a double, unless it overflows or underflows.
fn parse_double(text: &str) -> Option<f64> {
    let number: f64 = text.parse().ok()?;
    let is_nonzero = text.split(['e', 'E']).next()?.contains(|digit| matches!(digit, '1'..='9'));
    (!is_nonzero || number.is_finite() && number != 0.0).then_some(number)
}

/// Parses C's hexadecimal notation, such as `-0x1.8p3`. MongoDB refuses only a leading `0x`.
fn parse_hex_double(text: &str) -> Option<f64> {
    let rest = ["0X", "+0x", "+0X", "-0x", "-0X"].iter().find_map(|it| text.strip_prefix(it))?;
    let (digits, exponent) = rest.split_once(['p', 'P']).unwrap_or((rest, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let mantissa = u128::from_str_radix(&[whole, fraction].concat(), 16).ok()?;
    let exponent = exponent.parse::<i32>().ok()?.checked_sub(4 * fraction.len() as i32)?;
    let number = mantissa as f64 * 2f64.powi(exponent);
    let is_valid = !digits.contains('+') && (number.is_normal() || mantissa == 0 && number == 0.0);
    is_valid.then_some(if text.starts_with('-') { -number } else { number })
}

/// Parses a decimal. Digits after the 34th are dropped, not rounded.
fn parse_decimal(text: &str) -> Option<Decimal128> {
    let mut bytes = text.as_bytes().to_vec();
    let mantissa = bytes.iter_mut().take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
    let digits = mantissa.filter(|byte| byte.is_ascii_digit()).skip_while(|byte| **byte == b'0');
    digits.skip(34).for_each(|digit| *digit = b'0');
    Decimal128::parse_rounded(str::from_utf8(&bytes).ok()?).ok()
}

fn to_date(input: &Value) -> Option<i64> {
    match input {
        Value::String(text) => date_parser::parse(text, None, None),
        Value::Int32(_) => None,
        _ => date::instant(input).or_else(|| input.as_number()?.truncate_to_i64()),
    }
}
