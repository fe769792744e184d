//! Describes the key, the value or a header of a record, whatever its bytes are.

use millpond_bson::{
    DocumentRef,
    json::{self, Mode},
};
use serde::{Serialize, de::IgnoredAny};
use std::fmt::Write;

/// Bytes in a row of a hex dump.
const ROW_BYTES: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Encoding {
    Null,
    Json,
    Text,
    /// The text is the document as relaxed Extended JSON.
    Bson,
    /// The text has the bytes in hex.
    Binary,
}

/// Bytes as text for people.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Payload {
    encoding: Encoding,
    /// The length of all the bytes.
    bytes: usize,
    text: String,
    /// Whether the text omits the end.
    is_cut: bool,
}

impl Payload {
    /// Describes the start of `bytes` in about `text_max` bytes. Binary data is one line.
    pub(super) fn preview(bytes: Option<&[u8]>, text_max: usize) -> Self {
        Self::new(bytes, text_max, |start| hex(start).trim_end().into())
    }

    /// Like [`Payload::preview`], with a hex dump of binary data.
    pub(super) fn detailed(bytes: Option<&[u8]>, text_max: usize) -> Self {
        Self::new(bytes, text_max, dump)
    }

    fn new(bytes: Option<&[u8]>, text_max: usize, of_binary: fn(&[u8]) -> String) -> Self {
        let Some(bytes) = bytes else {
            return Self { encoding: Encoding::Null, bytes: 0, text: String::new(), is_cut: false };
        };
        let is_plain = |text: &&str| text.bytes().all(|it| it >= b' ' || it.is_ascii_whitespace());
        let (encoding, text, shown) = if let Some(text) =
            str::from_utf8(bytes).ok().filter(is_plain)
        {
            let start = &text[..text.floor_char_boundary(text_max)];
            (if is_json(text) { Encoding::Json } else { Encoding::Text }, start.into(), start.len())
        } else if let Some(text) = bson_as_json(bytes, text_max) {
            (Encoding::Bson, text, bytes.len())
        } else {
            let shown = bytes.len().min(text_max / ROW_BYTES);
            (Encoding::Binary, of_binary(&bytes[..shown]), shown)
        };
        Self { encoding, bytes: bytes.len(), text, is_cut: shown < bytes.len() }
    }
}

fn is_json(text: &str) -> bool {
    text.trim_start().starts_with(['{', '[']) && serde_json::from_str::<IgnoredAny>(text).is_ok()
}

fn bson_as_json(bytes: &[u8], text_max: usize) -> Option<String> {
    let mut text = Vec::new();
    json::write(&mut text, DocumentRef::from_bytes(bytes).ok()?.into(), Mode::Relaxed, text_max)
        .ok()?;
    String::from_utf8(text).ok()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x} ")).collect()
}

/// Returns rows of an offset, the bytes in hex, and the bytes that are printable.
fn dump(bytes: &[u8]) -> String {
    let mut text = String::new();
    for (number, row) in bytes.chunks(ROW_BYTES).enumerate() {
        let printable =
            |byte: &u8| if (b' '..=b'~').contains(byte) { char::from(*byte) } else { '.' };
        let (offset, plain) = (number * ROW_BYTES, String::from_iter(row.iter().map(printable)));
        writeln!(text, "{offset:06x}  {:48} {plain}", hex(row)).expect("a string can grow");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use millpond_bson::doc;

    #[test]
    fn encodings_are_recognised_and_long_texts_are_cut_between_characters() {
        let (document, long) = (doc! {"a": 1}, "€".repeat(30));
        for (bytes, encoding, text) in [
            (&b"[1]"[..], Encoding::Json, "[1]"),
            (b"{not json", Encoding::Text, "{not json"),
            (b"a\xffb", Encoding::Binary, "61 ff 62"),
            (b"\0\0\0\x07", Encoding::Binary, "00 00 00 07"),
            (document.as_bytes(), Encoding::Bson, r#"{"a":1}"#),
            (long.as_bytes(), Encoding::Text, &long[..63]),
        ] {
            let payload = Payload::preview(Some(bytes), 64);
            assert_eq!((payload.encoding, payload.text.as_str()), (encoding, text));
            assert_eq!(payload.is_cut, bytes.len() > 64);
        }
    }
}
