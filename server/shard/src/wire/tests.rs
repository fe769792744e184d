use super::*;
use crate::{
    proto::{DecodeError, decode, encode, refusal},
    time::CommitTime,
};
use millpond_bson::doc;
use millpond_runtime::{GroupId, NodeId};
use std::fmt::Debug;

/// Checks the round trip, that no prefix decodes, and that no damaged byte causes a panic.
fn check<T: Proto + PartialEq + Debug>(value: &T) {
    let bytes = encode(value);
    assert_eq!(decode(&bytes).as_ref(), Ok(value));
    for at in 0..bytes.len() {
        assert!(decode::<T>(&bytes.slice(..at)).is_err(), "a prefix of {at} bytes");
        for bit in 0..8 {
            let mut damaged = bytes.to_vec();
            damaged[at] ^= 1 << bit;
            let _ = decode::<T>(&damaged.into());
        }
    }
}

/// The body of a [`GroupOffset`] as a later release might declare it, for prost's own codec.
#[derive(Clone, PartialEq, prost::Message)]
struct Body {
    #[prost(message, tag = "1")]
    value: Option<LaterOffset>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LaterOffset {
    #[prost(string, tag = "1")]
    group: String,
    #[prost(uint64, tag = "2")]
    topic_id: u64,
    #[prost(uint32, tag = "3")]
    partition: u32,
    #[prost(uint64, tag = "4")]
    offset: u64,
    #[prost(string, repeated, tag = "5")]
    labels: Vec<String>,
    #[prost(double, tag = "6")]
    weight: f64,
    #[prost(fixed32, optional, tag = "700")]
    checksum: Option<u32>,
}

#[test]
fn prost_reads_the_encoding_and_its_unknown_fields_are_skipped() {
    use prost::Message;
    let group = "g".repeat(70_000);
    let ours = GroupOffset { group: group.clone(), topic_id: u64::MAX, partition: 0, offset: 3 };
    let theirs = LaterOffset { group, topic_id: u64::MAX, offset: 3, ..LaterOffset::default() };
    assert_eq!(Body::decode(encode(&ours)), Ok(Body { value: Some(theirs.clone()) }));
    let later = LaterOffset { labels: vec!["a".into()], weight: 0.5, checksum: Some(1), ..theirs };
    assert_eq!(decode(&Body { value: Some(later) }.encode_to_vec().into()), Ok(ours));
}

#[test]
fn unknown_variant_is_named_in_the_refusal() {
    let error = decode::<Image>(&encode(&Order::Tail)).expect_err("there are two images");
    assert_eq!(error, DecodeError::UnknownVariant { name: "Image", number: 3 });
    assert_eq!(decode::<bool>(&refusal(&error)), Err(DecodeError::Refused(error.to_string())));
}

#[test]
fn empty_values_differ_from_absent_ones() {
    for list in [None, Some(Vec::new()), Some(vec![String::new()])] {
        check(&(list, (Some(0u32), (-1i32, Some(Bytes::new())))));
    }
    assert!(decode::<u8>(&encode(&256u32)).is_err());
}

#[test]
fn decoded_document_shares_the_bytes_of_its_message() {
    let body = encode(&Statement::Insert(doc! { "_id": 1 }));
    let Ok(Statement::Insert(document)) = decode(&body) else { panic!("an insert") };
    assert!(body.as_ptr_range().contains(&document.as_bytes().as_ptr()));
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
        now_ms: Some(3),
        not_after_ms: Some(4),
        statements: vec![Statement::Insert(doc! { "_id": 1 }), modify.into()],
        retry_id: Some(TransactionId { session: SessionId::default(), number: 7 }),
        ..Write::default()
    };
    let scan = Scan {
        index: Some(IndexId(4)),
        is_covered: true,
        seeks: <_>::default(),
        merge: None,
        dropped: 0,
        ranges: vec![KeyRange::all()],
        direction: Direction::Descending,
        resume_after: Some(Bytes::from_static(b"key")),
        stages: Some(Default::default()),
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
        check(&Request {
            operation,
            timeout_ms: 5,
            cluster_time: CommitTime(6),
            membership: None,
            knows_seal: true,
            stale_ms_max: None,
        });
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
            examined: Some(Examined {
                keys: 1,
                documents: 2,
                matches: 1,
                plan: Some(PlanSummary::Indexes(vec![doc! { "a": 1 }])),
            }),
        })),
        Ok(Response::Scanned(Scanned { documents: vec![doc! { "a": 1 }], ..Scanned::default() })),
        Err(Error { kind: ErrorKind::NotLeader(Some(NodeId(2))), maybe_applied: true }),
    ];
    results.iter().for_each(check);
}
