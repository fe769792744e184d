//! Port allocation for servers that restart on the same ports.

use std::{
    hash::{BuildHasher, Hasher, RandomState},
    net::TcpListener,
};

/// Start of a range below the ephemeral ports (from 32,768 on Linux, 49,152 in RFC 6335), so that
/// no outgoing connection takes a port during a restart.
const FIRST: u16 = 10_000;
const LAST: u16 = 32_000;

/// Returns the first of `count` consecutive free ports. The choice is random, so concurrent callers
/// rarely collide.
pub(crate) fn free_ports(count: u16) -> u16 {
    for _ in 0..1_000 {
        let random = RandomState::new().build_hasher().finish();
        let first = FIRST + (random % u64::from(LAST - FIRST - count)) as u16;
        if (first..first + count).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok()) {
            return first;
        }
    }
    panic!("there are not {count} free ports in a row");
}
