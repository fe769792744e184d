use super::*;
use millpond_bson::json::{Mode, to_string};
use std::io::{BufReader, Cursor};

/// Returns a line for each entry and for the final error, which must not depend on the buffering.
fn decode(format: Format, input: impl AsRef<[u8]>) -> Vec<String> {
    let [whole, in_pieces] = [4096, 3].map(|capacity| {
        let source: Reader =
            BufReader::with_capacity(capacity, Box::new(Cursor::new(input.as_ref().to_vec())));
        let mut lines = Vec::new();
        let ended = read_batches(source, format, csv::Options::default(), |batch| {
            lines.extend(batch.iter().map(|Entry { place, document }| match document {
                Ok(document) => format!("{place} {}", to_string(document, Mode::Relaxed)),
                Err(_) => format!("{place} is bad"),
            }));
            true
        });
        lines.extend(ended.err().map(|error| error.to_string()));
        lines
    });
    assert_eq!(whole, in_pieces);
    whole
}

#[test]
fn bad_json_line_does_not_affect_the_next() {
    assert_eq!(
        decode(Format::Json, "\u{feff}{\"a\":1}\r\n\n{\"a\":\n[1]\n{\"a\":2}"),
        [r#"line 1 {"a":1}"#, "line 3 is bad", "line 4 is bad", r#"line 5 {"a":2}"#]
    );
}

#[test]
fn json_arrays_and_indented_documents_are_split_at_brackets() {
    assert_eq!(
        decode(Format::Json, "[{\"a\":\"]\\\"}\"}, 7,\n{\"b\":[{}]}]"),
        [
            r#"document 1 in line 1 {"a":"]\"}"}"#,
            "document 2 in line 1 is bad",
            r#"document 3 in line 2 {"b":[{}]}"#
        ]
    );
    assert_eq!(
        decode(Format::Json, "{\n \"a\": 1\n}\n{\n \"a\": 2\n}}"),
        [r#"line 1 {"a":1}"#, r#"line 4 {"a":2}"#, "line 6 is bad"]
    );
    assert_eq!(decode(Format::Json, "[{}")[1], "line 1: the array does not end");
    assert!(decode(Format::Json, " [ ]\n").is_empty());
}

#[test]
fn csv_has_quotes_nested_fields_and_types() {
    let input = "a.x,b,a.y.string()\r\n1,\"p,\"\"q\"\"\n\nr\",2\r\n\n1,2\n\"1\"x,2,3\n,5\",\n\"";
    assert_eq!(
        decode(Format::Csv, input),
        [
            r#"line 2 {"a":{"x":1,"y":"2"},"b":"p,\"q\"\n\nr"}"#,
            "line 6 is bad",
            "line 7 is bad",
            r#"line 8 {"a":{"x":"","y":""},"b":"5\""}"#,
            "line 9: a quoted cell does not end"
        ]
    );
    for header in ["a,a", "a,a.b", "a.b,a", "a,", "a..b", "a.text()"] {
        assert!(decode(Format::Csv, header)[0].starts_with("column "), "{header}");
    }
}

#[test]
fn csv_cell_becomes_a_number_only_without_loss() {
    let value = |header: &str, cell: &str| {
        let line = decode(Format::Csv, format!("{header}\n{cell}")).remove(0);
        line["line 2 {\"a\":".len()..line.len() - 1].to_owned()
    };
    for cell in ["0", "-7", "5000000000", "0.5", "-1.0", "true"] {
        assert_eq!(value("a", cell), cell);
    }
    for cell in ["007", "+49", "99999999999999999999", "1e999", "nan", "-", ".", "1.2.3"] {
        assert_eq!(value("a", cell), format!("\"{cell}\""));
    }
    for cell in ["1970-01-02", "1970-01-02T01:00:00+01:00"] {
        assert_eq!(value("a.date()", cell), r#"{"$date":"1970-01-02T00:00:00Z"}"#);
    }
}

#[test]
fn damaged_dump_is_reported_with_the_number_of_the_document() {
    let (empty, invalid) = ([5, 0, 0, 0, 0], [5, 0, 0, 0, 1]);
    assert_eq!(
        decode(Format::Bson, [&empty[..], &invalid, &empty[..4]].concat()),
        ["document 1 {}", "document 2 is bad", "document 3: the dump is truncated"]
    );
    assert_eq!(decode(Format::Bson, [0; 4]), ["document 1: 0 is not the length of a document"]);
}
