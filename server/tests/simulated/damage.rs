//! Disk corruption: a bit flip in one node's segments loses no data, and the replica is rebuilt
//! from the others.

use crate::{
    clients::{Client, batch},
    history::TOPIC,
    nodes::{Nodes, has_joined, is_fully_replicated},
    schedule::Schedule,
    wait::Wait,
};
use millpond_node::{NodeConfig, Stage};
use millpond_runtime::NodeId;
use millpond_wire::messages::{
    AlterNode, AlterTopic, Done, Kind, Metadata, MetadataReply, NodeChange, PartitionInfo, Setting,
    TopicReply,
};
use prost::Message;
use std::{net::SocketAddr, path::PathBuf, time::Duration};

const PARTITIONS: u32 = 2;
/// Records per partition and round. They have about 1 KB each.
const RECORDS: u64 = 40;
/// Age at which a segment is sealed.
const SEGMENT_AGE: Duration = Duration::from_secs(1);

impl Nodes {
    /// Sends a request until it succeeds.
    fn request<M: Message + Default + 'static>(&self, kind: Kind, request: impl Message + 'static) {
        self.with_client(move |client| async move {
            while let Err(error) = client.call::<M>(kind, &request, &[]).await {
                client.back_off(error).await;
            }
        });
    }

    /// Appends records to each partition, and notes them as acknowledged.
    fn fill(&self) {
        self.with_client(|client| async move {
            for partition in (0..RECORDS).flat_map(|_| 0..PARTITIONS) {
                // The value determines the size of the record.
                let value = client.history.value() * 2_000 + 1_000;
                loop {
                    match client.produce(partition, &batch(value, None)).await {
                        Ok((offset, _)) => break client.history.ack(partition, offset, value),
                        Err(error) => client.back_off(error).await,
                    }
                }
            }
        });
    }

    /// Returns the partitions as the node at `at` knows them, each with the host of its leader.
    fn partitions(&self, at: SocketAddr) -> Vec<(PartitionInfo, String)> {
        let mut reply: MetadataReply =
            self.until("the node responds", || self.call(at, Kind::Metadata, Metadata::default()));
        let topic = reply.topics.iter_mut().find(|topic| topic.name == TOPIC).unwrap();
        let leader = |info: &PartitionInfo| reply.endpoints[info.endpoint as usize].host.clone();
        topic.partitions.iter().map(|info| (info.clone(), leader(info))).collect()
    }

    /// Returns the node's ID in the cluster. IDs are assigned in join order.
    fn id_of(&self, node: NodeId) -> u64 {
        self.cores.all().iter().find(|(of, _)| *of == node).unwrap().1.identity.node_id
    }

    /// Returns the ID of the node's replica of each partition. A rebuilt replica has a new ID.
    fn replica_ids(&self, node: NodeId) -> Vec<u64> {
        let (id, partitions) = (self.id_of(node), self.partitions(self.history.servers[0]));
        let replicas = partitions.iter().flat_map(|(info, _)| &info.replicas);
        replicas.filter(|replica| replica.node_id == id).map(|replica| replica.id).collect()
    }

    /// Returns the node's segment files of each partition, with their lengths.
    fn segments(&self, node: NodeId) -> Vec<Vec<(PathBuf, u64)>> {
        let of = |(info, _): (PartitionInfo, String)| {
            let mut files = self.sim.node(node).disk().files();
            files.retain(|(path, _)| {
                let group = path.parent().and_then(|dir| dir.file_stem()?.to_str()?.parse().ok());
                group == Some(info.group) && path.extension().is_some_and(|it| it == "seg")
            });
            files
        };
        self.partitions(self.history.servers[0]).into_iter().map(of).collect()
    }

    /// Produces until the node's journal counts the first segment of each partition as sealed.
    ///
    /// A flush creates its segment before it is journaled. So with two files, recovery may still
    /// treat the first as active and ignore its footer. The third file is created only after the
    /// flush to the second has been journaled.
    fn seal_segments(&self, node: NodeId) {
        self.until("each replica has three segments", || {
            self.fill();
            self.run_for(SEGMENT_AGE);
            let counts = Vec::from_iter(self.segments(node).iter().map(Vec::len));
            if counts.iter().all(|count| *count >= 3) { Ok(()) } else { Err(counts) }
        });
    }

    /// Flips a bit in each of the node's segments, at a position computed from the file's length.
    fn corrupt(&self, node: NodeId, position: fn(u64) -> u64) {
        // A segment that was just created is still empty.
        for (path, len) in self.segments(node).concat().into_iter().filter(|(_, len)| *len > 0) {
            self.sim.node(node).disk().flip(&path, position(len), 4).unwrap();
        }
    }

    /// Stops a node as a signal does. A clean stop syncs the journal.
    fn stop(&self, node: NodeId) {
        let running = || self.cores.all().into_iter().find(|(of, _)| *of == node);
        running().unwrap().1.shared.advance(Stage::Stopping);
        self.until("the node has stopped", || running().is_none());
        self.sim.crash(node);
    }

    fn alter_others(&self, node: NodeId, change: NodeChange) {
        for other in self.schedule.nodes.iter().filter(|other| **other != node) {
            let request = AlterNode { node_id: self.id_of(*other), change: change as i32 };
            self.request::<Done>(Kind::AlterNode, request);
        }
    }

    /// Drains the other nodes, and waits until all nodes name `node` as the leader of everything.
    /// That includes a former leader whose replicas were rebuilt under leaders it did not know.
    fn lead_all(&self, node: NodeId) {
        self.alter_others(node, NodeChange::Drain);
        let host = self.address(node).ip().to_string();
        self.until("the node leads all partitions", || {
            let named = self.history.servers.iter().flat_map(|at| self.partitions(*at));
            let leaders = Vec::from_iter(named.map(|(_, leader)| leader));
            if leaders.iter().all(|leader| *leader == host) { Ok(()) } else { Err(leaders) }
        });
    }

    /// Waits until each of the node's replicas is a new one, and in sync.
    fn wait_until_rebuilt(&self, node: NodeId, old: &[u64]) {
        self.until("the replicas are replaced", || {
            let ids = self.replica_ids(node);
            let is_new = ids.len() == old.len() && ids.iter().zip(old).all(|(new, old)| new != old);
            if is_new { Ok(()) } else { Err(ids) }
        });
        self.until("the replicas are in sync", || self.health(is_fully_replicated));
    }

    /// Succeeds if the health lists `count` damaged partitions, and all partitions have a leader.
    fn serves_with_damage(&self, count: u32) -> Result<(), String> {
        self.health(|health| {
            let damaged = health.nodes.iter().flat_map(|node| &node.damaged);
            damaged.count() == count as usize && health.leaderless.is_empty()
        })
    }

    fn wait_until_all_name_the_same_leaders(&self) {
        self.until("all nodes name the same leaders", || {
            let leaders = |at| Vec::from_iter(self.partitions(at).into_iter().map(|it| it.1));
            let named = Vec::from_iter(self.history.servers.iter().copied().map(leaders));
            if named.iter().all(|it| *it == named[0]) { Ok(()) } else { Err(named) }
        });
    }

    /// Returns the offsets and values that were acknowledged in a partition.
    fn acknowledged(&self, partition: u32) -> Vec<(u64, u64)> {
        let acked = self.history.acked.borrow();
        acked.iter().filter(|it| it.0 == partition).map(|it| (it.1, it.2)).collect()
    }

    /// Checks that the node can lead, and that its own disk has each record once.
    fn check_records_on(&self, node: NodeId) {
        self.lead_all(node);
        for partition in 0..PARTITIONS {
            let found = self.read_replica(self.address(node), partition);
            assert_eq!(found, self.acknowledged(partition), "partition {partition}");
        }
        self.alter_others(node, NodeChange::Return);
    }
}

