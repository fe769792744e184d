//! Examples of reading, writing, ordering and printing.

use std::cmp::Ordering;

use super::{decimal, hex};
use crate::{json::Mode, key::Direction, *};

#[test]
fn duplicate_names_and_invalid_utf8_are_kept() {
    let built = doc! { "b": 1, b"\xFF": StrRef::from(&b"a\xC3\0"[..]), "b": 2 };
    let read = Document::from_bytes(built.as_bytes().to_vec()).expect("valid");
    assert_eq!(read.iter().collect::<Document>(), built);
    assert_eq!(read.get("b"), Some(1.into()));
    assert_eq!(json::to_string(&read, Mode::Relaxed), r#"{"b":1,"�":"a�\u0000","b":2}"#);
    assert_eq!(
        json::to_string(&read, Mode::Normalized),
        r#"{"b":1,"\udcff":"a\udcc3\u0000","b":2}"#
    );
}

#[test]
fn owned_parts_share_the_buffer_until_detached() {
    let outer = doc! { "a": { "b": "text" } };
    let inner = outer.get("a").expect("a").to_value();
    let text = inner.as_document().and_then(|inner| inner.get("b")).expect("b").to_value();
    let is_shared = |text: &Value| {
        outer.as_bytes().as_ptr_range().contains(&text.as_str().expect("text").as_ptr())
    };
    assert!(is_shared(&text) && !is_shared(&text.detach()));
}

#[test]
fn builder_writes_in_place_what_the_macro_writes() {
    let mut builder = DocumentBuilder::after(vec![7; 3]);
    builder.append_all(&doc! { "a": None::<i32> }).append_some("none", None::<i32>);
    builder.array("b", |items| {
        items.push(vec![-1, 2]).document(|fields| {
            fields.append("c\0", "x");
        });
    });
    let expected = doc! { "a": null, "b": [[-1, 1 + 1], { "c\u{FFFD}": "x" }], };
    assert_eq!(builder.byte_len(), expected.byte_len());
    assert_eq!(builder.finish(), expected);
}

#[test]
fn documents_are_split_from_a_sequence() {
    let one = doc! { "a": 1 };
    let mut input = bytes::Bytes::from([one.as_bytes(), &one.as_bytes()[..7]].concat());
    assert_eq!(Document::split_from(&mut input), Ok(one));
    assert!(Document::split_from(&mut input).is_err());
    assert_eq!(input.len(), 7);
}

fn nested(depth: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    for level in (1..depth as i32).rev() {
        bytes.extend((5 + 8 * level).to_le_bytes());
        bytes.extend([3 + level as u8 % 2, b'0', 0]);
    }
    bytes.push(5);
    bytes.resize(8 * depth - 3, 0);
    bytes
}

#[test]
fn input_has_a_depth_limit() {
    let too_deep = Some(Error::TooDeep { depth_max: DEPTH_MAX });
    let deepest = Document::from_bytes(nested(DEPTH_MAX)).expect("valid");
    assert_eq!(json::parse_document(&json::to_string(&deepest, Mode::Relaxed)), Ok(deepest));
    assert_eq!(Document::from_bytes(nested(DEPTH_MAX + 1)).err(), too_deep);
    assert_eq!(json::parse(&"[".repeat(100_000)).err(), too_deep);
}

#[test]
fn built_values_of_any_depth_need_no_stack() {
    let [a, b] = [50_000, 50_002].map(|depth| Document::from_trusted(nested(depth)));
    assert_eq!(a.depth(), 50_000);
    assert!(compare(&a, &b).is_lt() && key::encode(&a) < key::encode(&b));
    assert!(json::to_string(&a, Mode::Relaxed).ends_with("]}]}"));
    assert_eq!(a.to_string().len(), 1024 + "...".len());
}

#[test]
fn values_are_in_bson_order() {
    let ascending = array![
        Value::MinKey, Value::Undefined, null, f64::NAN, -1, "", "a", "a\0", "b",
        {}, { "z": 2 }, { "z": 2, "a": 1 }, { "zz": 1 }, { "a": "" }, [], [1], [1, 1], [2],
        Value::binary(9, [9]), Value::binary(0, [0, 0]), ObjectId::default(), false, true,
        Value::DateTime(-1), Value::DateTime(0), Timestamp::from_bits(1),
        Timestamp::from_bits(u64::MAX), Value::regex("a", "i"), Value::MaxKey,
    ];
    for [a, b] in Vec::from_iter(ascending).array_windows() {
        assert!(compare(a, b).is_lt() && key::encode(a) < key::encode(b), "{a} < {b}");
    }
}

#[test]
fn key_format_is_stable() {
    for (value, expected) in [
        (value!(0), "2b"),
        (value!(127), "2dfe"),
        (value!(-128), "28feff"),
        (value!(1.5), "2d037ff0000000000000"),
        (value!(decimal("0.1")), "2c7f733333333333333040314dc6448d9338c15b0a00000000"),
        (value!("a\0"), "4061010100"),
        (value!(ObjectId::new(1, 2)), "60000000010000000000000002"),
        (value!(Value::binary(4, [7])), "58010407"),
        (value!(Value::DateTime(1)), "708000000000000001"),
        (value!({ "a": [null, true] }), "48506100501868010000"),
    ] {
        assert_eq!(hex(&key::encode(&value)), expected, "{value}");
    }
}

struct IgnoreCase;

impl Collator for IgnoreCase {
    fn compare(&self, a: &[u8], b: &[u8]) -> Ordering {
        a.to_ascii_lowercase().cmp(&b.to_ascii_lowercase())
    }

    fn write_sort_key(&self, text: &[u8], out: &mut Vec<u8>) {
        out.extend(text.to_ascii_lowercase());
    }
}

#[test]
fn collation_applies_to_nested_strings_but_not_to_names() {
    let key = |document: &Document| {
        let mut out = Vec::new();
        key::append_with(&mut out, document, Direction::Ascending, Some(&IgnoreCase));
        out
    };
    let a = doc! { "a": ["x"] };
    for (b, order) in [
        (doc! { "a": ["X"] }, Ordering::Equal),
        (doc! { "a": ["Y"] }, Ordering::Less),
        (doc! { "A": ["x"] }, Ordering::Greater),
    ] {
        assert_eq!(compare_with(&a, &b, Some(&IgnoreCase)), order);
        assert_eq!(key(&a).cmp(&key(&b)), order);
    }
}

#[test]
fn text_forms_are_as_documented() {
    let document = doc! { "a": [1, 2i64, 3.0], "b": {}, "c": Value::DateTime(951_782_400_050) };
    assert_eq!(document.to_string(), "{ a: [ 1, 2, 3.0 ], b: {}, c: new Date(951782400050) }");
    assert_eq!(
        json::to_string(&document, Mode::Relaxed),
        r#"{"a":[1,2,3.0],"b":{},"c":{"$date":"2000-02-29T00:00:00.050Z"}}"#
    );
    assert_eq!(json::to_string(2i64, Mode::Canonical), r#"{"$numberLong":"2"}"#);
}

#[test]
fn json_stops_at_its_limit() {
    for value in [value!("\0".repeat(999)), value!(vec![1; 9999]), Value::binary(0, [0; 9999])] {
        let mut out = vec![7];
        assert!(json::write(&mut out, value.view(), Mode::Relaxed, 1100).is_err());
        assert!(out == [7] && out.capacity() < 2400);
    }
}

#[test]
fn malformed_json_is_refused() {
    for text in ["", "[1,]", "[1 2]", "{a:1}", "1 1", "-", r#""\é""#, r#""\"#, r#"{"$oid":"1"}"#] {
        assert!(json::parse(text).is_err(), "{text}");
    }
}
