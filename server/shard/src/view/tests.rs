use super::*;
use crate::record::ChangeKind;
use crate::time::CommitTime;
use millpond_batch::{Record, builder::single, check};
use millpond_bson::{Document, Value, doc, key};

const ALL: Limit = Limit { bytes: 8 << 20, at_least_one: true };

fn debezium() -> Format {
    Format::Debezium { database: "shop".into(), collection: "orders".into() }
}

fn change(kind: ChangeKind, document: Document) -> Change {
    let key = key::encode(document.get("_id").expect("an _id"));
    let change =
        Change { time: CommitTime::from_ms(5_999).next(), ..Change::new(kind, key.into()) };
    match kind {
        ChangeKind::Delete => Change { deleted_id: Some(document), ..change },
        _ => Change { document: Some(document), ..change },
    }
}

fn insert(document: Document) -> Change {
    change(ChangeKind::Insert, document)
}

fn ceiling() -> Change {
    Change::new(ChangeKind::Ceiling, Bytes::new())
}

fn stored(offset: u64, leader_epoch: i32, changes: &[Change]) -> Bytes {
    let mut batch = Builder::new(Compression::None, 0);
    changes.iter().for_each(|change| change.append_to(&mut batch));
    let mut batch = batch.build(None).expect("built");
    stamp(&mut batch, offset, leader_epoch);
    batch.freeze()
}

fn rewrite(
    format: &Format,
    batches: &[Bytes],
    from: u64,
    limit: Limit,
) -> Result<Rewritten, Malformed> {
    let mut rewriter = Rewriter::new(format.clone(), batches.to_vec(), Offset(from), limit);
    while !rewriter.is_done() {
        rewriter.step();
    }
    rewriter.finish()
}

/// Returns the records that a consumer hands to its application, with their leader epochs.
fn consume(rewritten: &Rewritten) -> Vec<(i32, Record)> {
    let (mut all, mut next) = (Vec::new(), 0);
    for batch in &rewritten.batches {
        let header = check(batch).expect("a valid batch");
        assert!(header.count > 0 && header.base_offset >= next);
        next = header.next_offset();
        let records = records(batch, DecompressLimits::default()).expect("records");
        all.extend(
            records
                .filter(|_| !header.is_control())
                .map(|record| (header.leader_epoch, record.expect("valid"))),
        );
    }
    assert_eq!(rewritten.next, Offset(next));
    all
}

fn render(format: &Format, change: Change) -> Record {
    consume(&rewrite(format, &[stored(0, 0, &[change])], 0, ALL).expect("valid")).remove(0).1
}

fn text(record: &Record) -> String {
    let parts = [&record.key, &record.value];
    parts.map(|part| String::from_utf8_lossy(part.as_deref().unwrap_or(b"NULL"))).join(" ")
}

