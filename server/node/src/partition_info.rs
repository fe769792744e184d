//! Queries about partitions on any core: offset ranges, sizes, producers and read replicas.

use crate::core::Core;
use millpond_log::ProducerView;
use millpond_metadata::catalog::{Replica, cluster::REPLICATION_DEFAULT};
use millpond_partition::{NodeError, Partition};
use millpond_router::concurrent::try_join_all;
use millpond_runtime::{GroupId, NodeId, Offset, rt::timeout};
use millpond_wire::messages::{Kind, Metadata, MetadataReply, TopicInfo};
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    rc::Rc,
    time::Duration,
};

/// How long another node may take to report the bounds of its partitions.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Offset range and size of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// Log start offset.
    pub start: u64,
    /// Offset after the last committed record.
    pub end: u64,
    /// Bytes on disk.
    pub bytes: u64,
}

impl Core {
    /// Returns the bounds of partitions on any core of this node.
    pub async fn bounds_of(
        self: &Rc<Self>,
        partitions: &[(&str, u32)],
    ) -> Vec<Result<Bounds, NodeError>> {
        let lookup = |partition: Rc<Partition>, ()| async move {
            let state = partition.state()?;
            Ok(Bounds {
                start: state.start_offset.0,
                end: state.high_watermark.0,
                bytes: state.bytes,
            })
        };
        self.at_partitions(
            partitions.iter().map(|(topic, partition)| (*topic, *partition, ())),
            lookup,
        )
        .await
    }

    /// Returns the bounds of partitions, and asks the nodes with replicas for those that this node
    /// lacks. `None` for one of those that is empty, or whose nodes do not respond.
    pub(crate) async fn bounds_anywhere(
        self: &Rc<Self>,
        partitions: &[(&str, u32)],
    ) -> Vec<Option<Bounds>> {
        let mut found =
            Vec::from_iter(self.bounds_of(partitions).await.into_iter().map(Result::ok));
        for turn in 0..REPLICATION_DEFAULT {
            let mut by_node = BTreeMap::<u64, BTreeSet<String>>::new();
            for (&(name, number), _) in partitions.iter().zip(&found).filter(|it| it.1.is_none()) {
                let catalog = self.catalog.borrow();
                let place = catalog.topic(name).and_then(|it| it.partitions.get(number as usize));
                let node = place.and_then(|it| it.nodes().get(turn).copied());
                if let Some(node) = node.filter(|node| *node != self.identity.node_id) {
                    by_node.entry(node).or_default().insert(name.into());
                }
            }
            let ask = async |(node, topics): (u64, BTreeSet<String>)| {
                let request = Metadata { topics: Vec::from_iter(topics), ..Metadata::default() };
                let call = self.peers.call::<MetadataReply>(NodeId(node), Kind::Metadata, &request);
                Ok::<_, Infallible>(
                    timeout(&self.rt, PEER_TIMEOUT, call).await.ok().and_then(Result::ok),
                )
            };
            let Ok(replies) = try_join_all(&self.rt, by_node.into_iter().map(ask)).await;
            let mut known = BTreeMap::new();
            for topic in replies.iter().flatten().flat_map(|it| &it.topics) {
                for it in topic.partitions.iter().filter(|it| it.end_offset > 0) {
                    let (start, end, bytes) = (it.start_offset, it.end_offset, it.bytes);
                    known.insert((&*topic.name, it.partition), Bounds { start, end, bytes });
                }
            }
            for (bounds, key) in found.iter_mut().zip(partitions).filter(|it| it.0.is_none()) {
                *bounds = known.get(key).copied();
            }
        }
        found
    }

