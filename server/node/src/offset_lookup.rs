//! Looks up offsets by timestamp and by leader epoch, on the cores that own the partitions.

use crate::{core::Core, ordered};
use millpond_partition::{EpochEnd, FoundOffset, NodeError, OffsetTarget, Partition, VISIBLE_WAIT};
use millpond_runtime::{NodeId, Offset, Rt};
use millpond_wire::messages::{Kind, ListOffset, ListOffsets, ListOffsetsReply, ListedOffset};
use std::{collections::BTreeMap, rc::Rc};

/// An offset lookup in one partition.
#[derive(Clone, Copy, Debug)]
pub struct OffsetQuery<'a> {
    /// Name of the topic.
    pub topic: &'a str,
    /// Number of the partition.
    pub partition: u32,
    /// The position to find.
    pub target: OffsetTarget,
    /// Whether the log ends at the last stable offset.
    pub committed: bool,
    /// The client's current leader epoch, which must match if it is given.
    pub leader_epoch: Option<i32>,
}

impl Core {
    /// Looks up offsets, forwarding the queries for partitions that other nodes lead. Results are
    /// in query order.
    pub async fn find_offsets(
        self: &Rc<Self>,
        queries: &[OffsetQuery<'_>],
    ) -> Vec<Result<FoundOffset, NodeError>> {
        let mut results = self.find_offsets_here(queries).await;
        let mut elsewhere: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
        for (number, result) in results.iter().enumerate() {
            if let Err(NodeError::NotLeader { leader, .. }) = result {
                elsewhere.entry(*leader).or_default().push(number);
            }
        }
        for (node, numbers) in elsewhere {
            let request = ListOffsets {
                partitions: numbers.iter().map(|n| query_to_wire(&queries[*n])).collect(),
            };
            match self.peers.call::<ListOffsetsReply>(node, Kind::ListOffsets, &request).await {
                Ok(reply) if reply.results.len() == numbers.len() => {
                    for (number, listed) in numbers.into_iter().zip(reply.results) {
                        results[number] = result_from_wire(listed);
                    }
                }
                Ok(_) => {}
                Err(failure) => {
                    for number in numbers {
                        results[number] = Err(NodeError::Forwarded(Box::new(failure.clone())));
                    }
                }
            }
        }
        results
    }

    /// Looks up offsets in partitions that this node leads. Results are in query order.
    pub async fn find_offsets_here(
        self: &Rc<Self>,
        queries: &[OffsetQuery<'_>],
    ) -> Vec<Result<FoundOffset, NodeError>> {
        self.wait_acknowledged(queries).await;
        let lookups =
            queries.iter().map(|q| (q.topic, q.partition, (q.target, q.committed, q.leader_epoch)));
        let lookup = |partition: Rc<Partition>, (target, committed, epoch)| async move {
            partition.offset_for(target, committed, epoch).await
        };
        let mut results = self.at_partitions(lookups, lookup).await;
        for (query, result) in queries.iter().zip(&mut results) {
            if let (OffsetTarget::Time(time_ms), Ok(found @ FoundOffset { time_ms: Some(_), .. })) =
                (query.target, &*result)
                && self.route(query.topic).is_some_and(|route| route.collection.is_some())
            {
                *result = self.refine_offset(query, *found, time_ms).await;
            }
        }
        results
    }

    async fn refine_offset(
        self: &Rc<Self>,
        query: &OffsetQuery<'_>,
        found: FoundOffset,
        time_ms: i64,
    ) -> Result<FoundOffset, NodeError> {
        let (owner, group) = self.locate(query.topic, query.partition)?;
        let refine = async move |core: Rc<Self>| {
            let partition = core.partition(group).ok_or(NodeError::NoLeader)?;
            ordered::refine(&core, &partition, found, time_ms).await
        };
        self.at(owner, refine).await?
    }

    /// Waits until the partitions' high watermarks cover the `acks=1` writes acknowledged before
    /// the call. Later writes are not awaited, however many partitions there are.
    async fn wait_acknowledged(self: &Rc<Self>, queries: &[OffsetQuery<'_>]) {
        let until = self.rt.mono() + VISIBLE_WAIT.as_nanos() as u64;
        let partitions = || queries.iter().map(|query| (query.topic, query.partition));
        let lookup =
            |partition: Rc<Partition>, ()| async move { Ok(partition.acknowledged_ahead()) };
        let ahead = self
            .at_partitions(partitions().map(|(topic, partition)| (topic, partition, ())), lookup)
            .await;
        let ahead = partitions()
            .zip(ahead)
            .filter_map(|((topic, partition), end)| Some((topic, partition, end.ok()??)));
        let wait = move |partition: Rc<Partition>, end| async move {
            partition.wait_visible(end, until).await;
            Ok(())
        };
        self.at_partitions(ahead, wait).await;
    }

    /// Returns the end offsets of leader epochs in partitions that this node leads. Each query
    /// holds topic, partition, epoch and the client's current leader epoch.
    pub async fn epoch_ends(
        self: &Rc<Self>,
        requested: &[(&str, u32, i32, Option<i32>)],
    ) -> Vec<Result<Option<EpochEnd>, NodeError>> {
        let requested = requested
            .iter()
            .map(|(topic, partition, epoch, known)| (*topic, *partition, (*epoch, *known)));
        self.at_partitions(requested, |partition: Rc<Partition>, (epoch, known)| async move {
            partition.epoch_end(epoch, known).await
        })
        .await
    }
}

fn query_to_wire(query: &OffsetQuery<'_>) -> ListOffset {
    let OffsetQuery { topic, partition, target, committed, leader_epoch } = *query;
    ListOffset {
        topic: topic.to_owned(),
        partition,
        time_ms: target.to_time_ms(),
        committed,
        leader_epoch,
    }
}

fn result_from_wire(listed: ListedOffset) -> Result<FoundOffset, NodeError> {
    match listed.failure {
        Some(failure) => Err(NodeError::Forwarded(Box::new(failure))),
        None => Ok(FoundOffset {
            offset: Offset(listed.offset),
            time_ms: Some(listed.time_ms).filter(|time_ms| *time_ms != -1),
            leader_epoch: listed.leader_epoch,
        }),
    }
}
