//! Many connections that stall after one byte, a partial header or a partial request.

use super::requests::frame;
use crate::bounded::{
    honest::Honest,
    node::{Bytes as Memory, Measured},
    wire::Swarm,
};
use bytes::Bytes;
use std::time::Duration;

const CONNECTIONS: usize = 5_000;
/// Memory budget that is sufficient for `CONNECTIONS` connections.
const MEMORY: Memory = Memory::mib(384);
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

#[test]
fn five_thousand_connections_that_send_one_byte_do_no_harm() {
    millpond_runtime::sys::raise_open_files().expect("this many connections");
    let node = Measured::with(MEMORY);
    let mut honest = Honest::new(&node);
    honest.round(&node);
    let mut swarm = Swarm::connect_raw(&node, CONNECTIONS);
    swarm.set_output(|_| Bytes::from_static(&[0]));
    swarm.push(SEND_TIMEOUT);
    honest.round(&node);
    println!(
        "{} with {CONNECTIONS} connections of one byte, {} before serving",
        node.resident(),
        node.base()
    );
    // Connections without a complete request time out.
    swarm.wait_until_closed();
    honest.round(&node);
    node.check_memory();
}

/// Connections stall in the header or body of the first request, or in the second request.
#[test]
fn connections_with_partial_requests_time_out() {
    let node = Measured::start();
    let mut honest = Honest::new(&node);
    let hello = frame(18, 0, false, &[]);
    let mut swarm = Swarm::connect_raw(&node, 600);
    swarm.set_output(|n| Bytes::copy_from_slice(&hello[..1 + n % (hello.len() - 1)]));
    swarm.push(SEND_TIMEOUT);
    let mut large = Swarm::connect_raw(&node, 300);
    // Declare 4 MiB but send only a small part.
    let beginning =
        [&(4_u32 << 20).to_be_bytes()[..], &[0, 0, 0, 3, 0, 0, 0, 1], &[0; 60_000]].concat();
    large.set_output(|_| Bytes::from(beginning.clone()));
    large.push(SEND_TIMEOUT);
    let mut second = Swarm::connect_raw(&node, 300);
    second.set_output(|_| Bytes::from([&hello[..], &hello[..9]].concat()));
    second.push(SEND_TIMEOUT);
    honest.round(&node);
    swarm.wait_until_closed();
    large.wait_until_closed();
    second.wait_until_closed();
    honest.round(&node);
    node.check_memory();
}
