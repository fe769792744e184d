use super::*;
use bytes::{Bytes, BytesMut};
use kafka_protocol::{
    messages::{TopicName, fetch_request as f},
    protocol::{Encodable, StrBytes},
};
use millpond_kafka::CurrentLeader;

const NOT_FOUND: Option<i16> = Some(FETCH_SESSION_ID_NOT_FOUND);
const WRONG_EPOCH: Option<i16> = Some(INVALID_FETCH_SESSION_EPOCH);

/// Builds a request for a session id and epoch, with fetch offsets and forgotten partitions.
fn fetch_request(
    id: i32,
    epoch: i32,
    wanted: &[(&str, i32, i64)],
    forgotten: &[(&str, i32)],
) -> FetchRequest {
    let name = |name: &str| TopicName(StrBytes::from_string(name.into()));
    let topic = |(topic, partition, offset): &(&str, i32, i64)| {
        let wanted =
            f::FetchPartition::default().with_partition(*partition).with_fetch_offset(*offset);
        f::FetchTopic::default().with_topic(name(topic)).with_partitions(vec![wanted])
    };
    let forget = |(topic, partition): &(&str, i32)| {
        f::ForgottenTopic::default().with_topic(name(topic)).with_partitions(vec![*partition])
    };
    let request = kafka_protocol::messages::FetchRequest::default()
        .with_session_id(id)
        .with_session_epoch(epoch);
    let request = request
        .with_topics(wanted.iter().map(topic).collect())
        .with_forgotten_topics_data(forgotten.iter().map(forget).collect());
    let mut body = BytesMut::new();
    request.encode(&mut body, 12).expect("a request");
    FetchRequest::read(body.freeze(), 12).expect("it is sound")
}

/// Builds a partition result with `bytes` bytes of records and high watermark `end`.
fn read(bytes: usize, end: i64) -> FetchedPartition {
    FetchedPartition {
        partition_index: 0,
        error_code: NO_ERROR,
        high_watermark: end,
        last_stable_offset: end,
        log_start_offset: 0,
        diverging_epoch: EpochEnd::UNKNOWN,
        current_leader: CurrentLeader::UNKNOWN,
        aborted_transactions: None,
        preferred_read_replica: -1,
        records: vec![Bytes::from(vec![0; bytes])],
    }
}

/// Applies a request and returns the session's partitions, or the error code.
fn apply(
    kept: &mut Option<Session>,
    pool: &Pool,
    req: &FetchRequest,
) -> Result<Vec<(String, i32, i64)>, i16> {
    Ok(match plan(kept, pool, 7, req)? {
        Plan::Sessionless => Vec::new(),
        Plan::New(session) | Plan::Incremental(session) => {
            let row = session
                .partitions()
                .map(|(_, topic, at)| (name_of(topic), at.partition, at.fetch_offset))
                .collect();
            *kept = Some(session);
            row
        }
    })
}

fn name_of(topic: &TopicKey) -> String {
    match topic {
        TopicKey::Name(name) => name.to_string(),
        TopicKey::Id(id) => panic!("requested by name, cached by {id:?}"),
    }
}

fn at(topic: &str, partition: i32, offset: i64) -> (String, i32, i64) {
    (topic.to_owned(), partition, offset)
}

#[test]
fn session_checks_epochs_and_applies_changes() {
    let (pool, mut kept) = (Pool::new(1 << 20), None);
    assert_eq!(
        apply(&mut kept, &pool, &fetch_request(7, 1, &[], &[])).err(),
        NOT_FOUND,
        "there is none"
    );
    assert_eq!(
        apply(&mut kept, &pool, &fetch_request(0, -1, &[("a", 0, 5)], &[])),
        Ok(vec![]),
        "without one"
    );
    assert_eq!(
        apply(&mut kept, &pool, &fetch_request(0, 0, &[("a", 0, 5), ("b", 1, 6)], &[])),
        Ok(vec![at("a", 0, 5), at("b", 1, 6)])
    );
    assert_eq!(
        apply(&mut kept, &pool, &fetch_request(7, 1, &[], &[])),
        Ok(vec![at("a", 0, 5), at("b", 1, 6)]),
        "as before"
    );
    assert_eq!(
        apply(&mut kept, &pool, &fetch_request(7, 1, &[], &[])).err(),
        WRONG_EPOCH,
        "a repeated epoch"
    );
    assert_eq!(
        apply(&mut kept, &pool, &fetch_request(7, 3, &[], &[])).err(),
        WRONG_EPOCH,
        "a skipped epoch"
    );
    assert_eq!(
        apply(&mut kept, &pool, &fetch_request(8, 2, &[], &[])).err(),
        NOT_FOUND,
        "a different session id"
    );
    let changed =
        fetch_request(7, 2, &[("a", 0, 9), ("c", 0, 1)], &[("b", 1), ("b", 2), ("nowhere", 0)]);
    assert_eq!(apply(&mut kept, &pool, &changed), Ok(vec![at("a", 0, 9), at("c", 0, 1)]));
    kept.as_mut().expect("it is kept").epoch = i32::MAX;
    assert!(apply(&mut kept, &pool, &fetch_request(7, i32::MAX, &[], &[])).is_ok());
    assert_eq!(kept.as_ref().map(|session| session.epoch), Some(1), "neither 0 nor below");
    assert_eq!(
        apply(&mut kept, &pool, &fetch_request(7, 1, &[], &[("a", 0), ("c", 0)])),
        Ok(vec![]),
        "nothing is left, and it is over"
    );
    assert!(kept.is_none() && pool.used() == 0);
    apply(&mut kept, &pool, &fetch_request(0, 0, &[("a", 0, 5)], &[])).expect("begun");
    apply(&mut kept, &pool, &fetch_request(0, 0, &[("b", 0, 5)], &[]))
        .expect("another one takes its place");
    apply(&mut kept, &pool, &fetch_request(6, -1, &[], &[])).expect("of another one");
    assert!(kept.is_some());
    apply(&mut kept, &pool, &fetch_request(7, -1, &[], &[])).expect("closed");
    assert!(kept.is_none() && pool.used() == 0);
}

