//! Clients that request a lot of data and read it slowly or never.

use crate::bounded::{
    honest::Honest,
    node::{MEMORY, Measured},
    wire::{Client, Swarm, fill, frame},
};
use bytes::Bytes;
use millpond_wire::messages::{Fetch, FetchPartition, Kind, Metadata};
use std::time::{Duration, Instant};

const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a fetch request for the maximum response size.
fn fetch(n: usize) -> Bytes {
    let at = FetchPartition {
        topic: "full".into(),
        partition: (n / 2 % 2) as u32,
        offset: (n as u64 * 7) % 1_000,
        bytes_max: 0,
        ..FetchPartition::default()
    };
    frame(
        Kind::Fetch,
        &Fetch { partitions: vec![at], bytes_max: 8 << 20, wait_ms_max: 0, ..Fetch::default() },
        &[],
    )
}

/// More than memory holds, so that most of it is read from the disk.
const STORED: usize = 2 * MEMORY.0 as usize;

#[test]
fn a_client_that_never_reads() {
    let node = Measured::start();
    fill(&node, STORED);
    let mut honest = Honest::new(&node);
    let mut swarm = Swarm::connect(&node, 200);
    swarm.set_output(|n| Bytes::from(fetch(n).repeat(1_000)));
    swarm.push(SEND_TIMEOUT);
    honest.round(&node);
    node.check_memory();
}

/// The consumers keep reading small amounts, so none of them counts as stalled.
#[test]
fn slow_consumers() {
    let node = Measured::start();
    fill(&node, STORED);
    let mut honest = Honest::new(&node);
    let mut swarm = Swarm::connect(&node, 100);
    swarm.set_output(|n| Bytes::from(fetch(n).repeat(100)));
    let until = Instant::now() + Duration::from_secs(8);
    let mut rounds = 0;
    let mut taken = 0;
    while Instant::now() < until {
        swarm.push(Duration::from_millis(10));
        taken += swarm.read_some(16 << 10);
        rounds += 1;
        if rounds % 20 == 0 {
            honest.round(&node);
        }
    }
    println!("{taken} bytes were taken in {rounds} rounds");
    assert!(taken > 0);
    assert!(swarm.alive() > 0, "connections that make progress stay open");
    node.check_memory();
}

/// A slow but steady consumer eventually receives all records in order.
#[test]
fn a_steady_slow_consumer_gets_all() {
    let node = Measured::start();
    fill(&node, MEMORY.0 as usize / 2);
    let mut honest = Honest::new(&node);
    let mut swarm = Swarm::connect(&node, 100);
    swarm.set_output(|n| Bytes::from(fetch(n).repeat(1_000)));
    swarm.push(SEND_TIMEOUT);
    let mut client = Client::connect(&node.core_address(0));
    let mut next = 0;
    let end = loop {
        let at = FetchPartition {
            topic: "full".into(),
            partition: 0,
            offset: next,
            bytes_max: 0,
            ..FetchPartition::default()
        };
        let (reply, payload): (millpond_wire::messages::FetchReply, _) = client.get(
            Kind::Fetch,
            &Fetch { partitions: vec![at], bytes_max: 1 << 20, wait_ms_max: 0, ..Fetch::default() },
        );
        assert!(reply.partitions[0].failure.is_none(), "{reply:?}");
        for batch in millpond_batch::split(&payload) {
            let (header, _) = batch.expect("whole batches");
            assert_eq!(header.base_offset, next, "in order, without a gap");
            next = header.next_offset();
        }
        if next == reply.partitions[0].end_offset {
            break next;
        }
        std::thread::sleep(Duration::from_millis(5));
    };
    println!("{end} records, beside a hundred that do not read");
    honest.round(&node);
    node.check_memory();
}

/// Memory is also bounded for responses other than fetches.
#[test]
fn unread_metadata_responses_use_bounded_memory() {
    let node = Measured::start();
    fill(&node, MEMORY.0 as usize);
    let mut client = Client::connect(&node.address());
    for topic in 0..20 {
        client.create(&format!("wide-{topic}"), 500);
    }
    let mut honest = Honest::new(&node);
    let one = frame(Kind::Metadata, &Metadata { internal: true, ..Metadata::default() }, &[]);
    let many = Bytes::from(one.repeat(2_000));
    let mut swarm = Swarm::connect(&node, 400);
    swarm.set_output(|_| many.clone());
    swarm.push(SEND_TIMEOUT);
    honest.round(&node);
    node.check_memory();
}
