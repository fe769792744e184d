//! Idle connections neither lock out clients nor take the file descriptors that storage needs.

use crate::{
    bounded::wire::{Client, Response, batch, hello},
    harness::{
        Node,
        wait::{holds, until},
    },
};
use std::{fs, path::Path};

const OPEN_FILES_MAX: usize = 600;

fn count_segments(path: &Path) -> usize {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| count_segments(&entry.path())).sum(),
        Err(_) => usize::from(path.extension().is_some_and(|extension| extension == "seg")),
    }
}

#[test]
fn more_idle_connections_than_open_files_do_not_stop_a_producer() {
    millpond_runtime::sys::raise_open_files().expect("this many connections");
    let node = Node::start_with(|node| node.open_files_max = Some(OPEN_FILES_MAX));
    let segments = count_segments(&node.data());
    let _idle: Vec<_> =
        (0..2 * OPEN_FILES_MAX).map(|_| Client::connect_raw(&node.address())).collect();

    // A connection is refused, with the advice to retry, while many evicted ones are closing.
    let mut client = Client::connect_raw(&node.address());
    until("a client is admitted", || {
        client = Client::connect_raw(&node.address());
        client.write(&hello());
        let response = client.read_response();
        holds(matches!(response, Response::Reply(_)), response)
    });
    assert!(
        !node.log().contains("handshake timed out"),
        "admitted only after the idle ones expired"
    );

    client.create("t", 1);
    // The flush of large batches would wait for an idle CPU.
    let batches = vec![batch(&[7; 4_000]); 64];
    until("a segment is written", || {
        assert_eq!(client.produce("t", 0, &batches).results[0].failure, None);
        holds(count_segments(&node.data()) > segments, segments)
    });
    assert!(!node.log().contains("could not be accepted"), "{}", node.log());
}
