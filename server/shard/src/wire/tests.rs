use super::*;
use crate::time::CommitTime;
use millpond_bson::doc;
use millpond_runtime::{GroupId, NodeId};
use std::fmt::Debug;

/// Checks the round trip, that no prefix decodes, and that no damaged byte goes unnoticed.
fn check<T: Wire + PartialEq + Debug>(value: &T) {
    let bytes = value.encode();
    assert_eq!(T::decode(bytes.clone()).as_ref(), Ok(value));
    for at in 0..bytes.len() {
        assert!(T::decode(bytes.slice(..at)).is_err(), "a prefix of {at} bytes");
        let mut damaged = bytes.to_vec();
        damaged[at] ^= 0xff;
        assert_ne!(T::decode(damaged.into()).as_ref(), Ok(value), "byte {at}");
    }
}

#[test]
fn requests_round_trip() {
    let action = Action::Update {
        update: doc! { "$set": { "a.$[x]": 1 } }.into(),
        array_filters: vec![doc! { "x": 2 }],
        constants: None,
        upsert: true,
    };
    let modify = Modify { returns: Some(Image::After), ..Modify::new(doc! { "a": 2 }, action) };
    let write = Write {
        keep_empty_timestamps: true,
        statements: vec![Statement::Insert(doc! { "_id": 1 }), modify.into()],
        retry_id: Some(TransactionId { session: SessionId::default(), number: 7 }),
        ..Write::default()
    };
    let scan = Scan {
        index: Some(IndexId(4)),
        is_covered: true,
        ranges: vec![KeyRange::all()],
        direction: Direction::Descending,
        resume_after: Some(Bytes::from_static(b"key")),
        filter: Some(ScanFilter::default()),
        documents_max: 1,
        bytes_max: 2,
        concern: ReadConcern::At(CommitTime(3)),
        order: Order::Tail,
    };
    let hints = Some(Hint::Name("a_1".into())).into();
    let plan = Operation::Plan(Box::new(PlanRequest { hints, ..PlanRequest::default() }));
    let headers = vec![(Bytes::from_static(b"name"), None)];
    let records = vec![Event { key: Some("key".into()), value: None, headers }];
    let events = vec![Events { topic_id: 1, partition: 2, publisher: Publisher::new(3), records }];
    let offsets = vec![GroupOffset { group: "g".into(), topic_id: 1, partition: 2, offset: 3 }];
    let manifest =
        Manifest { participants: vec![GroupId(4)], outputs: Outputs { events, offsets } };
    let id = TransactionId { session: SessionId::default(), number: 7 };
    let prepare = Operation::Transaction(id, Command::Prepare(CommitTime(8), manifest));
    for operation in [Operation::Write(write), Operation::Scan(scan), plan, prepare] {
        check(&Request { operation, timeout_ms: 5, cluster_time: CommitTime(6), membership: None });
    }
}

#[test]
fn responses_and_errors_round_trip() {
    let outcome = Outcome {
        upserted: Some(Box::new("id".into())),
        error: Some(Box::new(QueryError::bad_value("why").with_details(doc! { "a": 1 }))),
        ..Outcome::default()
    };
    let results = [
        Ok(Response::Written(Written {
            outcomes: vec![outcome],
            time: CommitTime(1),
            joined: None,
        })),
        Ok(Response::Scanned(Scanned { documents: vec![doc! { "a": 1 }], ..Scanned::default() })),
        Err(Error { kind: ErrorKind::NotLeader(Some(NodeId(2))), maybe_applied: true }),
    ];
    results.iter().for_each(check);
}