    /// Fills in the offsets and sizes of the topics' partitions; those whose lookup fails are left
    /// unchanged.
    pub async fn fill_bounds(self: &Rc<Self>, topics: &mut [TopicInfo]) {
        let partitions: Vec<(String, u32)> = topics
            .iter()
            .flat_map(|t| t.partitions.iter().map(|p| (t.name.clone(), p.partition)))
            .collect();
        let requested: Vec<(&str, u32)> =
            partitions.iter().map(|(topic, partition)| (topic.as_str(), *partition)).collect();
        // After a failure the end is the last one that is known.
        let order = |it: Rc<Partition>, ()| async move {
            it.serves().map(|_| ())?;
            it.await_order().await
        };
        self.at_partitions(requested.iter().map(|(topic, at)| (*topic, *at, ())), order).await;
        let bounds = self.bounds_of(&requested).await;
        for (info, bounds) in topics.iter_mut().flat_map(|t| &mut t.partitions).zip(bounds) {
            if let Ok(Bounds { start, end, bytes }) = bounds {
                (info.start_offset, info.end_offset, info.bytes) = (start, end, bytes);
            }
        }
    }

    /// Returns the bytes on disk of each local partition or replica. Stopped cores are skipped.
    pub async fn sizes_here(self: &Rc<Self>) -> BTreeMap<GroupId, u64> {
        let mut sizes = BTreeMap::new();
        for core in self.core_ids() {
            let there = self.at(core, |core| async move { core.partitions.sizes() });
            sizes.extend(there.await.unwrap_or_default());
        }
        sizes
    }

    /// Returns the preferred read replica in `rack` for partitions that this node leads: a
    /// responsive, in-sync replica that can serve the given offset.
    pub async fn preferred_read_replicas(
        self: &Rc<Self>,
        rack: &str,
        partitions: &[(&str, u32, Offset)],
    ) -> Vec<Option<NodeId>> {
        let mut requested = Vec::new();
        for (number, (topic, partition, from)) in partitions.iter().enumerate() {
            let catalog = self.catalog.borrow();
            let is_in_rack = |replica: &&Replica| {
                catalog.node(replica.node).is_some_and(|node| node.rack == rack)
            };
            let replicas = catalog
                .topic(topic)
                .and_then(|topic| topic.partitions.get(*partition as usize)?.replicas.as_ref());
            let there: Vec<Replica> = replicas
                .iter()
                .flat_map(|replicas| replicas.now.iter())
                .filter(is_in_rack)
                .copied()
                .collect();
            if let (false, Ok((core, group))) = (there.is_empty(), self.locate(topic, *partition)) {
                requested.push((number, core, group, (there, *from)));
            }
        }
        let lookup = |partition: Rc<Partition>, (there, from): (Vec<_>, _)| async move {
            Ok(partition.preferred_read_replica(&there, from))
        };
        let mut found = vec![None; partitions.len()];
        // A stopped core yields no preferred replica.
        for (number, outcome) in self.at_owners(requested, lookup).await {
            found[number] = outcome.ok().flatten();
        }
        found
    }

    /// Returns a producer's state in partitions that this node leads.
    pub async fn producer_in(
        self: &Rc<Self>,
        partitions: &[(&str, u32)],
        producer_id: u64,
    ) -> Vec<Result<Option<ProducerView>, NodeError>> {
        let lookup =
            move |partition: Rc<Partition>, ()| std::future::ready(partition.producer(producer_id));
        self.at_partitions(
            partitions.iter().map(|(topic, partition)| (*topic, *partition, ())),
            lookup,
        )
        .await
    }

    /// Returns the state of all producers in partitions that this node leads.
    pub async fn producers_in(
        self: &Rc<Self>,
        partitions: &[(&str, u32)],
    ) -> Vec<Result<Vec<(i64, ProducerView)>, NodeError>> {
        let lookup = |partition: Rc<Partition>, ()| {
            std::future::ready(partition.serves().map(|_| partition.log.producers(partition.group)))
        };
        self.at_partitions(
            partitions.iter().map(|(topic, partition)| (*topic, *partition, ())),
            lookup,
        )
        .await
    }
}
