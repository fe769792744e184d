//! Malformed input: partial frames, oversized frames, other protocols, and floods of tiny frames.

use crate::{
    bounded::{
        honest::Honest,
        node::{MEMORY, Measured},
        wire::{Client, Response, Swarm, batch, fill, frame, hello, produce},
    },
    harness::wait::{holds, until},
};
use bytes::{BufMut, Bytes, BytesMut};
use millpond_wire::{
    VERSION,
    frame::{Flags, encode},
    messages::{
        Code, DisownTransaction, EndTransaction, EndTransactionReply, Hello, Kind, Metadata, Ping,
        TopicPartitions, Welcome,
    },
};
use std::time::Duration;

const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the first `sent` bytes (at least the header) of a frame whose length field is `claimed`.
fn partial_frame(claimed: u32, sent: usize) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_u32_le(claimed);
    bytes.put_u16_le(Kind::Produce as u16);
    bytes.put_u16_le(0);
    bytes.put_u64_le(1);
    bytes.put_u32_le(0);
    bytes.put_bytes(0x55, sent.saturating_sub(bytes.len()));
    bytes.freeze()
}

/// Returns the maximum frame size that the server advertises.
fn frame_bytes_max(node: &Measured) -> u32 {
    let hello = Hello { version_min: VERSION, version_max: VERSION, ..Hello::default() };
    let (welcome, _): (Welcome, _) = Client::connect_raw(&node.address()).get(Kind::Hello, &hello);
    assert!(welcome.frame_bytes_max >= 4 << 20, "a batch of the default maximum size fits");
    welcome.frame_bytes_max
}

/// A peer that claims to be a node can end transactions, but not in internal topics, whose replay
/// does not handle markers.
#[test]
fn transactions_cannot_be_ended_in_internal_topics() {
    let mut node = Measured::start();
    let ours: Vec<TopicPartitions> = ["__consumer_offsets", "__meta"]
        .map(|topic| TopicPartitions { topic: topic.into(), partitions: vec![0] })
        .into();
    let end = EndTransaction {
        commit_ms: 0,
        producer_id: 1,
        number: 1,
        commit: true,
        partitions: ours.clone(),
        ..EndTransaction::default()
    };
    let refused = Client::connect(&node.address()).request(Kind::EndTransaction, &end).failure();
    assert_eq!(refused.code(), Code::BadRequest, "a client: {refused:?}");
    let refused = Client::connect(&node.address())
        .request(Kind::DisownTransaction, &DisownTransaction::default())
        .failure();
    assert_eq!(refused.code(), Code::BadRequest, "a client: {refused:?}");
    for core in 0..2 {
        let mut client = Client::connect_raw(&node.core_address(core));
        let hello =
            Hello { version_min: VERSION, version_max: VERSION, from_node: 7, ..Hello::default() };
        let (_, _): (Welcome, _) = client.get(Kind::Hello, &hello);
        let (left, _): (EndTransactionReply, _) = client.get(Kind::EndTransaction, &end);
        assert_eq!(left.partitions, ours);
    }
    node.kill();
    node.serve();
    Client::connect(&node.address()).create("after", 2);
}

/// Over a thousand connections send partial headers, small frames or large frames, and then stall.
#[test]
fn stalled_partial_frames_use_bounded_memory() {
    let node = Measured::start();
    fill(&node, MEMORY.0 as usize);
    let mut honest = Honest::new(&node);
    let mut heads = Swarm::connect(&node, 300);
    heads.set_output(|_| partial_frame(100_000, 7));
    heads.push(SEND_TIMEOUT);
    let mut small = Swarm::connect(&node, 800);
    small.set_output(|_| partial_frame(30_000, 15_000));
    small.push(SEND_TIMEOUT);
    honest.round(&node);
    let mut large = Swarm::connect(&node, 300);
    large.set_output(|_| partial_frame(2 << 20, 1 << 20));
    large.push(SEND_TIMEOUT);
    honest.round(&node);
    let mut huge = Swarm::connect(&node, 50);
    let limit = frame_bytes_max(&node);
    huge.set_output(|_| partial_frame(limit, limit as usize - 1_000));
    huge.push(SEND_TIMEOUT);
    honest.round(&node);
    node.check_memory();
}

