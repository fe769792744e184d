//! Shared test helpers. The `kafka-protocol` crate is the reference implementation.

use crate::{
    CurrentLeader, NodeEndpoint, ResponseBody, StrBytes, TopicId, TopicKey, WireError, Writer,
};
use bytes::{Bytes, BytesMut};
use kafka_protocol::{
    messages::{ResponseHeader, TopicName},
    protocol::{Decodable, Encodable},
};
use proptest::prelude::*;

/// Encodes a message with `kafka-protocol`.
pub(crate) fn reference_encode(message: &impl Encodable, version: i16) -> Bytes {
    let mut out = BytesMut::new();
    message.encode(&mut out, version).expect("a message of this version");
    out.freeze()
}

/// Encodes a response and decodes all of it with `kafka-protocol`, checking the frame length and
/// correlation id.
pub(crate) fn reference_decode<A: ResponseBody, T: Decodable>(response: &A, version: i16) -> T {
    let frame = Bytes::from(response.frame(version, 4711).concat());
    let mut rest = strip_length(frame);
    let header =
        ResponseHeader::decode(&mut rest, A::API.response_header(version)).expect("a header");
    assert_eq!(header.correlation_id, 4711);
    let message = T::decode(&mut rest, version).expect("a body of this version");
    assert!(rest.is_empty(), "{} bytes follow", rest.len());
    message
}

/// Encodes a response body with the handwritten encoder.
pub(crate) fn encode_body<A: ResponseBody>(response: &A, version: i16) -> Bytes {
    let mut w = Writer::new(A::API.is_flexible(version));
    response.write(&mut w, version);
    Bytes::from(w.finish().concat())
}

/// Checks and strips a frame's length prefix.
pub(crate) fn strip_length(mut frame: Bytes) -> Bytes {
    let length = frame.split_to(4);
    assert_eq!(length, (frame.len() as i32).to_be_bytes()[..], "the frame's length");
    frame
}

/// Converts a topic id to the UUID type of `kafka-protocol`.
pub(crate) fn uuid<T: TryFrom<Vec<u8>, Error: std::fmt::Debug>>(id: TopicId) -> T {
    T::try_from(id.0.to_vec()).expect("sixteen bytes")
}

/// Returns a topic key: the name, or an id derived from it.
pub(crate) fn key(name: &StrBytes, by_id: bool) -> TopicKey {
    let mut id = TopicId::ZERO;
    id.0.iter_mut().zip(name.as_bytes()).for_each(|(byte, of)| *byte = *of);
    if by_id { TopicKey::Id(id) } else { TopicKey::Name(name.clone()) }
}

/// Splits a topic key into the name and id fields of `kafka-protocol`, only one of which is set.
pub(crate) fn named<T: TryFrom<Vec<u8>, Error: std::fmt::Debug>>(
    topic: &TopicKey,
) -> (TopicName, T) {
    match topic {
        TopicKey::Name(name) => (TopicName(name.clone()), uuid(TopicId::ZERO)),
        TopicKey::Id(id) => (TopicName::default(), uuid(*id)),
    }
}

/// Generates a known or unknown current leader.
pub(crate) fn leader() -> impl Strategy<Value = CurrentLeader> {
    (-1..3_i32, -1..3_i32)
        .prop_map(|(leader_id, leader_epoch)| CurrentLeader { leader_id, leader_epoch })
}

/// Generates broker endpoints.
pub(crate) fn endpoints() -> impl Strategy<Value = Vec<NodeEndpoint>> {
    let one = (any::<i32>(), text(), any::<i32>(), proptest::option::of(text()));
    proptest::collection::vec(
        one.prop_map(|(node_id, host, port, rack)| NodeEndpoint { node_id, host, port, rack }),
        0..3,
    )
}

/// Generates an arbitrary short string.
pub(crate) fn text() -> impl Strategy<Value = StrBytes> {
    ".{0,20}".prop_map(StrBytes::from_string)
}

/// Generates opaque record bytes.
pub(crate) fn records() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        proptest::collection::vec(any::<u8>(), 0..60).prop_map(Bytes::from),
        (1000..3000_usize).prop_map(|n| Bytes::from(vec![n as u8; n])),
    ]
}

/// Calls `read` with mutations of the valid `body`. Truncations must be rejected, and no mutation
/// may panic.
pub(crate) fn check_mutations<T>(body: &Bytes, read: impl Fn(Bytes) -> Result<T, WireError>) {
    assert!(read(body.clone()).is_ok(), "the original body is invalid");
    for n in 0..body.len() {
        assert!(read(body.slice(..n)).is_err(), "{n} of {} bytes were read", body.len());
    }
    let longer = Bytes::from([body, &[0, 7, 0xff][..]].concat());
    assert!(read(longer).is_ok(), "trailing bytes are ignored");
    let over = |at: usize, bytes: &[u8]| {
        let mut changed = body.to_vec();
        let end = body.len().min(at + bytes.len());
        changed[at..end].copy_from_slice(&bytes[..end - at]);
        let _ = read(Bytes::from(changed));
    };
    for at in 0..body.len() {
        for byte in [0, 1, 2, 0x7f, 0x80, 0xff, body[at] ^ 1, body[at].wrapping_add(1)] {
            over(at, &[byte]);
        }
        // A length may begin anywhere: legacy ones of four bytes and of two, and a compact one that
        // takes the place of one byte.
        for length in [i32::MAX, i32::MIN, -2, -1, 0x00ff_ffff] {
            over(at, &length.to_be_bytes());
        }
        for length in [i16::MAX, i16::MIN, -2, -1] {
            over(at, &length.to_be_bytes());
        }
        let compact = [&body[..at], &[0xff, 0xff, 0xff, 0xff, 0x0f], &body[at + 1..]].concat();
        let _ = read(Bytes::from(compact));
    }
}

/// Appends an unknown tagged field to a flexible body that ends without tagged fields.
pub(crate) fn with_a_tag(body: &Bytes) -> Bytes {
    assert_eq!(body.last(), Some(&0), "no tagged fields");
    Bytes::from([&body[..body.len() - 1], &[1, 99, 3, 1, 2, 3]].concat())
}