/// Starts three nodes that verify no files in the background.
fn cluster(seed: u64) -> Nodes {
    cluster_of(3, seed, |config| config.verify_every = None)
}

fn cluster_of(count: u64, seed: u64, adjust: fn(&mut NodeConfig)) -> Nodes {
    let schedule = Schedule {
        nodes: (1..=count).map(NodeId).collect(),
        partitions: PARTITIONS,
        steps: Vec::new(),
        ..Schedule::generate(seed)
    };
    let nodes = Nodes::bootstrap_with(&schedule, adjust);
    let value = SEGMENT_AGE.as_millis().to_string();
    let settings = vec![Setting { name: "segment.ms".into(), value, ..Setting::default() }];
    let alter = AlterTopic { name: TOPIC.into(), settings, ..AlterTopic::default() };
    nodes.request::<TopicReply>(Kind::AlterTopic, alter);
    nodes.until("all nodes have all partitions", || nodes.health(is_fully_replicated));
    nodes
}

/// The node that is damaged. The first node keeps running, and responds to the test's requests.
const DAMAGED: NodeId = NodeId(3);

/// Writes to the repaired cluster, and checks the rebuilt replicas.
fn check_repair(nodes: &Nodes, old_ids: &[u64]) {
    nodes.fill();
    nodes.wait_until_rebuilt(DAMAGED, old_ids);
    nodes.wait_until_all_name_the_same_leaders();
    nodes.check_records_on(DAMAGED);
    assert_eq!(nodes.halt_reasons(), [None, None, None], "no node exits for the repair");
}