#[test]
fn a_frame_of_two_gibibytes_is_refused_by_its_length() {
    let node = Measured::start();
    let mut honest = Honest::new(&node);
    let limit = frame_bytes_max(&node);
    for claimed in [1_u32 << 31, u32::MAX, limit + 1] {
        let mut client = Client::connect(&node.address());
        client.write(&partial_frame(claimed, 1_000));
        let failure = client.read_response().failure();
        assert_eq!(failure.code(), Code::TooLarge);
        assert!(
            failure.message.contains(&claimed.to_string())
                && failure.message.contains(&limit.to_string()),
            "{failure:?}"
        );
        assert!(!failure.advice.is_empty());
        assert!(matches!(client.read_response(), Response::Closed));
    }
    // Frames of the maximum size use memory as their bytes arrive, not by their declared length.
    let before = node.resident();
    let mut claims = Swarm::connect(&node, 500);
    claims.set_output(|_| partial_frame(limit, 100));
    claims.push(SEND_TIMEOUT);
    honest.round(&node);
    println!("500 claims of {limit} bytes: {before} before, {} now", node.resident());
    node.check_memory();
}

#[test]
fn invalid_frames_are_rejected() {
    let node = Measured::start();
    let mut honest = Honest::new(&node);
    let http = b"GET / HTTP/1.1\r\nHost: localhost\r\nUser-Agent: somebody\r\n\r\n".to_vec();
    let tls = [&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3][..], &[0x5a; 500]].concat();
    let kafka = [&[0, 0, 0, 35, 0, 18, 0, 4, 0, 0, 0, 1, 0, 4][..], b"kcat", &[0; 20]].concat();
    for (what, bytes) in [
        ("http", http.clone()),
        ("tls", tls),
        ("kafka", kafka),
        ("zeros", vec![0; 1_000]),
        ("ones", vec![0xff; 1_000]),
    ] {
        for after_handshake in [false, true] {
            let mut client = if after_handshake {
                Client::connect(&node.address())
            } else {
                Client::connect_raw(&node.address())
            };
            client.write(&bytes);
            if !after_handshake && what == "kafka" {
                // This is detected as Kafka's protocol, which has no response to a malformed
                // request.
                assert!(matches!(client.read_response(), Response::Closed), "{what}");
                continue;
            }
            let failure = client.read_response().failure();
            assert!(
                matches!(failure.code(), Code::TooLarge | Code::BadRequest),
                "{what}: {failure:?}"
            );
            assert!(
                !failure.message.is_empty() && !failure.advice.is_empty(),
                "{what}: {failure:?}"
            );
            assert!(matches!(client.read_response(), Response::Closed), "{what}");
        }
    }
    // Flood the server without reading responses.
    let mut flood = Swarm::connect_raw(&node, 300);
    let noise: Vec<u8> =
        (0..1_u64 << 20).map(|n| (n.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 40) as u8).collect();
    let noise = Bytes::from(noise);
    let http = Bytes::from(http.repeat(10_000));
    flood.set_output(|n| if n % 2 == 0 { noise.slice(n..) } else { http.clone() });
    flood.push(SEND_TIMEOUT);
    honest.round(&node);
    flood.wait_until_closed();
    node.check_memory();
}

