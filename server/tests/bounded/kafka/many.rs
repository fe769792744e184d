//! Valid requests with as many elements as fit in a frame: small on the wire, but expensive to
//! decode and respond to.

use super::{client::Raw, requests::frame};
use crate::{
    bounded::{
        honest::Honest,
        node::{MEMORY, Measured},
        wire::{Client, fill},
    },
    harness::wait::TIMEOUT,
};
use std::time::Duration;

/// Request size: slightly below the limit of a server with the smallest memory budget.
const BYTES: usize = 3 << 20;
/// Number of concurrent requests.
const AT_ONCE: usize = 8;

/// A compact count or length.
fn varint(mut n: usize) -> Vec<u8> {
    let mut out = Vec::new();
    while n > 0x7f {
        out.push(n as u8 | 0x80);
        n >>= 7;
    }
    out.push(n as u8);
    out
}

/// Encodes an array of as many copies of `element` as fit in `BYTES`, up to `count_max`.
fn array(flexible: bool, element: &[u8], count_max: usize) -> Vec<u8> {
    let count = (BYTES / element.len()).min(count_max);
    let head = if flexible { varint(count + 1) } else { (count as u32).to_be_bytes().to_vec() };
    [&head[..], &element.repeat(count)].concat()
}

/// A request of many elements.
struct Many {
    what: &'static str,
    key: i16,
    version: i16,
    flexible: bool,
    before: &'static [u8],
    element: &'static [u8],
    behind: &'static [u8],
}

const fn many(
    what: &'static str,
    (key, version): (i16, i16),
    before: &'static [u8],
    element: &'static [u8],
    behind: &'static [u8],
) -> Many {
    Many { what, key, version, flexible: true, before, element, behind }
}

const fn legacy(
    what: &'static str,
    api: (i16, i16),
    before: &'static [u8],
    element: &'static [u8],
    behind: &'static [u8],
) -> Many {
    Many { flexible: false, ..many(what, api, before, element, behind) }
}

/// Test requests. Each element is a one-byte name with its required fields.
const ALL: &[Many] = &[
    many(
        "topics without partitions to produce to",
        (0, 9),
        &[0, 0xff, 0xff, 0, 0, 0, 9],
        &[2, b'n', 1, 0],
        &[0],
    ),
    many("topics without partitions to fetch", (1, 12), &[0; 25], &[2, b'n', 1, 0], &[1, 1, 0]),
    many("topics without partitions to list offsets of", (2, 6), &[0; 5], &[2, b'n', 1, 0], &[0]),
    legacy("topics to describe", (3, 1), &[], &[0, 1, b'n'], &[]),
    many(
        "topics without partitions to commit for",
        (8, 8),
        &[2, b'g', 0xff, 0xff, 0xff, 0xff, 1, 0],
        &[2, b'n', 1, 0],
        &[0],
    ),
    many("groups to fetch committed offsets of", (9, 8), &[], &[2, b'g', 0, 0], &[0, 0]),
    many("keys of coordinators", (10, 4), &[0], &[2, b'k'], &[0]),
    many(
        "protocols of a member",
        (11, 7),
        &[
            2, b'g', 0, 0, 0x27, 0x10, 0, 0, 0x27, 0x10, 1, 0, 9, b'c', b'o', b'n', b's', b'u',
            b'm', b'e', b'r',
        ],
        &[2, b'p', 1, 0],
        &[0],
    ),
    many("members that leave", (13, 5), &[2, b'g'], &[2, b'm', 0, 0, 0], &[0]),
    many("assignments", (14, 4), &[2, b'g', 0, 0, 0, 1, 2, b'm', 0], &[2, b'm', 1, 0], &[0]),
    many("groups to describe", (15, 5), &[], &[2, b'g'], &[0, 0]),
    many("states of groups", (16, 4), &[], &[2, b's'], &[0]),
    many("topics to create", (19, 5), &[], &[1, 0, 0, 0, 1, 0, 1, 1, 1, 0], &[0, 0, 0, 0, 0, 0]),
    many("topics to delete", (20, 4), &[], &[2, b'n'], &[0, 0, 0, 0, 0]),
    many(
        "topics without partitions to delete records of",
        (21, 2),
        &[],
        &[2, b'n', 1, 0],
        &[0, 0, 0, 0, 0],
    ),
    many(
        "topics for a transaction",
        (24, 3),
        &[2, b't', 0, 0, 0, 0, 0, 0, 0, 1, 0, 0],
        &[2, b'n', 1, 0],
        &[0],
    ),
    many(
        "topics to commit for in a transaction",
        (28, 4),
        &[2, b't', 2, b'g', 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0xff, 0xff, 0xff, 0xff, 1, 0],
        &[2, b'n', 1, 0],
        &[0],
    ),
    many(
        "producers to write markers of",
        (27, 1),
        &[],
        &[0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0],
        &[0],
    ),
    many(
        "topics to write markers to",
        (27, 1),
        &[2, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0],
        &[2, b't', 2, 0, 0, 0, 0, 0],
        &[0, 0, 0, 0, 0, 0],
    ),
    many(
        "topics without partitions to describe producers of",
        (61, 0),
        &[],
        &[2, b'n', 1, 0],
        &[0],
    ),
    many("transactions to describe", (65, 0), &[], &[2, b't'], &[0]),
    many(
        "states of transactions",
        (66, 2),
        &[],
        &[2, b's'],
        &[1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0, 0],
    ),
    many("topics to describe the settings of", (32, 4), &[], &[2, 2, b't', 0, 0], &[1, 1, 0]),
    many("topics to alter the settings of", (33, 2), &[], &[2, 2, b'n', 1, 0], &[0, 0]),
    many(
        "topics to give more partitions",
        (37, 2),
        &[],
        &[2, b'n', 0, 0, 0, 9, 0, 0],
        &[0, 0, 0, 0, 0, 0],
    ),
    many("groups to delete", (42, 2), &[], &[2, b'g'], &[0]),
    many(
        "topics to alter the settings of incrementally",
        (44, 1),
        &[],
        &[2, 2, b'n', 1, 0],
        &[0, 0],
    ),
    legacy(
        "topics without partitions to delete offsets of",
        (47, 0),
        &[0, 1, b'g'],
        &[0, 1, b'n', 0, 0, 0, 0],
        &[],
    ),
];