#[test]
fn replicas_with_corrupt_footers_are_rebuilt_after_startup() {
    for nodes in (0..3).map(cluster) {
        nodes.seal_segments(DAMAGED);
        let old_ids = nodes.replica_ids(DAMAGED);
        nodes.stop(DAMAGED);
        nodes.corrupt(DAMAGED, |len| len - 8);
        nodes.up(DAMAGED);
        nodes.until("the node is up", || nodes.health(|it| has_joined(it, 3)));
        check_repair(&nodes, &old_ids);
    }
}

#[test]
fn read_that_finds_corrupt_records_is_served_by_another_replica() {
    for nodes in (0..3).map(cluster) {
        nodes.seal_segments(DAMAGED);
        let old_ids = nodes.replica_ids(DAMAGED);
        // The restart empties the caches.
        nodes.stop(DAMAGED);
        nodes.up(DAMAGED);
        nodes.until("the node is in sync", || nodes.health(is_fully_replicated));
        nodes.lead_all(DAMAGED);
        nodes.corrupt(DAMAGED, |len| len / 2);
        assert_eq!(nodes.replica_ids(DAMAGED), old_ids, "only a read finds the damage");
        for partition in 0..PARTITIONS {
            let (at, expected) = (nodes.address(DAMAGED), nodes.acknowledged(partition));
            let count = expected.len();
            // The reader begins at the damaged leader, follows redirects, and accepts only
            // retriable errors.
            let found = nodes.with_client(move |client| async move {
                let client = Client::of(&client.rt, &client.history, at);
                let mut found = Vec::new();
                while found.len() < count {
                    match client.fetch(partition, found.len() as u64, None).await {
                        Ok((records, _)) => found.extend(records.iter().map(|it| (it.0, it.2))),
                        Err(error) => client.back_off(error).await,
                    }
                }
                found
            });
            assert_eq!(found, expected, "partition {partition}");
        }
        // The others stay drained until the reads have found the damage.
        nodes.alter_others(DAMAGED, NodeChange::Return);
        check_repair(&nodes, &old_ids);
    }
}

#[test]
fn damage_that_no_client_reads_is_repaired_once_the_other_replicas_are_up() {
    let nodes = cluster_of(3, 0, |_| ());
    nodes.seal_segments(DAMAGED);
    let old_ids = nodes.replica_ids(DAMAGED);
    nodes.stop(NodeId(2));
    nodes.corrupt(DAMAGED, |len| len / 2);
    nodes.run_for(Duration::from_secs(30));
    nodes.serves_with_damage(PARTITIONS).unwrap();
    nodes.up(NodeId(2));
    nodes.wait_until_rebuilt(DAMAGED, &old_ids);
    nodes.serves_with_damage(0).unwrap();
    nodes.check_records_on(DAMAGED);
}

/// The new replicas read the damaged blocks, and can never catch up.
#[test]
fn only_copy_with_damage_stays_in_service_when_the_cluster_grows() {
    let (mut nodes, first) = (cluster_of(1, 0, |_| ()), NodeId(1));
    nodes.seal_segments(first);
    nodes.stop(first);
    nodes.up(first);
    nodes.until("the node is up", || nodes.serves_with_damage(0));
    // The first block follows the header. Elsewhere the bit could be one of the padding.
    nodes.corrupt(first, |len| if len > 4096 { 4096 + 8 } else { len / 2 });
    nodes.until("the damage is reported", || nodes.serves_with_damage(PARTITIONS));
    nodes.schedule.nodes.push(NodeId(2));
    nodes.boot(NodeId(2));
    nodes.until("the second node has joined", || nodes.health(|it| has_joined(it, 2)));
    let alter = AlterTopic { name: TOPIC.into(), replication: 2, ..AlterTopic::default() };
    nodes.request::<TopicReply>(Kind::AlterTopic, alter);
    nodes.run_for(Duration::from_secs(20));
    nodes.serves_with_damage(PARTITIONS).unwrap();
    nodes.fill();
}
