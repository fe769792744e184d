//! Port allocation for servers that restart on the same ports.

use std::{
    hash::{BuildHasher, Hasher, RandomState},
    net::TcpListener,
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
};

/// Start of a range below the ephemeral ports (from 32,768 on Linux, 49,152 in RFC 6335), so that
/// no outgoing connection takes a port during a restart.
const FIRST: u16 = 10_000;
const LAST: u16 = 32_000;

/// Position of the next port. It starts at random, so that test programs rarely collide.
static NEXT: LazyLock<AtomicU64> =
    LazyLock::new(|| AtomicU64::new(RandomState::new().build_hasher().finish()));

/// Returns the first of `count` consecutive free ports that no recent call has returned.
pub(crate) fn free_ports(count: u16) -> u16 {
    for _ in 0..1_000 {
        let position = NEXT.fetch_add(count.into(), Ordering::Relaxed);
        let first = FIRST + (position % u64::from(LAST - FIRST)) as u16;
        if (first..first + count).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok()) {
            return first;
        }
    }
    panic!("there are not {count} free ports in a row");
}
