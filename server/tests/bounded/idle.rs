//! Idle connections and partitions use little memory and almost no CPU.

use crate::{
    bounded::{
        honest::Honest,
        node::{Bytes, Measured},
        wire::{Client, Swarm, batch, frame, produce},
    },
    harness::wait::{holds, until},
};
use millpond_wire::messages::{Fetch, FetchPartition, Kind};
use std::time::{Duration, Instant};

#[test]
fn ten_thousand_connections_and_partitions_take_less_than_a_gibibyte() {
    const TOPICS: u32 = 10;
    const PARTITIONS: u32 = 1_000;
    const CONNECTIONS: usize = 10_000;
    millpond_runtime::sys::raise_open_files().expect("this many connections");
    let node = Measured::with(Bytes::mib(832));
    let mut client = Client::connect(&node.address());
    let one = [batch(b"a partition that holds something")];
    for topic in 0..TOPICS {
        let name = format!("wide-{topic}");
        client.create(&name, PARTITIONS);
        for partition in 0..PARTITIONS {
            client.write(&produce(&name, partition, &one));
            if partition % 100 == 99 {
                (0..100).for_each(|_| {
                    assert!(matches!(
                        client.read_response(),
                        crate::bounded::wire::Response::Reply(_)
                    ))
                });
            }
        }
    }
    let partitions = node.resident();
    let idle = Swarm::connect(&node, CONNECTIONS);
    let mut honest = Honest::new(&node);
    honest.round(&node);
    println!("{partitions} with the partitions, {} with the connections", node.resident());
    assert_eq!(idle.alive(), CONNECTIONS);
    assert!(node.peak() < Bytes::mib(1024), "{}", node.peak());
    node.check_memory();
}

/// One connection is idle; another long-polls an empty topic.
///
/// Both limits are upper bounds of rates, which a busy machine can only lower.
#[test]
fn an_idle_server_sleeps() {
    const WINDOW: Duration = Duration::from_secs(6);
    /// Wakeups per second. With 70, a node took 1 % of a core.
    const WAKEUPS_MAX: f64 = 40.0;
    /// Share of a core. It detects a thread that spins, and so never wakes up.
    const SHARE_MAX: f64 = 0.03;
    let node = Measured::start();
    let mut client = Client::connect(&node.address());
    client.create("quiet", 2);
    let mut waits = Client::connect(&node.core_address(0));
    let at = |partition| FetchPartition {
        topic: "quiet".into(),
        partition,
        offset: 0,
        bytes_max: 0,
        ..FetchPartition::default()
    };
    let fetch = Fetch { partitions: vec![at(0), at(1)], wait_ms_max: 300_000, ..Fetch::default() };
    waits.write(&frame(Kind::Fetch, &fetch, &[]));
    // The first windows may include the background work of startup and topic creation.
    until("the server is idle", || {
        let (began, wakeups, cpu) = (Instant::now(), node.wakeups(), node.cpu());
        std::thread::sleep(WINDOW);
        let (wakeups, cpu) = (node.wakeups().saturating_sub(wakeups), node.cpu() - cpu);
        let seconds = began.elapsed().as_secs_f64();
        let (rate, share) = (wakeups as f64 / seconds, cpu.as_secs_f64() / seconds);
        println!("{rate:.0} wakeups per second, {:.2} % of a core", share * 100.0);
        holds(rate < WAKEUPS_MAX && share < SHARE_MAX, (rate, share))
    });
}
