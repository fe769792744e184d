//! A runner for the BSON corpus of MongoDB's driver specifications, which is not included.
#![expect(clippy::disallowed_methods, reason = "reads the files of the corpus")]

use std::{env, fs};

use serde_json::Value as Json;

use crate::{
    Decimal128, Document,
    json::{self, Mode},
};

fn unhex(text: &Json) -> Vec<u8> {
    let text = text.as_str().expect("text");
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).expect("hex"))
        .collect()
}

/// Removes the differences that the specification allows: spaces, escapes, the exponent's letter.
fn plain(text: &str) -> String {
    serde_json::from_str::<Json>(text).expect(text).to_string().replace("e+", "E+")
}

fn check_valid(case: &Json) {
    let document = Document::from_bytes(unhex(&case["canonical_bson"])).expect("valid");
    assert_eq!(document.iter().collect::<Document>(), document);
    for (name, mode) in [("canonical_extjson", Mode::Canonical), ("relaxed_extjson", Mode::Relaxed)]
    {
        let Some(text) = case[name].as_str() else { continue };
        assert_eq!(plain(&json::to_string(&document, mode)), plain(text));
        assert_eq!(plain(&json::to_string(&json::parse(text).expect(text), mode)), plain(text));
    }
    for name in ["canonical_extjson", "degenerate_extjson"] {
        if let Some(text) = case[name].as_str().filter(|_| case["lossy"] != true) {
            assert_eq!(json::parse_document(text).expect(text), document, "{text}");
        }
    }
    if let Some(bytes) = case.get("degenerate_bson") {
        Document::from_bytes(unhex(bytes)).expect("degenerate, but valid");
    }
}

#[test]
#[ignore = "needs BSON_CORPUS, the directory test/bson_corpus of pymongo's source"]
fn corpus_of_the_specification_passes() {
    let (mut count, mut accepted) = (0, Vec::new());
    for entry in fs::read_dir(env::var("BSON_CORPUS").expect("BSON_CORPUS")).expect("directory") {
        let bytes = fs::read(entry.expect("entry").path()).expect("file");
        let file: Json = serde_json::from_slice(&bytes).expect("JSON");
        let [valid, decode_errors, parse_errors] = ["valid", "decodeErrors", "parseErrors"]
            .map(|name| file[name].as_array().cloned().unwrap_or_default());
        count += valid.len() + decode_errors.len() + parse_errors.len();
        valid.iter().for_each(check_valid);
        let decodes = |case: &Json| Document::from_bytes(unhex(&case["bson"])).is_ok();
        let parses = |case: &Json| match case["string"].as_str().expect("text") {
            text if file["bson_type"] == "0x13" => text.parse::<Decimal128>().is_ok(),
            text => json::parse(text).is_ok(),
        };
        accepted.extend(decode_errors.into_iter().filter(decodes));
        accepted.extend(parse_errors.into_iter().filter(parses));
    }
    println!("{count} cases; {} invalid ones are accepted on purpose", accepted.len());
    // Invalid UTF-8 is kept, and a date may be a plain number.
    accepted.retain(|case| {
        !["UTF-8", "$date (number"].iter().any(|part| case.to_string().contains(part))
    });
    assert!(count > 0 && accepted.is_empty(), "{accepted:?}");
}