impl Many {
    fn frame(&self, count_max: usize) -> Vec<u8> {
        let body =
            [self.before, &array(self.flexible, self.element, count_max), self.behind].concat();
        frame(self.key, self.version, self.flexible, &body)
    }
}

/// Tests three element counts: as many as fit in a frame, just under the limit, and well under it.
#[test]
fn requests_with_many_elements_stay_within_the_memory_budget() {
    let node = Measured::start();
    fill(&node, MEMORY.0 as usize);
    let mut honest = Honest::new(&node);
    Client::connect(&node.address()).create("t", 1);
    for many in ALL {
        for count_max in [usize::MAX, 256 * 1024 - 8, 16_000] {
            let bytes = many.frame(count_max);
            let mut open: Vec<Raw> =
                (0..AT_ONCE).map(|n| Raw::connect(&node.core_address((n % 2) as u16))).collect();
            for raw in &mut open {
                raw.send(&bytes);
                raw.end();
            }
            honest.round(&node);
            for raw in &mut open {
                let received = raw.drain(TIMEOUT);
                assert!(received.closed && received.responses <= 1, "{}: {received:?}", many.what);
            }
            println!("{}, at most {count_max}: {} at the most so far", many.what, node.peak());
        }
        node.check_memory();
    }
    honest.check_all();
}

/// Pipelined requests of a client that reads no responses count against the memory budget.
#[test]
fn pending_requests_count_against_the_memory_budget() {
    let node = Measured::start();
    fill(&node, MEMORY.0 as usize);
    let mut honest = Honest::new(&node);
    // A thousand names of a thousand bytes, each with no partition at all.
    let name = [&varint(1_001)[..], &[b'n'; 1_000], &[1, 0]].concat();
    let names = [&varint(1_001)[..], &name.repeat(1_000)].concat();
    let few = [&varint(5)[..], &[&varint(30_001)[..], &[b'n'; 30_000], &[1, 0]].concat().repeat(4)]
        .concat();
    for topics in
        [array(true, &[2, b'n', 1, 0], 200_000), array(true, &[2, b'n', 1, 0], 1_000), names, few]
    {
        let body = [&[0_u8, 0xff, 0xff, 0, 0, 0, 9][..], &topics, &[0]].concat();
        let bytes = frame(0, 9, true, &body);
        let times = (64 << 20) / bytes.len();
        let floods: Vec<_> = (0..4)
            .map(|n| {
                let (address, bytes) = (node.core_address((n % 2) as u16), bytes.clone());
                std::thread::spawn(move || {
                    let mut raw = Raw::connect(&address);
                    raw.send_within(&bytes.repeat(times.min(400)), Duration::from_secs(2));
                    raw
                })
            })
            .collect();
        let open: Vec<Raw> =
            floods.into_iter().map(|flood| flood.join().expect("it sends")).collect();
        honest.round(&node);
        println!("requests of {} bytes: {} at the most so far", bytes.len(), node.peak());
        drop(open);
        node.check_memory();
    }
}