#[test]
fn unsupported_versions_and_protocol_violations_get_clear_errors() {
    let node = Measured::start();
    for (version_min, version_max) in [(0, 0), (VERSION + 1, VERSION + 9), (u32::MAX, u32::MAX)] {
        let mut client = Client::connect_raw(&node.address());
        let failure = client
            .request(Kind::Hello, &Hello { version_min, version_max, ..Hello::default() })
            .failure();
        assert_eq!(failure.code(), Code::UnsupportedVersion);
        assert!(failure.message.contains(&format!("this server {VERSION}")), "{failure:?}");
        assert!(matches!(client.read_response(), Response::Closed));
    }
    // A client that also supports newer versions is accepted.
    let mut client = Client::connect_raw(&node.address());
    assert!(matches!(
        client.request(Kind::Hello, &Hello { version_min: 0, version_max: 99, ..Hello::default() }),
        Response::Reply(_)
    ));
    let mut no_handshake = Client::connect_raw(&node.address());
    let failure = no_handshake.request(Kind::Metadata, &Metadata::default()).failure();
    assert_eq!(failure.code(), Code::BadRequest);
    assert!(failure.message.contains("Hello"), "{failure:?}");
    assert!(matches!(no_handshake.read_response(), Response::Closed));
    let mut confused = Client::connect(&node.address());
    confused.write(&encode(Kind::Ping, Flags::REPLY, 3, &Ping {}, 0));
    assert_eq!(confused.read_response().failure().code(), Code::BadRequest);
    assert!(matches!(confused.read_response(), Response::Closed));
    let mut newer = Client::connect(&node.address());
    let mut unknown = BytesMut::from(&frame(Kind::Ping, &Ping {}, &[])[..]);
    unknown[4..6].copy_from_slice(&999_u16.to_le_bytes());
    newer.write(&unknown);
    // The response echoes the unknown kind, so the test client cannot decode it.
    let text = String::from_utf8_lossy(&newer.read_until_closed()).into_owned();
    assert!(text.contains("unknown frame kind 999"), "{text}");
    // An unparsable message gets an error response, and the connection stays open.
    let mut garbled = Client::connect(&node.address());
    for kind in [
        Kind::Produce,
        Kind::Fetch,
        Kind::Metadata,
        Kind::CreateTopic,
        Kind::GroupHeartbeat,
        Kind::CommitOffsets,
    ] {
        let mut bytes = BytesMut::new();
        bytes.put_u32_le(16 + 5);
        bytes.put_u16_le(kind as u16);
        bytes.put_u16_le(0);
        bytes.put_u64_le(1);
        bytes.put_u32_le(5);
        bytes.put_slice(&[0x0a, 0xff, 0xff, 0xff, 0x7f]);
        garbled.write(&bytes);
        assert_eq!(garbled.read_response().failure().code(), Code::BadRequest, "{kind:?}");
    }
    Honest::new(&node).round(&node);
    node.check_memory();
}

/// Clients flood the server with minimal frames and never read. Another client then sends one byte
/// at a time.
#[test]
fn flood_of_tiny_frames_uses_bounded_memory() {
    let node = Measured::start();
    fill(&node, MEMORY.0 as usize);
    let mut honest = Honest::new(&node);
    let ping = frame(Kind::Ping, &Ping {}, &[]);
    let pings = Bytes::from(ping.repeat(200_000));
    let mut swarm = Swarm::connect(&node, 300);
    swarm.set_output(|_| pings.clone());
    swarm.push(SEND_TIMEOUT);
    honest.round(&node);
    // Batches of one small record each, in one frame each.
    let small = produce("honest-not", 0, &[batch(b"x")]);
    let small = Bytes::from(small.repeat(20_000));
    let mut producers = Swarm::connect(&node, 300);
    producers.set_output(|_| small.clone());
    producers.push(SEND_TIMEOUT);
    honest.round(&node);
    let mut slow = Client::connect_raw(&node.address());
    for byte in hello().iter().chain(&ping[..]) {
        slow.write(&[*byte]);
    }
    assert!(matches!(slow.read_response(), Response::Reply(_)));
    assert!(matches!(slow.read_response(), Response::Reply(_)));
    node.check_memory();
}

/// A small batch that arrives in a large read must not pin the whole receive buffer.
#[test]
fn small_batch_does_not_pin_its_receive_buffer() {
    let node = Measured::start();
    fill(&node, MEMORY.0 as usize);
    let mut honest = Honest::new(&node);
    let mut client = Client::connect(&node.address());
    client.create("kept", 2);
    let mut swarm = Swarm::connect(&node, 20);
    let ping = frame(Kind::Ping, &Ping {}, &[]);
    let mixed = [&produce("kept", 0, &[batch(&[7; 5_000])])[..], &ping.repeat(10_000)[..]].concat();
    let mixed = Bytes::from(mixed.repeat(20));
    swarm.set_output(|_| mixed.clone());
    until("all is sent", || {
        swarm.push(Duration::from_millis(20));
        holds(swarm.read_some(1 << 20) == 0, "more arrives")
    });
    honest.round(&node);
    node.check_memory();
}
