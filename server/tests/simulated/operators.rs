//! Operator and machine failures that the fault schedule does not cover: lost disks and large clock
//! skew.

use crate::{
    clients::{Client, batch},
    deposed::{cluster, cluster_with_cores},
    history::TOPIC,
    nodes::{CLIENTS, Nodes, has_joined, is_healthy},
    rpc::{RequestError, call},
    schedule::Schedule,
    wait::Wait,
};
use millpond_metadata::catalog::META;
use millpond_runtime::{NodeId, Rt};
use millpond_wire::messages::{
    Code, DescribeCluster, DescribeClusterReply, Kind, ListOffset, ListOffsets, ListOffsetsReply,
    Metadata, MetadataReply,
};
use std::time::Duration;

const DAY_MS: i64 = 86_400_000;
const RECORDS: u64 = 5;

impl Nodes {
    /// Appends records, one after the other.
    fn write(&self) {
        self.with_client(|client| async move {
            for n in 0..RECORDS {
                while let Err(error) = client.produce(0, &batch(n, None)).await {
                    client.back_off(error).await;
                }
            }
        });
    }

    /// Returns the partition's start offset (`time_ms` -2) or end offset (-1).
    fn offset(&self, time_ms: i64) -> u64 {
        self.with_client(move |client: Client| async move {
            let queried =
                ListOffset { topic: TOPIC.into(), partition: 0, time_ms, ..ListOffset::default() };
            let request = ListOffsets { partitions: vec![queried] };
            loop {
                match client.call::<ListOffsetsReply>(Kind::ListOffsets, &request, &[]).await {
                    Ok((reply, _)) if reply.results[0].failure.is_none() => {
                        return reply.results[0].offset;
                    }
                    Ok(_) => client.rt.sleep(Duration::from_millis(100)).await,
                    Err(error) => client.back_off(error).await,
                }
            }
        })
    }
}

/// The topic keeps its records for a week. Neither a follower nor a leader whose clock is a month
/// ahead may remove them.
#[test]
fn one_clock_that_is_ahead_deletes_nothing() {
    // A seed fixes the leader, so the leader is ahead in one of its three runs.
    for (seed, ahead) in (0..2).flat_map(|seed| (1..=3).map(move |id| (seed, NodeId(id)))) {
        let nodes = cluster(seed);
        nodes.write();
        nodes.sim.node(ahead).jump_wall(30 * DAY_MS);
        nodes.run_for(Duration::from_secs(100));
        if seed == 1 {
            // After a restart, the node must determine the cluster time again.
            nodes.sim.kill(ahead);
            nodes.run_for(Duration::from_secs(2));
            nodes.up(ahead);
            nodes.run_for(Duration::from_secs(100));
        }
        assert_eq!(
            (nodes.offset(-2), nodes.offset(-1)),
            (0, RECORDS),
            "seed {seed}: node {ahead} was ahead"
        );
    }
}

/// A follower whose clock was behind must not delete records after it becomes leader and its clock
/// is corrected, although they appear to have arrived long ago.
#[test]
fn one_clock_that_was_behind_deletes_nothing() {
    for seed in 10..16 {
        let nodes = cluster(seed);
        let behind = nodes.schedule.nodes[seed as usize % 3];
        nodes.sim.node(behind).jump_wall(-30 * DAY_MS);
        nodes.run_for(Duration::from_secs(if seed % 2 == 0 { 1 } else { 30 }));
        nodes.write();
        nodes.run_for(Duration::from_secs(30));
        if seed >= 13 {
            nodes.sim.node(behind).jump_wall(30 * DAY_MS);
        }
        for other in nodes.schedule.nodes.iter().filter(|node| **node != behind) {
            nodes.sim.kill(*other);
            nodes.run_for(Duration::from_secs(5));
            nodes.up(*other);
            nodes.run_for(Duration::from_secs(100));
        }
        assert_eq!(
            (nodes.offset(-2), nodes.offset(-1)),
            (0, RECORDS),
            "seed {seed}: node {behind} was behind"
        );
    }
}

