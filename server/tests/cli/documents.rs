//! `millpond import` and `millpond export` against a real server.

use super::served::at;
use crate::harness::Node;
use serde_json::{Value, json};
use std::fs;

/// Canonical Extended JSON with the types that other formats lose.
const CANONICAL: &str = concat!(
    r#"{"_id":{"$numberInt":"1"},"long":{"$numberLong":"1"},"zero":{"$numberDouble":"-0.0"},"#,
    r#""at":{"$timestamp":{"t":0,"i":0}},"price":{"$numberDecimal":"1.50"}}"#,
    "\n",
    r#"{"_id":{"$oid":"6766c1f0a1b2c3d4e5f60718"},"day":{"$date":{"$numberLong":"-1"}},"#,
    r#""list":[null,{"$binary":{"base64":"AAE=","subType":"80"}},{"text":"é\n"}]}"#,
    "\n"
);

#[test]
fn exported_documents_are_imported_unchanged() {
    let (node, dir) = (Node::start(), tempfile::tempdir().expect("a directory"));
    let at = at(&node);
    at.run_with(&["import", "a.source"], CANONICAL).ok();
    for (name, options) in [
        ("lines.json.gz", &["--json-format", "canonical"][..]),
        ("array.json", &["--json-format", "canonical", "--json-array"]),
        ("dump.bson.zst", &[]),
    ] {
        let file = dir.path().join(name).display().to_string();
        let exported = at.json(&[&["export", "a.source", "--output", &file], options].concat());
        assert_eq!(exported[0]["documents"], 2, "{name}");
        assert_eq!(at.json(&["import", "a.copy", &file, "--drop"])[0]["inserted"], 2, "{name}");
        let copy = at.run(&["export", "a.copy", "--json-format", "canonical"]).ok();
        assert_eq!(copy.out, CANONICAL, "{name}");
    }
    assert_eq!(at.run_with(&["import", "a.copy", "--drop"], "no,json\n").code, 1);
    assert_eq!(at.run(&["export", "a.copy"]).ok().json().len(), 2, "nothing was dropped");
    assert_eq!(at.run(&["export", "a.missing"]).code, 1);
}

#[test]
fn history_lists_the_versions_of_one_document() {
    let node = Node::start();
    let at = at(&node);
    at.run_with(&["import", "a.b"], "{\"_id\":1,\"n\":1}\n{\"_id\":\"1\"}").ok();
    at.run_with(&["import", "a.b", "--mode", "upsert"], "{\"_id\":1,\"n\":2}").ok();
    for format in ["json", "bson", "debezium"] {
        at.run(&["topic", "alter", "a.b", "--set", &format!("documents.format={format}")]).ok();
        let versions =
            at.json(&["history", "a.b", "1"]).into_iter().map(|it| it["document"].clone());
        assert!(versions.eq([1, 2].map(|n| json!({"_id": 1, "n": n}))), "{format}");
    }
    assert_eq!(at.run(&["history", "a.b", "2"]).code, 1);
    assert_eq!(at.run(&["export", "a.b", "--at", "1h"]).ok().out, "");
}

