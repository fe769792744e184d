//! The objects that stand for types which JSON lacks, such as `{"$oid": ".."}`.

use base64::{Engine, prelude::BASE64_STANDARD};
use jiff::{civil, fmt::temporal::Pieces};

use crate::{
    Document, Timestamp, Value, ValueRef, element::SUBTYPE_OLD_BINARY, object_id::parse_hex,
};

/// Returns the value that a parsed object stands for, or `None` if it is a malformed wrapper.
pub(super) fn unwrap(object: Document) -> Option<Value> {
    for (name, value) in &object {
        let unwrapped = match name.as_bytes() {
            b"$oid" => Value::ObjectId(value.as_str()?.parse().ok()?),
            b"$numberInt" => Value::Int32(value.as_str()?.parse().ok()?),
            b"$numberLong" => Value::Int64(value.as_str()?.parse().ok()?),
            b"$numberDouble" => Value::Double(value.as_str()?.parse().ok()?),
            b"$numberDecimal" => Value::Decimal128(value.as_str()?.parse().ok()?),
            b"$symbol" => Value::Symbol(value.as_string()?.into()),
            b"$code" if object.contains_key("$scope") => return code_with_scope((&object).into()),
            b"$code" => Value::Code(value.as_string()?.into()),
            b"$date" => Value::DateTime(date(value)?),
            b"$binary" => binary(value)?,
            b"$uuid" => uuid(value.as_str()?)?,
            b"$timestamp" => timestamp(value)?,
            b"$regularExpression" => regex(value)?,
            b"$dbPointer" => db_pointer(value)?,
            b"$undefined" => value.as_bool()?.then_some(Value::Undefined)?,
            b"$minKey" => (value.as_i32()? == 1).then_some(Value::MinKey)?,
            b"$maxKey" => (value.as_i32()? == 1).then_some(Value::MaxKey)?,
            _ => continue,
        };
        return (object.len() == 1).then_some(unwrapped);
    }
    Some(object.into())
}

/// Returns the values of a document that has exactly these two fields.
fn pair<'a>(value: ValueRef<'a>, first: &str, second: &str) -> Option<[ValueRef<'a>; 2]> {
    let document = value.as_document().filter(|document| document.len() == 2)?;
    Some([document.get(first)?, document.get(second)?])
}

fn code_with_scope(value: ValueRef<'_>) -> Option<Value> {
    let [code, scope] = pair(value, "$code", "$scope")?;
    Some(ValueRef::CodeWithScope { code: &code.as_string()?, scope: scope.as_document()? }.into())
}

/// Accepts RFC 3339 and, as older tools write it, a plain number of milliseconds.
fn date(value: ValueRef<'_>) -> Option<i64> {
    let Some(text) = value.as_str() else { return value.as_i64() };
    // A `jiff::Timestamp` ends a day before the year 10000.
    let pieces = Pieces::parse(text).ok()?;
    let local = pieces.date().to_datetime(pieces.time()?);
    let local_ms = local.duration_since(civil::date(1970, 1, 1).into()).as_millis() as i64;
    Some(local_ms - i64::from(pieces.to_numeric_offset()?.seconds()) * 1000)
}

fn binary(value: ValueRef<'_>) -> Option<Value> {
    let [base64, subtype] = pair(value, "base64", "subType")?;
    let subtype = u8::from_str_radix(subtype.as_str()?, 16).ok()?;
    let mut bytes = BASE64_STANDARD.decode(base64.as_str()?).ok()?;
    if subtype == SUBTYPE_OLD_BINARY {
        bytes.splice(..0, i32::try_from(bytes.len()).ok()?.to_le_bytes());
    }
    Some(Value::Binary { subtype, bytes: bytes.into() })
}

fn uuid(text: &str) -> Option<Value> {
    let is_grouped = text.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    parse_hex(&text.replace('-', "")).filter(|_| is_grouped).map(Value::uuid)
}

fn timestamp(value: ValueRef<'_>) -> Option<Value> {
    let [seconds, increment] = pair(value, "t", "i")?.map(|part| part.as_i64()?.try_into().ok());
    Some(Timestamp { seconds: seconds?, increment: increment? }.into())
}

fn regex(value: ValueRef<'_>) -> Option<Value> {
    let parts = pair(value, "pattern", "options")?;
    let [pattern, options] = parts.map(|part| part.as_str().filter(|text| !text.contains('\0')));
    let mut options: Vec<char> = options?.chars().collect();
    options.sort_unstable();
    Some(Value::regex(pattern?, String::from_iter(options)))
}

fn db_pointer(value: ValueRef<'_>) -> Option<Value> {
    let [namespace, id] = pair(value, "$ref", "$id")?;
    Some(ValueRef::DbPointer { namespace: &namespace.as_string()?, id: id.as_object_id()? }.into())
}
