//! Decompression bombs: small batches that decompress to a huge size.

use crate::bounded::{
    honest::Honest,
    node::{MEMORY, Measured},
    wire::{Client, compressed_batch, fill},
};
use bytes::BytesMut;
use millpond_batch::Compression;
use millpond_wire::messages::{
    Code, CreateTopic, Kind, ListOffset, ListOffsets, ListOffsetsReply, Setting, TopicReply,
};
use std::time::{Duration, Instant};

/// Decompressed size of each bomb: twice the memory budget. Snappy is excluded because its frame
/// would be too large.
const BOMB_BYTES: usize = 256 << 20;
const BOMBS: [Compression; 3] = [Compression::Zstd, Compression::Gzip, Compression::Lz4];
/// Codecs with a decompressed size in bytes that is still accepted: at any compression ratio, or
/// for Snappy because its ratio is low.
const LARGE: [(Compression, usize); 4] = [
    (Compression::Zstd, 15 << 20),
    (Compression::Gzip, 15 << 20),
    (Compression::Lz4, 15 << 20),
    (Compression::Snappy, 60 << 20),
];

fn setting(name: &str, value: &str) -> Setting {
    Setting { name: name.into(), value: value.into(), is_default: false }
}

/// Bombs are rejected without being fully decompressed. Accepted batches are decompressed again by
/// timestamp lookups and compaction.
#[test]
fn decompression_bombs_do_not_exceed_the_memory_budget() {
    let node = Measured::start();
    fill(&node, MEMORY.0 as usize);
    let mut honest = Honest::new(&node);
    let mut client = Client::connect(&node.address());
    let settings = |compact: bool| {
        let mut settings =
            vec![setting("retention.ms", "-1"), setting("max.message.bytes", "16777216")];
        if compact {
            settings.extend([
                setting("cleanup.policy", "compact"),
                setting("segment.bytes", "16777216"),
                setting("segment.ms", "1000"),
            ]);
            settings.push(setting("min.compaction.lag.ms", "0"));
        }
        settings
    };
    for (name, compact) in [("bombs", false), ("compacted", true)] {
        let create = CreateTopic {
            name: name.into(),
            partitions: 4,
            settings: settings(compact),
            ..CreateTopic::default()
        };
        let (_, _): (TopicReply, _) = client.get(Kind::CreateTopic, &create);
    }
    for codec in BOMBS {
        let bomb = compressed_batch(&vec![0; BOMB_BYTES], codec);
        println!("{codec}: {} bytes for {BOMB_BYTES}", bomb.len());
        for _ in 0..5 {
            let reply = client.produce("bombs", 0, std::slice::from_ref(&bomb));
            let failure = reply.results[0].failure.as_ref().expect("refused");
            assert!(
                failure.code() == Code::BadBatch
                    && failure.message.contains("decompresses to more than"),
                "{failure:?}"
            );
            honest.round(&node);
        }
        node.check_memory();
    }
    let large: Vec<BytesMut> =
        LARGE.iter().map(|(codec, bytes)| compressed_batch(&vec![0; *bytes], *codec)).collect();
    for (number, bomb) in large.iter().enumerate() {
        for (topic, partition) in [("bombs", number as u32), ("compacted", 0), ("compacted", 1)] {
            let reply = client.produce(topic, partition, std::slice::from_ref(bomb));
            assert!(reply.results[0].failure.is_none(), "{reply:?}");
        }
    }
    // A timestamp lookup decompresses records.
    for _ in 0..5 {
        let at = |partition| ListOffset {
            topic: "bombs".into(),
            partition,
            time_ms: 1_600_000_000_000,
            committed: false,
            leader_epoch: None,
        };
        let (reply, _): (ListOffsetsReply, _) =
            client.get(Kind::ListOffsets, &ListOffsets { partitions: (0..4).map(at).collect() });
        assert!(reply.results.iter().all(|r| r.failure.is_none() && r.offset == 0), "{reply:?}");
        honest.round(&node);
    }
    // And so does compaction, once there is something to compact.
    let small: Vec<BytesMut> =
        (0..8).map(|_| compressed_batch(&[1; 200_000], Compression::None)).collect();
    for partition in 0..2 {
        for _ in 0..2 {
            let reply = client.produce("compacted", partition, &small);
            assert!(reply.results.iter().all(|r| r.failure.is_none()), "{reply:?}");
        }
    }
    let until = Instant::now() + Duration::from_secs(4);
    while Instant::now() < until {
        honest.round(&node);
    }
    node.check_memory();
}