#[test]
fn equal_ids_have_equal_keys_and_the_header_is_left_out() {
    let document = doc! { "_id": 1.0, "a": "x" };
    let json = render(&Format::Json, insert(document.clone()));
    assert_eq!(text(&json), r#"1 {"_id":1.0,"a":"x"}"#);
    assert_eq!((json.timestamp, json.headers().count()), (5_999, 0));
    let bson = render(&Format::Bson, insert(document.clone()));
    assert_eq!(bson.headers().count(), 0);
    assert_eq!((bson.key, bson.value), (json.key, Some(document.into_bytes())));
    for format in [Format::Json, Format::Bson] {
        assert_eq!(
            text(&render(&format, change(ChangeKind::Delete, doc! { "_id": 1i64 }))),
            "1 NULL"
        );
    }
}

#[test]
fn debezium_events_hold_documents_as_text() {
    let description = Some(doc! {
        "updatedFields": { "a": 2 },
        "removedFields": [],
        "truncatedArrays": [{ "field": "b", "newSize": 1 }],
    });
    let update = Change { description, ..change(ChangeKind::Update, doc! { "_id": "x", "a": 2 }) };
    let expected = concat!(
        r#"{"id":"\"x\""} {"before":null,"after":"{\"_id\":\"x\",\"a\":2}","updateDescription":"#,
        r#"{"removedFields":null,"updatedFields":"{\"a\":2}","truncatedArrays":[{"field":"b","#,
        r#""size":1}]},"source":{"connector":"mongodb","name":"millpond","ts_ms":5999,"#,
        r#""snapshot":"false","db":"shop","collection":"orders","ord":1},"op":"u","ts_ms":5999,"#,
        r#""transaction":null}"#,
    );
    assert_eq!(text(&render(&debezium(), update)), expected);
    let delete = text(&render(&debezium(), change(ChangeKind::Delete, doc! { "_id": 1 })));
    assert!(delete.contains(r#""after":null"#) && delete.contains(r#""op":"d""#), "{delete}");
}

#[test]
fn every_limit_gives_each_change_once_at_its_offset() {
    let (one, far) = (|len| insert(doc! { "_id": 1, "a": "x".repeat(len) }), 1 << 33);
    let log = [
        stored(0, 1, &[ceiling(), one(1), ceiling(), one(300)]),
        stored(7, 1, &[one(1), one(STEP_BYTES), one(1)]),
        stored(10, 2, &[one(1)]),
        stored(far, 2, &[one(1), ceiling()]),
    ];
    for format in [Format::Json, Format::Bson, debezium()] {
        for bytes in (0..1500).step_by(53).chain([1 << 20]) {
            let (mut from, mut seen) = (0, Vec::new());
            while from < far + 2 {
                let rewritten =
                    rewrite(&format, &log, from, Limit { bytes, ..ALL }).expect("valid");
                let (records, len) = (consume(&rewritten), rewritten.batches.concat().len());
                assert!(rewritten.next.0 > from && (len <= bytes || records.len() <= 1));
                let strict = rewrite(&format, &log, from, Limit { bytes, at_least_one: false });
                assert!(strict.expect("valid").batches.concat().len() <= bytes);
                seen.extend(records.iter().map(|(epoch, record)| (*epoch, record.offset)));
                from = rewritten.next.0;
            }
            assert_eq!(seen, [(1, 1), (1, 3), (1, 7), (1, 8), (1, 9), (2, 10), (2, far)]);
        }
    }
}

#[test]
fn document_too_large_for_json_is_an_error_record_and_no_tombstone() {
    let large =
        doc! { "_id": 7, "a": "\0".repeat(1 << 18), "b": Value::binary(0, vec![0; 63 << 18]) };
    let record = render(&Format::Json, insert(large.clone()));
    assert!(text(&record).starts_with(r#"7 {"_id":7,"$error":"#));
    assert!(record.headers().any(|header| header.key == ERROR_HEADER));
    assert!(render(&Format::Bson, insert(large.clone())).value == Some(large.into_bytes()));
}

#[test]
fn size_bound_holds_for_the_values_that_grow_most() {
    for value in [Value::regex("", ""), Value::Undefined, Value::Int32(i32::MIN)] {
        let fields: Document = (0..5000).map(|_| ("", &value)).collect();
        for id in [Value::from(fields), Value::from(vec![&value; 5000])] {
            let log = [stored(0, 0, &[insert(doc! { "_id": id })])];
            for format in [Format::Json, Format::Bson, debezium()] {
                let len = rewrite(&format, &log, 0, ALL).expect("valid").batches[0].len();
                assert!(
                    len <= Rewriter::new(format, log.to_vec(), Offset(0), ALL)
                        .next_record_bytes_max()
                );
            }
        }
    }
}

#[test]
fn malformed_record_is_reported_after_the_records_before_it() {
    let mut plain = single(0, b"key", None).expect("built");
    stamp(&mut plain, 1, 0);
    let log = [stored(0, 0, &[insert(doc! { "_id": 1 })]), plain.freeze()];
    assert_eq!(rewrite(&Format::Json, &log, 0, ALL).expect("the first").next, Offset(1));
    assert!(rewrite(&Format::Json, &log, 1, ALL).is_err());
}
