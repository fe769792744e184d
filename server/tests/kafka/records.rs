//! Batch validation matches Apache Kafka 4.1. Every case below was run against both servers.

use crate::kafka::{epochs::PartitionClient, raw::Raw};
use bytes::{Bytes, BytesMut};
use kafka_protocol::{
    messages::{
        FetchRequest, ProduceRequest, TopicName,
        fetch_request::{FetchPartition, FetchTopic},
        produce_request::{PartitionProduceData, TopicProduceData},
        produce_response::PartitionProduceResponse,
    },
    protocol::StrBytes,
};
use millpond_batch::{Builder, Compression, builder::NO_HEADERS, header::seal};
use std::time::{SystemTime, UNIX_EPOCH};

const NONE: i16 = 0;
const CORRUPT_MESSAGE: i16 = 2;
const MESSAGE_TOO_LARGE: i16 = 10;
const INVALID_TIMESTAMP: i16 = 32;
const TRANSACTIONAL_ID_AUTHORIZATION_FAILED: i16 = 53;
const UNSUPPORTED_COMPRESSION_TYPE: i16 = 76;
const INVALID_RECORD: i16 = 87;
const HOUR_MS: i64 = 3_600_000;

pub(crate) fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later").as_millis() as i64
}

/// Builds a batch with the given timestamps and keys.
fn batch(codec: Compression, records: &[(i64, Option<&[u8]>)]) -> BytesMut {
    let mut builder = Builder::new(codec, 200);
    for (timestamp, key) in records {
        builder.append(*timestamp, *key, Some(b"value"), NO_HEADERS);
    }
    builder.build(None).expect("built")
}

/// A batch of two records with a changed byte range, and a right checksum.
fn with(at: usize, field: &[u8]) -> Bytes {
    let mut batch = batch(Compression::None, &[(now_ms(), None), (now_ms(), None)]);
    batch[at..at + field.len()].copy_from_slice(field);
    seal(&mut batch);
    batch.freeze()
}

fn produce(raw: &mut Raw, version: i16, topic: &str, records: Bytes) -> PartitionProduceResponse {
    let data = PartitionProduceData::default().with_index(0).with_records(Some(records));
    let topic = TopicProduceData::default()
        .with_name(TopicName(StrBytes::from_string(topic.into())))
        .with_partition_data(vec![data]);
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(10_000)
        .with_topic_data(vec![topic]);
    raw.call(version, &request)
        .expect("a response")
        .responses
        .remove(0)
        .partition_responses
        .remove(0)
}

/// Batches that break the format, to a topic with default settings.
pub(crate) fn malformed_batches_are_refused(server: &str, topic: &'static str) {
    let mut raw = Raw::connect(server);
    let good = with(0, &[]);
    let mut damaged = BytesMut::from(&good[..]);
    damaged[70] ^= 1;
    let random = |codec: u8| {
        let mut batch = BytesMut::from(&with(21, &[0, codec])[..]);
        batch[61..].iter_mut().enumerate().for_each(|(n, byte)| *byte = 40 + n as u8);
        seal(&mut batch);
        batch.freeze()
    };
    let cases = [
        ("a wrong checksum", damaged.freeze(), CORRUPT_MESSAGE),
        ("a base offset", with(0, &7_i64.to_be_bytes()), INVALID_RECORD),
        ("an old format", with(16, &[1]), INVALID_RECORD),
        ("a control batch", with(21, &[0, 0x20]), INVALID_RECORD),
        ("offsets that no record has", with(23, &5_i32.to_be_bytes()), INVALID_RECORD),
        ("a record less than it has", with(57, &1_i32.to_be_bytes()), INVALID_RECORD),
        (
            "a producer without a sequence",
            with(43, &[&5_i64.to_be_bytes()[..], &[0, 0], &[255; 4]].concat()),
            INVALID_RECORD,
        ),
        (
            "a transaction without its id",
            with(21, &[0, 0x10]),
            TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        ),
        ("two batches", [&good[..], &good[..]].concat().into(), INVALID_RECORD),
        ("a part of a batch", good.slice(..good.len() - 3), INVALID_RECORD),
        ("nothing", Bytes::new(), INVALID_RECORD),
        ("random records", random(0), INVALID_RECORD),
        // Kafka has no code for these two: UNKNOWN_SERVER_ERROR.
        ("an unknown codec", with(21, &[0, 7]), INVALID_RECORD),
        ("random bytes for gzip", random(1), INVALID_RECORD),
    ];
    for (what, records, code) in cases {
        let refused = produce(&mut raw, 9, topic, records);
        assert_eq!((refused.error_code, refused.base_offset), (code, -1), "{what}: {refused:?}");
    }
    let zstd = batch(Compression::Zstd, &[(now_ms(), None)]).freeze();
    assert_eq!(produce(&mut raw, 6, topic, zstd.clone()).error_code, UNSUPPORTED_COMPRESSION_TYPE);
    assert_eq!(produce(&mut raw, 7, topic, zstd).error_code, NONE);
    let taken = produce(&mut raw, 9, topic, good);
    assert_eq!(
        (taken.error_code, taken.base_offset, taken.log_start_offset, taken.error_message),
        (NONE, 1, 0, None)
    );
}

