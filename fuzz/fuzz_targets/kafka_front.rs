//! Fuzzes the Kafka frontend, with its partitions and groups, using two simulated clients.
//!
//! An input is a sequence of steps. The first byte of a step selects the connection (bit 0) and the
//! action (bits 1 to 3):
//!
//! ```text
//!   0  | key | version | len u16 | body |            a request with a valid header
//!   1  | key | version | len u16 | body |            the same, one byte at a time
//!   2  | version | acks | len u16 | batch |          produce to `t`; valid length, magic, CRC
//!   3  | lie | key | version | len u16 | body |      a request with a wrong length
//!   4  | len u16 | bytes |                           raw bytes
//!   5  | n |                                         n × 50 ms pass
//!   6                                                close; the next step reconnects
//!   7  | key | version | len u16 | body |            as 0
//! ```
//!
//! For every input:
//!
//! - Nothing panics.
//! - Each connection gets its responses in request order, or is closed.
//! - Memory stays within the core's budget.
//! - The frontend holds no memory after all connections close.
//! - A new client is served.
#![no_main]

mod kafka_front {
    pub(crate) mod client;
    pub(crate) mod memory;
    pub(crate) mod node;
    pub(crate) mod steps;
}

use kafka_front::{
    client::Clients,
    memory,
    node::Node,
    steps::{Step, steps},
};
use libfuzzer_sys::fuzz_target;

#[global_allocator]
static COUNTED: memory::Counted = memory::Counted;

fuzz_target!(|data: &[u8]| {
    let all: Vec<Step> = steps(data.to_vec()).collect();
    let node = Node::start();
    let before = memory::begin();
    node.run(|rt, at| async move {
        let mut clients = Clients::new(rt, at);
        for step in all {
            clients.execute(step).await;
        }
        clients.finish().await;
    });
    node.check_memory(memory::peak_since(before));
    node.check_idle();
    node.run(|rt, at| async move { Clients::new(rt, at).probe().await });
    node.check_idle();
});
