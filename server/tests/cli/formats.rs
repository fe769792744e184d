//! `--output-format`.

use super::served::at;
use crate::harness::Node;

#[test]
fn results_are_printed_as_table_json_or_template() {
    let node = Node::start();
    let at = at(&node);
    at.run(&["topic", "create", "events"]).ok();
    at.run_with(&["produce", "events"], "a\nb\n").ok();
    let out = |args: &[&str]| at.run(args).ok().out;
    assert_eq!(out(&["topic", "list", "-o", "table"]), out(&["topic", "list"]));
    assert_eq!(out(&["-o", "json", "topic", "list"]), out(&["topic", "list", "--json"]));
    let ends = "template={{topic}} {{partitions.0.end_offset}}";
    assert_eq!(out(&["topic", "list", "-o", ends]), "events 2\n");
    let records = "--output-format=template={{offset}}:{{value}}";
    assert_eq!(out(&["consume", "events", "--from-beginning", "-n2", records]), "0:a\n1:b\n");
    assert_eq!(out(&["replay", "events", records]), "0:a\n1:b\n");

    let missing = at.run(&["topic", "list", "-o", "template={{nam}}"]);
    assert!(missing.code == 1 && missing.err.contains("no field `nam`"), "{missing:?}");
    assert_eq!(at.run(&["topic", "list", "-o", "yaml"]).code, 2);

    // Here `-o` names a file.
    let file = tempfile::NamedTempFile::new().expect("a file");
    out(&["replay", "events", "-o", &file.path().display().to_string()]);
    assert!(std::fs::read_to_string(file.path()).expect("written").contains(r#""value":"b""#));
}