/// Retention applies once all clocks agree that a week has passed.
#[test]
fn records_expire_when_all_clocks_advance() {
    let nodes = cluster(9);
    nodes.write();
    nodes.schedule.nodes.iter().for_each(|node| nodes.sim.node(*node).jump_wall(8 * DAY_MS));
    nodes.run_for(Duration::from_secs(200));
    assert_eq!((nodes.offset(-2), nodes.offset(-1)), (RECORDS, RECORDS));
}

/// The bootstrap node loses its disk and restarts with its original command line, without `--join`.
#[test]
fn bootstrap_node_without_its_disk_starts_no_second_cluster() {
    for seed in 0..4 {
        let nodes = cluster(seed);
        nodes.write();
        let founder = NodeId(1);
        nodes.sim.kill(founder);
        nodes.run_for(Duration::from_millis(1 + seed * 700));
        nodes.sim.node(founder).disk().restore(&nodes.sim.node(CLIENTS).disk().snapshot());
        nodes.up(founder);
        nodes.run_for(Duration::from_secs(5));
        let why = nodes.sim.halted(founder).expect("it must not serve");
        assert!(why.contains("cannot start a new cluster"), "seed {seed}: {why}");
        assert_eq!(nodes.offset(-1), RECORDS, "the others serve");
    }
}

/// One link is cut, and the third node can reach both ends.
#[test]
fn partitions_behind_a_cut_link_are_not_reported_as_leaderless() {
    for seed in 0..3 {
        let nodes = cluster(seed);
        let (queried, other) =
            (nodes.schedule.nodes[seed as usize], nodes.schedule.nodes[(seed as usize + 1) % 3]);
        nodes.sim.cut(queried, other);
        nodes.sim.cut(other, queried);
        nodes.run_for(Duration::from_secs(20));
        let at = nodes.history.servers[seed as usize];
        let health = nodes.sim.block_on(CLIENTS, move |rt| async move {
            call::<DescribeClusterReply>(&rt, at, Kind::DescribeCluster, &DescribeCluster {}, &[])
                .await
                .unwrap()
                .0
        });
        let health = health.unwrap();
        assert!(
            health.leaderless.is_empty() && health.nodes.iter().all(|node| node.up),
            "seed {seed}: {health:?}"
        );
    }
}

/// The catalog on the founder's disk may have users and ACLs that were deleted meanwhile.
#[test]
fn restarted_founder_serves_no_stale_metadata_on_any_core() {
    let nodes = cluster_with_cores(0, 2);
    nodes.schedule.nodes.iter().for_each(|node| nodes.sim.kill(*node));
    nodes.run_for(Duration::from_secs(1));
    nodes.up(NodeId(1));
    nodes.run_for(Duration::from_secs(60));
    for core in 0..2 {
        let mut at = nodes.history.servers[0];
        at.set_port(at.port() + 1 + core);
        let response = nodes.sim.block_on(CLIENTS, move |rt| async move {
            call::<MetadataReply>(&rt, at, Kind::Metadata, &Metadata::default(), &[]).await
        });
        let Err(RequestError::Refused(failure)) = response.unwrap() else {
            panic!("core {core} did not refuse the request");
        };
        assert_eq!(failure.code(), Code::Unavailable, "core {core}");
    }
}

/// A new node's replica of the catalog is a learner at first, and cannot replace a lost voter.
#[test]
fn new_cluster_is_healthy_only_when_the_catalog_survives_the_loss_of_a_node() {
    for seed in 0..8 {
        let ids = Vec::from_iter((1..=3).map(NodeId));
        let nodes =
            Nodes::new(&Schedule { nodes: ids.clone(), ..Schedule::generate(seed) }, |_| ());
        ids.iter().for_each(|node| nodes.boot(*node));
        nodes.until("the cluster is healthy", || {
            nodes.health(|health| has_joined(health, 3) && is_healthy(health))
        });
        nodes.sim.kill(ids[0]);
        nodes.run_for(Duration::from_secs(20));
        let elected = nodes.health(|health| health.leaderless.iter().all(|it| it.topic != META));
        assert_eq!(elected, Ok(()), "seed {seed}");
    }
}
