//! Disk corruption: a bit flip in one node's segments loses no data, and the replica is rebuilt
//! from the others.

use crate::{
    cluster::{
        assert_each_once, client, cluster, numbers, topic, until, wait_fully_replicated,
        wait_healthy,
    },
    node::Node,
};
use millpond_client::{Client, NewTopic, Producer, ProducerRecord, messages::NodeChange};
use std::{
    fs::File,
    hash::BuildHasher,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

/// Returns the segment files of user topics in a data directory.
fn segments(data: &Path) -> Vec<PathBuf> {
    let below = |dir: &Path| {
        std::fs::read_dir(dir)
            .into_iter()
            .flatten()
            .map(|entry| entry.expect("read").path())
            .collect::<Vec<_>>()
    };
    let is_of_client = |dir: &Path| {
        dir.file_name().and_then(|name| name.to_str()?.split('.').next()?.parse::<u64>().ok())
            > Some(15)
    };
    let groups = below(data)
        .into_iter()
        .flat_map(|log_dir| below(&log_dir.join("groups")))
        .filter(|dir| is_of_client(dir));
    groups
        .flat_map(|group| below(&group))
        .filter(|file| file.extension().is_some_and(|e| e == "seg"))
        .collect()
}

/// Waits until the journal of each node counts the first segment of each partition as sealed.
///
/// A flush creates its segment before it is journaled. So with two files, recovery may still treat
/// the first as active, ignore its footer, and discard the second. The third file is created only
/// after the flush to the second has been journaled.
async fn wait_for_sealed_segments(nodes: &[Node], partitions: usize) {
    until("each replica has three segments", || async {
        let all = Vec::from_iter(nodes.iter().flat_map(|node| segments(&node.data())));
        let counts = Vec::from_iter(all.chunk_by(|a, b| a.parent() == b.parent()).map(<[_]>::len));
        let is_done = counts.iter().filter(|n| **n >= 3).count() == nodes.len() * partitions;
        if is_done { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
}

/// Flips one bit in each file at byte `at`, counted from the end if negative.
fn corrupt(files: &[PathBuf], at: i64) {
    for path in files {
        let file = File::options().read(true).write(true).open(path).expect("there");
        let len = file.metadata().expect("known").len();
        // A segment that was just created is still empty.
        if len <= at.unsigned_abs() {
            continue;
        }
        let at = if at < 0 { len - at.unsigned_abs() } else { at as u64 };
        let mut byte = [0];
        file.read_exact_at(&mut byte, at).expect("read");
        file.write_all_at(&[byte[0] ^ 4], at).expect("written");
        file.sync_all().expect("synced");
    }
}

/// Produces records with 400-byte keys. They do not compress, so that they fill several segments.
async fn fill(producer: &Producer, numbers: std::ops::Range<u64>) {
    let hashes = std::hash::BuildHasherDefault::<std::hash::DefaultHasher>::default();
    for n in numbers {
        let key: Vec<u8> = (0..50).flat_map(|i| hashes.hash_one((n, i)).to_le_bytes()).collect();
        producer
            .send(ProducerRecord::to("t").key(key.as_slice()).value(n.to_string().as_bytes()))
            .await
            .expect("enqueued");
    }
    producer.flush().await.expect("delivered");
}

/// Waits until the node's log contains `what`.
async fn wait_for_log(node: &Node, what: &str) {
    until(what, || async {
        if node.log_output().contains(what) { Ok(()) } else { Err(node.log_output()) }
    })
    .await;
}

/// Waits until all nodes report the same leaders, including a former leader whose replicas were
/// rebuilt under leaders it did not know.
async fn wait_for_same_leaders(nodes: &[Node]) {
    until("all name the same leaders", || async {
        let mut named = Vec::new();
        for node in nodes {
            named.push(topic(&client(std::slice::from_ref(node)).await, "t").await.1);
        }
        if named.windows(2).all(|pair| pair[0] == pair[1]) {
            Ok(())
        } else {
            Err(format!("{named:?}"))
        }
    })
    .await;
}

/// Makes `node` lead all partitions, so that all reads use its disk, and verifies the records.
async fn read_from(client: &Client, node: u64, count: u64) {
    for other in (1..=3).filter(|other| *other != node) {
        client.admin().alter_node(other, NodeChange::Drain).await.expect("known");
    }
    until("it leads all", || async {
        let leaders = topic(client, "t").await.1;
        if leaders.iter().all(|leader| *leader == node) {
            Ok(())
        } else {
            Err(format!("{leaders:?}"))
        }
    })
    .await;
    assert_each_once(numbers(client, "t").await, count);
    for other in (1..=3).filter(|other| *other != node) {
        client.admin().alter_node(other, NodeChange::Return).await.expect("known");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_replicas_are_rebuilt_from_the_others() {
    let mut nodes = cluster(3);
    let client = client(&nodes).await;
    client
        .admin()
        .create_topic(NewTopic::new("t").partitions(2).set("segment.bytes", "1048576"))
        .await
        .expect("created");
    wait_fully_replicated(&client, 3).await;
    let producer = client.producer().build().await.expect("built");
    // More than three flushes of the maximum size for each partition.
    let count = 80_000;
    fill(&producer, 0..count).await;
    wait_for_sealed_segments(&nodes, 2).await;

    // Corrupt segment footers are detected at startup. A clean stop syncs the journal.
    nodes[1].stop();
    corrupt(&segments(&nodes[1].data()), -8);
    nodes[1].serve();
    wait_for_log(&nodes[1], "dropping broken replica").await;
    fill(&producer, count..count + 1_000).await;
    wait_fully_replicated(&client, 3).await;
    read_from(&client, 2, count + 1_000).await;

    // Corrupt data is detected by a read, which another node then serves. Restart first to empty
    // the caches.
    nodes[0].stop();
    nodes[0].serve();
    wait_healthy(&client, 3).await;
    for other in [2, 3] {
        client.admin().alter_node(other, NodeChange::Drain).await.expect("known");
    }
    until("it leads all", || async {
        let leaders = topic(&client, "t").await.1;
        if leaders == [1, 1] { Ok(()) } else { Err(format!("{leaders:?}")) }
    })
    .await;
    corrupt(&segments(&nodes[0].data()), 20_000);
    // The others stay drained until the read has found the damage, or they could serve all of it.
    let (found, ()) = tokio::join!(numbers(&client, "t"), async {
        wait_for_log(&nodes[0], "dropping broken replica").await;
        for other in [2, 3] {
            client.admin().alter_node(other, NodeChange::Return).await.expect("known");
        }
    });
    assert_each_once(found, count + 1_000);
    fill(&producer, count + 1_000..count + 2_000).await;
    producer.close().await.expect("delivered");
    wait_fully_replicated(&client, 3).await;
    wait_for_same_leaders(&nodes).await;
    read_from(&client, 1, count + 2_000).await;
    // No node had to exit for the repair.
    assert!(
        nodes.iter_mut().all(|node| node
            .child
            .as_mut()
            .is_some_and(|child| matches!(child.try_wait(), Ok(None))))
    );
}
