//! Extracts a key and a timestamp from a line of JSON without deserializing the other fields.

use crate::units;
use serde::de::{DeserializeSeed, Deserializer, Error as _, IgnoredAny, MapAccess, Visitor};
use serde_json::Value;
use std::fmt;

/// Names of the top-level fields to extract.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fields {
    pub(crate) key: Option<String>,
    pub(crate) time: Option<String>,
}

/// The values extracted from a line.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Found {
    /// The key's bytes: text without its quotes, anything else as JSON. `None` if it is `null`.
    pub(crate) key: Option<Vec<u8>>,
    /// The timestamp, in ms since 1970.
    pub(crate) time_ms: Option<i64>,
}

impl Fields {
    /// Whether no field is requested, so that lines need no parsing.
    pub(crate) fn is_empty(&self) -> bool {
        self.key.is_none() && self.time.is_none()
    }

    /// Extracts the fields from one line. Fails if a requested field is missing.
    pub(crate) fn find(&self, line: &[u8]) -> Result<Found, String> {
        let mut json = serde_json::Deserializer::from_slice(line);
        let (key, time) = FieldVisitor(self).deserialize(&mut json).map_err(|e| e.to_string())?;
        json.end().map_err(|e| e.to_string())?;
        Ok(Found { key: key.flatten(), time_ms: time })
    }
}

struct FieldVisitor<'a>(&'a Fields);

type Extracted = (Option<Option<Vec<u8>>>, Option<i64>);

impl<'de> DeserializeSeed<'de> for FieldVisitor<'_> {
    type Value = Extracted;
    fn deserialize<D: Deserializer<'de>>(self, d: D) -> Result<Extracted, D::Error> {
        d.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for FieldVisitor<'_> {
    type Value = Extracted;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Extracted, A::Error> {
        let Fields { key: want_key, time: want_time } = self.0;
        let (mut key, mut time) = (None, None);
        while let Some(name) = map.next_key::<std::borrow::Cow<'_, str>>()? {
            let (is_key, is_time) =
                (want_key.as_deref() == Some(&*name), want_time.as_deref() == Some(&*name));
            if !is_key && !is_time {
                map.next_value::<IgnoredAny>()?;
                continue;
            }
            let value: Value = map.next_value()?;
            if is_time {
                time = Some(time_ms(&value).map_err(A::Error::custom)?);
            }
            if is_key {
                key = Some(key_bytes(value));
            }
        }
        let missing = |name: &String| A::Error::custom(format!("there is no field `{name}`"));
        if let (Some(name), None) = (want_key, &key) {
            return Err(missing(name));
        }
        if let (Some(name), None) = (want_time, time) {
            return Err(missing(name));
        }
        Ok((key, time))
    }
}

fn key_bytes(value: Value) -> Option<Vec<u8>> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.into_bytes()),
        other => Some(other.to_string().into_bytes()),
    }
}

fn time_ms(value: &Value) -> Result<i64, String> {
    let ms = match value {
        Value::Number(n) => n.as_i64(),
        Value::String(text) => units::time(text),
        _ => None,
    };
    ms.ok_or_else(|| {
        format!(
            "{value} is not a valid time: give ms since 1970, or text such as 2026-01-31T12:00:00Z"
        )
    })
}