#[test]
fn unchanged_partitions_are_omitted_and_read_ones_move_last() {
    let (pool, mut kept) = (Pool::new(1 << 20), None);
    apply(&mut kept, &pool, &fetch_request(0, 0, &[("t", 0, 0), ("t", 1, 0), ("u", 0, 0)], &[]))
        .expect("begun");
    let session = kept.as_mut().expect("it is kept");
    let turns = |session: &Session| {
        session
            .partitions()
            .map(|(turn, topic, at)| (turn, name_of(topic), at.partition))
            .collect::<Vec<_>>()
    };
    let [first, second, third] = [0, 1, 2];
    assert!(
        [first, second, third]
            .map(|turn| session.record_result(turn, &read(0, 5)))
            .iter()
            .all(|included| *included),
        "the first response includes all partitions"
    );
    assert!(
        ![first, second, third]
            .map(|turn| session.record_result(turn, &read(0, 5)))
            .iter()
            .any(|included| *included)
    );
    assert!(session.record_result(second, &read(10, 5)), "records are always included");
    assert_eq!(turns(session), [(0, "t".into(), 0), (2, "u".into(), 0), (3, "t".into(), 1)]);
    assert!(
        session.record_result(first, &read(0, 6)) && !session.record_result(first, &read(0, 6)),
        "the end has moved"
    );
    assert!(
        session.record_result(first, &FetchedPartition { log_start_offset: 2, ..read(0, 6) }),
        "the start has moved"
    );
    assert!(session.record_result(
        first,
        &FetchedPartition { last_stable_offset: 5, log_start_offset: 2, ..read(0, 6) }
    ));
    let failed = FetchedPartition { error_code: 6, ..read(0, -1) };
    assert!(
        session.record_result(first, &failed) && session.record_result(first, &failed),
        "an error is reported every time"
    );
    assert!(
        session.record_result(first, &read(0, 6)) && !session.record_result(first, &read(0, 6)),
        "recovery is reported once"
    );
    assert!(
        session.record_result(first, &FetchedPartition { preferred_read_replica: 2, ..read(0, 6) })
    );
    assert!(session.record_result(99, &read(0, 1)), "an unknown partition is included");
}

#[test]
fn no_session_without_memory() {
    let (pool, mut kept) = (Pool::new(4 * 1024), None);
    let many: Vec<(&str, i32, i64)> = (0..100).map(|n| ("t", n, 0)).collect();
    assert_eq!(
        apply(&mut kept, &pool, &fetch_request(0, 0, &many, &[])),
        Ok(vec![]),
        "falls back to full fetches"
    );
    assert_eq!(pool.used(), 0);
    apply(&mut kept, &pool, &fetch_request(0, 0, &many[..4], &[])).expect("begun");
    assert!(kept.is_some() && pool.used() > 0);
    let mut other = None;
    assert_eq!(
        apply(&mut other, &pool, &fetch_request(0, 0, &many[..15], &[])),
        Ok(vec![]),
        "no memory is left for another connection"
    );
    assert_eq!(
        apply(&mut kept, &pool, &fetch_request(7, 1, &many, &[])).err(),
        NOT_FOUND,
        "it grows too large, and is over"
    );
    assert!(kept.is_none() && pool.used() == 0);
}
