//! A well-behaved client that must be served under any abuse. It writes a few records and reads
//! them back.

use crate::{
    bounded::{
        node::Measured,
        wire::{Client, Response, batch},
    },
    harness::node::CORES,
};
use bytes::Bytes;
use millpond_batch::{DecompressLimits, records, split};
use millpond_wire::messages::{
    Fetch, FetchPartition, FetchReply, Kind, ListOffset, ListOffsets, ListOffsetsReply,
};
use std::time::{Duration, Instant};

/// Latency limit for a small request of the honest client while abusive clients load the machine.
const SERVED_WITHIN: Duration = Duration::from_secs(10);
/// Write and read cycles per round.
const TIMES: usize = 10;

/// A well-behaved client with one connection to each core.
pub(crate) struct Honest {
    clients: Vec<Client>,
    written: Vec<Vec<u8>>,
}

impl Honest {
    /// Connects, and makes the topic `honest`.
    pub(crate) fn new(node: &Measured) -> Self {
        let mut first = Client::connect(&node.address());
        first.create("honest", 2);
        first.create("honest-large", 1);
        Self::connect(node, Vec::new())
    }

    /// Connects to the existing topic, which must contain the records in `written`.
    fn connect(node: &Measured, written: Vec<Vec<u8>>) -> Self {
        Self {
            clients: (0..CORES).map(|core| Client::connect(&node.core_address(core))).collect(),
            written,
        }
    }

    /// Replaces all connections with new ones.
    pub(crate) fn reconnect(&mut self, node: &Measured) {
        *self = Self::connect(node, std::mem::take(&mut self.written));
    }

    /// Writes and reads through every core, in a partition of each core; panics if anything fails
    /// or takes too long. New connections are served too.
    pub(crate) fn round(&mut self, node: &Measured) {
        let began = Instant::now();
        let mut worst = Duration::ZERO;
        for turn in 0..TIMES {
            if turn == TIMES / 2 {
                self.reconnect(node);
                self.write_large();
            }
            for core in 0..self.clients.len() {
                let began = Instant::now();
                // One partition is local to this core; requests for the other are forwarded.
                self.write(core);
                self.read(core, (self.written.len() / 2).saturating_sub(1));
                worst = worst.max(began.elapsed());
                assert!(worst < SERVED_WITHIN, "the honest client had to wait {worst:?}");
            }
        }
        println!(
            "honest: {TIMES} times through each core in {:?}, the slowest took {worst:?}",
            began.elapsed()
        );
    }

    /// Checks that all acknowledged records are present and in order.
    pub(crate) fn check_all(&mut self) {
        self.read(0, 0);
    }

    /// Produces through every core a batch that exceeds the per-connection buffer.
    fn write_large(&mut self) {
        for client in &mut self.clients {
            let began = Instant::now();
            let reply = client.produce("honest-large", 0, &[batch(&[7; 100_000])]);
            assert!(reply.results.iter().all(|r| r.failure.is_none()), "{reply:?}");
            let batch = began.elapsed();
            // Also send a large request message.
            let at = ListOffset {
                topic: "honest".into(),
                partition: 0,
                time_ms: -1,
                committed: false,
                leader_epoch: None,
            };
            let (offsets, _): (ListOffsetsReply, _) =
                client.get(Kind::ListOffsets, &ListOffsets { partitions: vec![at; 1_000] });
            assert!(
                offsets.results.len() == 1_000
                    && offsets.results.iter().all(|r| r.failure.is_none())
            );
            println!(
                "honest: a batch of 100,000 bytes took {batch:?}, with a long message {:?}",
                began.elapsed()
            );
            assert!(began.elapsed() < SERVED_WITHIN, "large requests took {:?}", began.elapsed());
        }
    }

    /// One record in each partition, both acknowledged.
    fn write(&mut self, core: usize) {
        let value =
            format!("record {} of the honest client {}", self.written.len(), "x".repeat(1_000));
        for partition in 0..2 {
            let reply = self.clients[core].produce("honest", partition, &[batch(value.as_bytes())]);
            assert_eq!(reply.results.len(), 1);
            assert!(reply.results[0].failure.is_none(), "{reply:?}");
            assert_eq!(reply.results[0].base_offset, self.written.len() as u64);
        }
        self.written.push(value.into_bytes());
    }

    fn read(&mut self, core: usize, from: usize) {
        for partition in 0..2 {
            let mut next = from;
            while next < self.written.len() {
                let at = FetchPartition {
                    topic: "honest".into(),
                    partition,
                    offset: next as u64,
                    bytes_max: 0,
                    ..FetchPartition::default()
                };
                let fetch = Fetch {
                    partitions: vec![at],
                    bytes_max: 1 << 20,
                    wait_ms_max: 1_000,
                    ..Fetch::default()
                };
                let (reply, payload): (FetchReply, _) =
                    match self.clients[core].request(Kind::Fetch, &fetch) {
                        Response::Reply(frame) => {
                            (frame.message().expect("a fetch response"), frame.payload)
                        }
                        other => panic!("fetch: {other:?}"),
                    };
                assert!(reply.partitions[0].failure.is_none(), "{reply:?}");
                for batch in split(&payload) {
                    let batch = Bytes::copy_from_slice(batch.expect("whole batches").1);
                    for record in records(&batch, DecompressLimits::default()).expect("a batch") {
                        let record = record.expect("a record");
                        if record.offset as usize == next {
                            assert_eq!(
                                record.value.as_deref(),
                                Some(&self.written[next][..]),
                                "record {next} of {partition}"
                            );
                            next += 1;
                        }
                    }
                }
            }
        }
    }
}
