//! Malformed requests for every API and version: truncation, wrong lengths and counts, and inserted
//! garbage.

use super::{
    client::{Raw, Received, advertised},
    requests::{ValidRequest, frame},
};
use crate::{
    bounded::{honest::Honest, node::Measured},
    harness::wait::TIMEOUT,
};
use std::time::Duration;

/// Number of concurrent connections.
const AT_ONCE: usize = 100;
/// Timeout for requests that may legitimately block.
const BLOCKING_TIMEOUT: Duration = Duration::from_secs(3);
/// Keys of Fetch, JoinGroup and SyncGroup, which may block, especially with a corrupted byte.
const BLOCKING_APIS: [i16; 3] = [1, 11, 14];
/// Maximum number of positions at which a body is corrupted.
const POSITIONS_MAX: usize = 12;

/// Invalid or huge lengths and counts.
const LENGTHS: [i32; 4] = [i32::MAX, i32::MIN, -1, 0x00ff_ffff];
/// The longest varint there is.
const HUGE: [u8; 5] = [0xff, 0xff, 0xff, 0xff, 0x0f];

/// Returns up to `POSITIONS_MAX` evenly spaced positions in a body.
fn positions(len: usize) -> impl Iterator<Item = usize> {
    let step = len.div_ceil(POSITIONS_MAX).max(1);
    (0..len).step_by(step)
}

/// Returns corrupted variants of a request, each to be sent on its own connection.
fn broken(valid: &ValidRequest) -> Vec<Vec<u8>> {
    let (body, frame) = (&valid.body, valid.frame());
    let mut all = Vec::new();
    for at in positions(body.len()) {
        // A truncated body with a matching frame length, then a truncated frame.
        all.push(valid.with(&body[..at]));
        all.push(frame[..at.min(frame.len() - 1)].to_vec());
        for length in LENGTHS {
            let mut changed = body.clone();
            let end = changed.len().min(at + 4);
            changed[at..end].copy_from_slice(&length.to_be_bytes()[..end - at]);
            all.push(valid.with(&changed));
        }
        all.push(valid.with(&[&body[..at], &HUGE, &body[at + 1..]].concat()));
    }
    for len in LENGTHS.into_iter().chain([0, 1, 7, frame.len() as i32 - 3, frame.len() as i32 - 5])
    {
        all.push([&len.to_be_bytes()[..], &frame[4..], &frame].concat());
    }
    if valid.flexible && !body.is_empty() {
        let before = &body[..body.len() - 1];
        // Invalid tagged fields: a count that exceeds the bytes, a huge size, and a size that is
        // too small.
        for tags in [&HUGE[..], &[&[1, 0][..], &HUGE].concat(), &[1, 0, 1, 0, 0], &[2, 0, 0, 0, 0]]
        {
            all.push(valid.with(&[before, tags].concat()));
        }
    }
    all.push(valid.with(&[&body[..], &[0]].concat()));
    all.push([&frame[..], &[0xff; 40]].concat());
    all
}

/// Sends each input on its own connection after an ApiVersions request that selects the protocol,
/// then half-closes and reads to the end.
fn send_each(node: &Measured, key: i16, all: &[Vec<u8>]) {
    for some in all.chunks(AT_ONCE) {
        let mut open: Vec<Raw> = some
            .iter()
            .map(|bytes| {
                let mut raw = Raw::connect(&node.address());
                raw.send(&frame(18, 0, false, &[]));
                raw.send(bytes);
                raw.end();
                raw
            })
            .collect();
        for (raw, bytes) in open.iter_mut().zip(some) {
            let may_wait = BLOCKING_APIS.contains(&key);
            let Received { responses, closed } =
                raw.drain(if may_wait { BLOCKING_TIMEOUT } else { TIMEOUT });
            assert!(closed || may_wait, "API {key} neither answered nor closed: {bytes:02x?}");
            assert!(responses <= 3, "{responses} answers to API {key}: {bytes:02x?}");
        }
    }
}

#[test]
fn malformed_requests_do_not_affect_other_clients() {
    let node = Measured::start();
    let mut honest = Honest::new(&node);
    crate::bounded::wire::Client::connect(&node.address()).create("t", 2);
    let all = advertised(&node);
    let mut sent = 0;
    let mut last = None;
    for valid in &all {
        let broken = broken(valid);
        sent += broken.len();
        send_each(&node, valid.key, &broken);
        if last.replace(valid.key) != Some(valid.key) {
            honest.round(&node);
        }
    }
    println!("{sent} connections with malformed requests, derived from {} valid ones", all.len());
    honest.check_all();
    node.check_memory();
}

/// Valid requests get a response whether sent whole or byte by byte. Trailing garbage closes the
/// connection.
#[test]
fn valid_requests_are_served_however_they_are_fragmented() {
    let node = Measured::start();
    crate::bounded::wire::Client::connect(&node.address()).create("t", 2);
    // The server drains a connection for a second before closing it, so wait for all of them at the
    // end.
    let mut refused = Vec::new();
    for valid in advertised(&node) {
        let what = (valid.key, valid.version);
        let mut whole = Raw::connect(&node.address());
        whole.send(&valid.frame());
        assert!(whole.read_response().is_some(), "{what:?} is not answered");
        let mut bytewise = Raw::connect(&node.address());
        valid.frame().iter().for_each(|byte| bytewise.send(&[*byte]));
        assert!(bytewise.read_response().is_some(), "{what:?} is not answered, byte by byte");
        bytewise.send(&[0xff; 40]);
        refused.push((what, bytewise));
        whole.end();
        assert_eq!(whole.drain(TIMEOUT), Received { responses: 0, closed: true }, "{what:?}");
    }
    for (what, mut bytewise) in refused {
        assert!(bytewise.read_response().is_none(), "{what:?}: garbage is answered");
    }
    node.check_memory();
}