/// A record from the future would keep its partition's retention from deleting anything.
pub(crate) fn timestamps_far_from_the_clock_are_refused(
    server: &str,
    topic: &str,
    append_time: &str,
) {
    let mut raw = Raw::connect(server);
    let now = now_ms();
    let future = batch(Compression::Gzip, &[(now, None), (now + HOUR_MS + 60_000, None)]).freeze();
    let refused = produce(&mut raw, 9, topic, future.clone());
    let bad: Vec<i32> = refused.record_errors.iter().map(|record| record.batch_index).collect();
    assert_eq!((refused.error_code, bad), (INVALID_TIMESTAMP, vec![1]), "{refused:?}");
    for time in [now + HOUR_MS - 60_000, 5, -1] {
        assert_eq!(
            produce(&mut raw, 9, topic, batch(Compression::None, &[(time, None)]).freeze())
                .error_code,
            NONE,
            "{time}"
        );
    }
    let stamped = produce(&mut raw, 9, append_time, future);
    assert_eq!(stamped.error_code, NONE, "LogAppendTime overrides the timestamp: {stamped:?}");
    assert!(stamped.log_append_time_ms >= now);
    assert_eq!(
        produce(&mut raw, 9, append_time, with(21, &[0, 8])).error_code,
        INVALID_TIMESTAMP,
        "only the server may set the LogAppendTime flag"
    );
}

pub(crate) fn compacted_topics_refuse_records_without_a_key(server: &str, topic: &str) {
    let mut raw = Raw::connect(server);
    let now = now_ms();
    let refused = produce(
        &mut raw,
        9,
        topic,
        batch(Compression::Lz4, &[(now, Some(b"key")), (now, None), (now, None)]).freeze(),
    );
    let bad: Vec<i32> = refused.record_errors.iter().map(|record| record.batch_index).collect();
    assert_eq!((refused.error_code, bad), (INVALID_RECORD, vec![1, 2]), "{refused:?}");
    assert!(
        refused.error_message.is_some()
            && refused
                .record_errors
                .iter()
                .all(|record| record.batch_index_error_message.is_some())
    );
    assert_eq!(
        produce(&mut raw, 9, topic, batch(Compression::Lz4, &[(now, Some(b"key"))]).freeze())
            .error_code,
        NONE
    );
    // The length is checked first: the Java client splits such a batch.
    let mut builder = Builder::new(Compression::None, 2 << 20);
    builder.append(now, None, Some(&vec![7; 1_100_000]), NO_HEADERS);
    let long = builder.build(None).expect("built").freeze();
    assert_eq!(produce(&mut raw, 9, topic, long).error_code, MESSAGE_TOO_LARGE);
}

/// Sarama 1.43 sends no max timestamp. Retention and timestamp lookups must use the records' own
/// timestamps.
pub(crate) fn a_missing_largest_timestamp_is_computed(server: &str, topic: &'static str) {
    let now = now_ms();
    for codec in [Compression::None, Compression::Zstd] {
        let mut records = batch(codec, &[(now, None), (now + 1, None), (now + 2, None)]);
        records[35..43].copy_from_slice(&(-1_i64).to_be_bytes());
        seal(&mut records);
        assert_eq!(produce(&mut Raw::connect(server), 9, topic, records.freeze()).error_code, NONE);
    }
    // Retention goes by the stored header.
    let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let wanted = FetchTopic::default()
        .with_topic(TopicName(StrBytes::from_static_str(topic)))
        .with_partitions(vec![partition]);
    let request = FetchRequest::default().with_max_bytes(1 << 20).with_topics(vec![wanted]);
    let response = Raw::connect(server).call(11, &request).expect("a response");
    let stored = response.responses[0].partitions[0].records.as_ref().expect("records");
    let largest =
        millpond_batch::split(stored).map(|it| it.expect("whole batches").0.max_timestamp);
    assert_eq!(Vec::from_iter(largest), [now + 2; 2]);
    let mut at = PartitionClient::new(server, topic);
    let offset = |found: (i16, i32, i64)| (found.0, found.2);
    assert_eq!(
        (offset(at.list(-2, -1)), offset(at.list(-1, -1)), offset(at.list(now + 1, -1))),
        ((NONE, 0), (NONE, 6), (NONE, 1))
    );
}
