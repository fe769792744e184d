use super::*;
use crate::{
    batches::Shape,
    mock::Mock,
    system::{Acks, Chunk, ReadMode},
};
use millpond_batch::{DecompressLimits, records};
use std::{rc::Rc, time::Instant};

fn location(partition: u32, owner: &str) -> PartitionLocation {
    PartitionLocation { topic: "t".into(), partition, owner: owner.into(), replicas: 1 }
}

#[test]
fn connections_are_spread_over_cores_and_their_partitions() {
    let locations: Vec<PartitionLocation> =
        (0..6).map(|n| location(n, if n % 3 == 0 { "b" } else { "a" })).collect();
    let assign = |number, shared| {
        let (owner, locations) =
            assign_partitions(locations.clone(), ConnectionIndex { number, total: 4 }, shared);
        (owner, locations.iter().map(|p| p.partition).collect::<Vec<_>>())
    };
    assert_eq!(assign(0, false), ("a".into(), vec![1, 4]));
    assert_eq!(assign(2, false), ("a".into(), vec![2, 5]));
    assert_eq!(assign(1, false), ("b".into(), vec![0]));
    assert_eq!(assign(3, false), ("b".into(), vec![3]));
    assert_eq!(assign(0, true), ("a".into(), vec![1, 2, 4, 5]));
    assert_eq!(assign(2, true), ("a".into(), vec![4, 5, 1, 2]));
}

#[test]
fn more_connections_than_partitions_leave_some_with_nothing_to_read() {
    let (_, locations) =
        assign_partitions(vec![location(0, "a")], ConnectionIndex { number: 1, total: 2 }, false);
    assert!(locations.is_empty());
}

fn spec(topic: &Topic, shape: Shape) -> ProducerSpec {
    ProducerSpec {
        index: ConnectionIndex { number: 0, total: 1 },
        topics: vec![topic.clone()],
        shape: Rc::new(shape),
        acks: Acks::Synced,
        idempotent: true,
        stamp_since: None,
    }
}

#[test]
fn produced_batches_are_read_back_with_timestamps() {
    let mock = Mock::start();
    let system = Native::new(std::slice::from_ref(&mock.address));
    let topic = Topic { name: "t".into(), partitions: 2 };
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let shape = Shape { records: 3, keys: 10, ..Shape::single(4000) };
    let done: Result<()> = runtime.block_on(async {
        system.create(&topic).await?;
        let since = Instant::now();
        let mut producer = system
            .producer(ProducerSpec { stamp_since: Some(since), ..spec(&topic, shape.clone()) })
            .await?;
        assert_eq!(producer.partition_count(), 2);
        let sent: Vec<Instant> =
            (0..20).map(|n| since + std::time::Duration::from_micros(n)).collect();
        let mut acks = Vec::new();
        for (slot, at) in sent.iter().enumerate() {
            producer.put(slot, slot % 2, *at)?;
        }
        while acks.len() < sent.len() {
            producer.receive_acks(&mut acks).await?;
        }
        assert!(acks.iter().enumerate().all(|(n, ack)| ack.slot == n && ack.accepted));
        let consumer = ConsumerSpec {
            index: ConnectionIndex { number: 0, total: 1 },
            topics: vec![topic.clone()],
            reading: ReadMode::Once { background: false },
            fetch_bytes: 40_000,
            verify: true,
            stamps_of: Some(Rc::new(shape.clone())),
        };
        let mut consumer = system.consumer(consumer).await?;
        let (mut chunk, mut stamps, mut read) = (Chunk::default(), Vec::new(), 0);
        while !chunk.finished {
            consumer.fetch(&mut chunk).await?;
            stamps.append(&mut chunk.stamps);
            read += chunk.records;
        }
        stamps.sort_unstable();
        assert_eq!(stamps, (0..20).map(|n| n * 1000).collect::<Vec<u64>>());
        assert_eq!(read, 60);
        Ok(())
    });
    done.expect("the mock answers");
    let state = mock.state();
    let (_, batch) = &state.topics["t"][1].batches[0];
    let first = records(batch, DecompressLimits::default())
        .expect("a batch")
        .next()
        .expect("a record")
        .expect("whole");
    assert_eq!(first.value.expect("a value").len(), 4000);
    assert_eq!(first.key.expect("a key").len(), 12);
}

#[test]
fn errors_include_their_cause() {
    let mock = Mock::start();
    let system = Native::new(std::slice::from_ref(&mock.address));
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let missing = Topic { name: "missing".into(), partitions: 1 };
    let error = runtime
        .block_on(system.producer(spec(&missing, Shape::single(10))))
        .expect_err("no such topic");
    assert!(format!("{error:#}").contains("no such topic"), "{error:#}");
    let offline = Native::new(&["127.0.0.1:1".into()]);
    let error = runtime.block_on(offline.describe()).expect_err("no server is listening");
    assert!(format!("{error:#}").contains("connecting to 127.0.0.1:1"), "{error:#}");
}

#[test]
fn compressed_or_short_values_cannot_be_stamped() {
    let shape = Shape { compression: crate::args::Codec::Zstd, ..Shape::single(100) };
    assert!(producer::stamp_at(&shape).is_err());
    assert!(producer::stamp_at(&Shape::single(4)).is_err());
}

#[test]
fn coverage_omits_the_partitions_of_cores_without_a_connection() {
    let locations = [location(0, "a"), location(1, "b"), location(2, "a")];
    assert_eq!([1, 2, 5].map(|n| Coverage::of(&locations, n).partitions_used), [2, 3, 3]);
}
