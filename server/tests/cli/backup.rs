//! The backup of a topic, as `docs/deploy.md` describes it.

use super::served::{Cli, at};
use crate::harness::{
    Node,
    command::{CommandOutput, MILLPOND, isolated},
};
use millpond_client::ProducerRecord;
use serde_json::{Value, json};
use std::fs;

const GUIDE: &str = include_str!("../../../docs/deploy.md");

/// Creates the topic `orders` with records that lines of text cannot hold.
async fn create_orders(node: &Node) {
    let settings = ["--set", "retention.ms=-1", "--set", "max.message.bytes=8000000"];
    at(node).run(&[&["topic", "create", "orders", "-p", "3"], &settings[..]].concat()).ok();
    let producer = node.client().await.producer().build().await.unwrap();
    // JSON needs six bytes for a zero byte, which makes this line longer than any batch.
    let zeros = vec![0; 3 << 20];
    let record = || ProducerRecord::to("orders");
    let records = [
        record().key("a").value("two\nlines\r"),
        record().key("a"),
        record().key("").value(""),
        record().key(b"\xff\n").value(b"\x0a\x03tea\x10\xc0"),
        record().value(r#"{"records":0}"#).header("h", "1").header("h", b"\xfe"),
        record().value(&zeros).header_or_null(b"\xff", None),
    ];
    for (number, record) in (0..).zip(records) {
        let record = record.partition(number % 2 * 2).timestamp_ms(9_000 - i64::from(number));
        producer.send(record).await.unwrap();
    }
    producer.close().await.unwrap();
}

/// Returns all fields of the records of a topic except its name, by partition.
fn records(at: &Cli, topic: &str) -> Vec<Value> {
    let mut all = at.json(&["replay", topic]);
    all.iter_mut().for_each(|record| record["topic"] = Value::Null);
    all.sort_by_key(|record| record["partition"].as_u64());
    all
}

#[tokio::test]
async fn guide_restores_a_topic_without_loss() {
    let node = Node::start();
    let (at, dir) = (at(&node), tempfile::tempdir().unwrap());
    create_orders(&node).await;
    at.run(&["topic", "alter", "orders", "--set", "message.timestamp.type=LogAppendTime"]).ok();
    let (_, section) = GUIDE.split_once("**A backup of a topic**").unwrap();
    let commands = section.split("```").nth(1).and_then(|it| it.strip_prefix("sh\n")).unwrap();
    let script = format!("millpond() {{ '{MILLPOND}' \"$@\"; }}\n{commands}");
    let mut shell = isolated("bash", &["-ec", &script]);
    CommandOutput::of(shell.current_dir(&dir).env("MILLPOND_SERVER", node.address())).ok();

    let original = records(&at, "orders");
    assert_eq!(original.len(), 6);
    assert_eq!(original[5]["headers"], json!([{"name_hex": "ff", "value": null}]));
    assert!(records(&at, "orders-restored") == original, "the records differ");
    let topics = at.json(&["topic", "describe", "orders", "orders-restored"]);
    assert_eq!(topics[0]["settings"], topics[1]["settings"]);
    assert_eq!(topics[1]["partitions"].as_array().map(Vec::len), Some(3));
}

#[tokio::test]
async fn copy_into_a_topic_keeps_the_partitions() {
    let node = Node::start();
    create_orders(&node).await;
    at(&node).run(&["replay", "orders", "--into", "copy"]).ok();
    assert!(records(&at(&node), "copy") == records(&at(&node), "orders"), "the records differ");
}

#[test]
fn restore_fails_rather_than_lose_anything() {
    let node = Node::start();
    let (at, dir) = (at(&node), tempfile::tempdir().unwrap());
    let path = dir.path().join("backup").display().to_string();
    at.run(&["topic", "create", "wide", "-p", "2"]).ok();
    at.run_with(&["produce", "wide"], "a\nb\n").ok();
    at.run(&["replay", "wide", "--output", &path]).ok();
    at.run(&["topic", "create", "narrow"]).ok();
    at.run(&["produce", "narrow", &path]).fails_with("the backup has 2 partitions");
    at.run(&["topic", "alter", "wide", "--set", "message.timestamp.type=LogAppendTime"]).ok();
    at.run(&["produce", "wide", &path]).fails_with("would replace the timestamps");
    at.run(&["produce", "new", &path, "--key", "k"]).fails_with("the input is a backup");
    let whole = fs::read_to_string(&path).unwrap();
    let cut: String = whole.split_inclusive('\n').take(2).collect();
    at.run_with(&["produce", "new"], &cut).fails_with("the backup is incomplete");
}