#[test]
fn dump_keeps_options_and_indexes() {
    let (node, dir) = (Node::start(), tempfile::tempdir().expect("a directory"));
    let at = at(&node);
    let path = |name: &str| dir.path().join(name).display().to_string();
    let index = json!({"key": {"email": 1}, "name": "by_email", "unique": true});
    let metadata = json!({"options": {"collation": {"locale": "de"}}, "indexes": [index]});
    fs::write(path("old.metadata.json"), metadata.to_string()).expect("written");
    fs::write(path("old.bson"), "").expect("written");
    at.run(&["import", "a.old", &path("old.bson")]).ok();
    at.run_with(&["import", "a.old"], r#"{"email": "x"}"#).ok();
    at.run(&["export", "a.old", "--output", &path("new.bson")]).ok();
    let written = fs::read(path("new.metadata.json")).expect("beside the dump");
    let written: Value = serde_json::from_slice(&written).expect("JSON");
    assert_eq!(written["options"]["collation"]["locale"], "de");
    at.run(&["import", "a.new", &path("new.bson")]).ok();
    let refused = at.run_with(&["import", "a.new"], r#"{"email": "x"}"#);
    assert!(refused.err.contains("E11000"), "{refused:?}");
}

#[test]
fn dump_keeps_sharding_and_vector_indexes() {
    let (node, dir) = (Node::start(), tempfile::tempdir().expect("a directory"));
    let at = at(&node);
    let path = |name: &str| dir.path().join(name).display().to_string();
    let vector = json!({"type": "vector", "path": "v", "numDimensions": 2, "similarity": "cosine"});
    let metadata = json!({
        "sharding": {"key": {"_id": "hashed"}, "numInitialChunks": 3},
        "searchIndexes": [{"name": "near", "type": "vectorSearch", "definition": {"fields": [vector]}}],
    });
    fs::write(path("old.metadata.json"), metadata.to_string()).expect("written");
    fs::write(path("old.bson"), "").expect("written");
    at.run(&["import", "a.old", &path("old.bson")]).ok();
    at.run(&["export", "a.old", "--output", &path("new.bson")]).ok();
    at.run(&["import", "a.new", &path("new.bson")]).ok();
    at.run(&["export", "a.new", "--output", &path("last.bson")]).ok();
    let written = fs::read(path("last.metadata.json")).expect("beside the dump");
    let written: Value = serde_json::from_slice(&written).expect("JSON");
    assert_eq!(written["sharding"]["numInitialChunks"]["$numberInt"], "3");
    assert_eq!(written["searchIndexes"][0]["name"], "near");
}

#[test]
fn import_reports_bad_lines_and_writes_the_others() {
    let node = Node::start();
    let at = at(&node);
    let input = "{\"_id\":1}\n{\"_id\":1}\n{\"_id\"\n{\"_id\":4}\n";
    let imported = at.run_with(&["import", "a.all", "--json"], input);
    let summary = &imported.json()[0];
    assert_eq!(
        (imported.code, &summary["documents"], &summary["failed"]),
        (1, &json!(2), &json!(2))
    );
    assert!(imported.err.contains("line 2 of") && imported.err.contains("line 3 of"));
    assert_eq!(at.run_with(&["import", "a.first", "--stop-on-error"], input).code, 1);
    assert_eq!(at.run(&["export", "a.first"]).ok().out, "{\"_id\":1}\n");

    let refused = at.run_with(&["produce", "a.all"], "record\n");
    assert!(refused.err.contains("0 of 1 records were acknowledged"), "{refused:?}");
    let fixed = at.run(&["topic", "alter", "a.all", "--set", "retention.ms=1000"]);
    assert!(fixed.err.contains("documents.history.ms"), "{fixed:?}");
    let missing = at.run(&["topic", "alter", "a.missing", "--set", "documents.format=bson"]);
    assert!(missing.err.contains("createCollection"), "{missing:?}");
}

#[test]
fn csv_is_merged_replaced_and_queried() {
    let node = Node::start();
    let at = at(&node);
    let import = |options: &[&str], input| {
        at.run_with(&[&["import", "a.users", "--format", "csv"], options].concat(), input).ok();
    };
    import(&[], "name,age,home.zip\nann,30,01067\nbob,40,x\n\"c,d\",50,y\ned,1,z\n");
    import(&["--mode", "merge", "--upsert-fields", "name"], "name,age\nann,7\nann,31\nfay,60\n");
    import(&["--upsert-fields", "name", "--fields", "name,age"], "bob,41\n");
    let export = ["export", "a.users", "--format", "csv", "--fields", "name,age,home.zip"];
    let query = ["--query", r#"{"age":{"$gt":1}}"#, "--sort", r#"{"age":1}"#, "--limit", "3"];
    assert_eq!(
        at.run(&[&export[..], &query].concat()).ok().out,
        "name,age,home.zip\nann,31,01067\nbob,41,\n\"c,d\",50,y\n"
    );
}
