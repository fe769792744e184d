//! Fuzzes BSON validation, the readers behind it, and the parsers of JSON and decimals.
#![no_main]

use libfuzzer_sys::fuzz_target;
use millpond_bson::{
    Decimal128, Document, DocumentRef, Error, ValueRef, compare, doc,
    json::{self, Mode},
    key,
};

fn check_pair(a: ValueRef<'_>, b: ValueRef<'_>) {
    let (order, a_key, b_key) = (compare(a, b), key::encode(a), key::encode(b));
    assert_eq!(a_key.cmp(&b_key), order);
    assert_eq!(a_key.starts_with(&b_key), order.is_eq());
    if order.is_eq() {
        assert_eq!(json::to_string(a, Mode::Normalized), json::to_string(b, Mode::Normalized));
    }
    if let (Some(a), Some(b)) = (a.as_number(), b.as_number()) {
        assert_eq!((a + b, a * b, a.normalize()), (b + a, b * a, a));
        std::hint::black_box((a / b, a.checked_rem(b)));
    }
}

fn check_bytes(bytes: &[u8]) {
    // Readers must not panic even on bytes that were never validated.
    let document = DocumentRef::from_trusted(bytes);
    assert!(compare(document, document).is_eq());
    assert!(document.to_string().len() < 2048);
    assert!(key::encode(document).len() <= 2 * bytes.len() + 2);
    let text = json::to_string(document, Mode::Canonical);
    if DocumentRef::from_bytes(bytes).is_err() {
        return;
    }
    assert!(text.len() <= 14 * bytes.len());
    let copy: Document = document.iter().map(|(name, value)| (name, value.to_value())).collect();
    assert_eq!(copy.as_bytes(), bytes);
    for ((_, a), (_, b)) in document.iter().zip(document.iter().skip(1)) {
        check_pair(a, b);
    }
    check_text(&text);
}

fn check_text(text: &str) {
    if let Ok(value) = json::parse(text) {
        let checked = Document::from_bytes(doc! { "v": value }.into_bytes());
        assert!(matches!(checked, Ok(_) | Err(Error::TooDeep { .. })));
        match json::parse(&json::to_string(&value, Mode::Canonical)) {
            Ok(again) => assert!(compare(&again, &value).is_eq()),
            Err(error) => assert!(matches!(error, Error::TooDeep { .. })),
        }
    }
    if let Ok(number) = Decimal128::parse_rounded(text) {
        assert!(number.is_nan() || number.to_string().parse() == Ok(number));
    }
}

fuzz_target!(|data: &[u8]| {
    check_bytes(data);
    // The fuzzer rarely finds the right outer length.
    check_bytes(&[&(data.len() as u32 + 5).to_le_bytes(), data, &[0]].concat());
    check_text(&String::from_utf8_lossy(data));
});
