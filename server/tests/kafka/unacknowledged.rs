//! Produce with `acks=0`: a failure closes the connection, and only a failure.

use crate::{
    bounded::wire,
    harness::Node,
    kafka::raw::{self, Raw},
};
use bytes::BytesMut;
use kafka_protocol::{
    messages::{
        ProduceRequest, TopicName, TransactionalId,
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    protocol::Encodable,
};
use millpond_batch::{Builder, Compression, Producer, builder::NO_HEADERS};

/// Builds a request with one record of an idempotent producer.
fn produce(id: i64, base_sequence: i32) -> ProduceRequest {
    let mut builder = Builder::new(Compression::None, 100);
    builder.append(1_700_000_000_000, None, Some(b"a record"), NO_HEADERS);
    let batch = builder.build(Some(Producer { id, epoch: 0, base_sequence })).expect("built");
    let data = PartitionProduceData::default().with_records(Some(batch.freeze()));
    let topic = TopicProduceData::default()
        .with_name(TopicName("t".into()))
        .with_partition_data(vec![data]);
    ProduceRequest::default().with_acks(0).with_topic_data(vec![topic])
}

fn stays_open(raw: &mut Raw, requests: impl IntoIterator<Item = ProduceRequest>) -> bool {
    for request in requests {
        let mut body = BytesMut::new();
        request.encode(&mut body, 8).expect("encoded");
        raw.send(&raw::request(1, 0, 8, &body));
    }
    raw.send(&raw::metadata(2));
    raw.receive().is_some()
}

#[test]
fn refusal_of_the_whole_request_closes_the_connection() {
    let node = Node::start();
    wire::Client::connect(&node.address()).create("t", 1);
    let request = produce(1, 0).with_transactional_id(Some(TransactionalId("tx".into())));
    assert!(!stays_open(&mut Raw::connect(&node.address()), [request]));
}

/// One core owns the partition; the other forwards to it.
#[test]
fn failed_append_closes_the_connection_on_every_core() {
    let node = Node::start();
    wire::Client::connect(&node.address()).create("t", 1);
    for core in 0..2 {
        let (mut raw, id) = (Raw::connect(&node.core_address(core)), i64::from(core) + 1);
        // More requests than the response queue holds.
        assert!(stays_open(&mut raw, (0..2_000).map(|sequence| produce(id, sequence))));
        assert!(!stays_open(&mut raw, [produce(id, 9_000)]), "a sequence gap on core {core}");
    }
}
