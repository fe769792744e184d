//! The conditions of a search for records. Values are plain JSON here, whatever names they have.

use millpond_client::ConsumerRecord;
use serde::Deserialize;
use serde_json::{Value, value::RawValue};
use std::collections::BTreeMap;

/// The conditions on a record. An empty text is no condition.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Filter {
    /// The whole key. A key that is a JSON string also matches without its quotes.
    key: String,
    /// A part of the key, of the value or of a header, in any case.
    text: String,
    /// A dotted path in a JSON value, and what is there; empty for anything.
    field: String,
    equals: String,
    /// The first timestamp, and the one after the last, in milliseconds since 1970.
    pub(super) since: Option<i64>,
    pub(super) until: Option<i64>,
}

impl Filter {
    pub(super) fn matches(&self, record: &ConsumerRecord) -> bool {
        let (key, value) = (record.key().map(|it| &it[..]), record.value().map(|it| &it[..]));
        let in_headers = || {
            record
                .headers()
                .any(|it| self.is_in(&it.key) || it.value.is_some_and(|it| self.is_in(&it)))
        };
        (self.key.is_empty() || key.is_some_and(|key| self.is_key(key)))
            && (self.text.is_empty()
                || key.into_iter().chain(value).any(|it| self.is_in(it))
                || in_headers())
            && (self.field.is_empty() || value.is_some_and(|value| self.has_field(value)))
    }

    fn is_key(&self, key: &[u8]) -> bool {
        let unquoted = key.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
        [Some(key), unquoted].contains(&Some(self.key.as_bytes()))
    }

    fn is_in(&self, bytes: &[u8]) -> bool {
        let wanted = self.text.to_lowercase();
        let has = |text: &str| text.to_lowercase().contains(&wanted);
        // Many writers of JSON escape all characters beyond ASCII.
        let unescaped =
            || serde_json::from_slice::<Value>(bytes).is_ok_and(|it| has(&it.to_string()));
        has(&String::from_utf8_lossy(bytes)) || bytes.contains(&b'\\') && unescaped()
    }

    fn has_field(&self, value: &[u8]) -> bool {
        let mut found = Vec::from_iter(serde_json::from_slice::<&RawValue>(value));
        for name in self.field.split('.') {
            found = found.into_iter().flat_map(|parent| children(parent, name)).collect();
            if found.is_empty() {
                return false;
            }
        }
        let mut candidates = found.into_iter().flat_map(|it| items(it).into_iter().chain([it]));
        self.equals.is_empty() || candidates.any(|it| is_equal(unwrap_type(it).get(), &self.equals))
    }
}

fn items(value: &RawValue) -> Vec<&RawValue> {
    serde_json::from_str(value.get()).unwrap_or_default()
}

fn fields(value: &RawValue) -> BTreeMap<String, &RawValue> {
    serde_json::from_str(value.get()).unwrap_or_default()
}

/// Returns a field of an object. In an array, returns that position and that field of each object.
fn children<'a>(parent: &'a RawValue, name: &str) -> Vec<&'a RawValue> {
    let items = items(parent);
    let by_position = name.parse().ok().and_then(|position: usize| items.get(position).copied());
    let by_name = items.into_iter().chain([parent]).filter_map(|it| fields(it).remove(name));
    by_name.chain(by_position).collect()
}

/// Returns the content of a wrapper of Extended JSON, such as `{"$oid": ...}`, or else the value.
fn unwrap_type(value: &RawValue) -> &RawValue {
    match Vec::from_iter(fields(value)).as_slice() {
        [(name, inner)] if name.starts_with('$') => inner,
        _ => value,
    }
}

/// Whether `json` is `wanted`: as it is written, as a string, or as a number with a fraction.
fn is_equal(json: &str, wanted: &str) -> bool {
    let numbers = json.parse::<f64>().ok().zip(wanted.parse::<f64>().ok());
    json == wanted
        || serde_json::from_str::<String>(json).is_ok_and(|text| text == wanted)
        || (json.contains('.') || wanted.contains('.')) && numbers.is_some_and(|(a, b)| a == b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_matches_by_its_text_or_by_an_element() {
        let value = br#"{"a": {"b": 1.0, "c": "x", "tags": ["p", 7], "none": null}, "huge": 1e999,
            "bad": {"$date": "soon"}, "long": 12345678901234567890, "items": [{"sku": "A"}]}"#;
        let has = |field: &str, equals: &str| {
            Filter { field: field.into(), equals: equals.into(), ..<_>::default() }.has_field(value)
        };
        assert!(has("a.b", "1") && has("a.c", "x") && has("a.c", "\"x\"") && has("a.tags", "7"));
        assert!(has("a.none", "null") && has("a.c", "") && has("bad", "soon"));
        assert!(has("long", "12345678901234567890") && !has("long", "12345678901234567891"));
        assert!(has("items.sku", "A") && has("items.0.sku", "A") && !has("items.1.sku", "A"));
        assert!(!has("a.b", "2") && !has("b", "") && !has("a.tags", "q"));
    }

    #[test]
    fn text_matches_escaped_json() {
        let filter = Filter { text: "MÜLLER".into(), ..Filter::default() };
        assert!(filter.is_in(br#"{"name": "M\u00fcller"}"#) && !filter.is_in(b"Muller"));
    }
}
