//! Operations run on a partition's owning core: start and end offsets, offset lookup by timestamp,
//! and record deletion.

use crate::{
    core::Core,
    failure_of,
    mesh::CoreStopped,
    not_owner,
    partition::{Partition, VISIBLE_WAIT},
    unknown_partition,
};
use millpond_log::LogError;
use millpond_metadata::catalog::Replica;
use millpond_runtime::{CoreId, GroupId, NodeId, Offset, Rt};
use millpond_wire::messages::{
    Code, DeleteRecords, DeleteRecordsReply, EpochEnd, Failure, Kind, ListOffsets,
    ListOffsetsReply, ListedOffset, TopicInfo,
};
use std::{collections::BTreeMap, future::Future, rc::Rc};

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

impl<R: Rt> Core<R> {
    /// The owner of a partition, and its group.
    pub fn locate(&self, topic: &str, partition: u32) -> Result<(CoreId, GroupId), Failure> {
        let route = self.route(topic).ok_or_else(|| unknown_partition(topic, partition))?;
        let place = route
            .partitions
            .get(partition as usize)
            .ok_or_else(|| unknown_partition(topic, partition))?;
        if !place.is_local {
            return Err(not_owner(self.remote_leader(place.group)));
        }
        Ok((place.core, place.group))
    }

    /// Runs `call` for each group on its owning core, with one mesh call per core. Each result
    /// carries the index of its query.
    async fn at_owners<Q, T, F>(
        self: &Rc<Self>,
        requested: impl IntoIterator<Item = (usize, CoreId, GroupId, Q)>,
        call: impl Fn(Rc<Partition<R>>, Q) -> F + Clone + Send + 'static,
    ) -> Vec<(usize, Result<T, Failure>)>
    where
        Q: Send + 'static,
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + 'static,
    {
        let mut by_core: BTreeMap<CoreId, Vec<(usize, GroupId, Q)>> = BTreeMap::new();
        for (number, core, group, query) in requested {
            by_core.entry(core).or_default().push((number, group, query));
        }
        let mut results = Vec::new();
        for (owner, queries) in by_core {
            let numbers: Vec<usize> = queries.iter().map(|q| q.0).collect();
            let call = call.clone();
            let response = self.at(owner, move |core| async move {
                let mut results = Vec::with_capacity(queries.len());
                for (number, group, query) in queries {
                    let outcome = match core.partition(group) {
                        Some(partition) => call(partition, query).await,
                        None => Err(failure_of(&LogError::UnknownGroup { group })),
                    };
                    results.push((number, outcome));
                    core.rt.yield_if_needed().await;
                }
                results
            });
            match response.await {
                Ok(some) => results.extend(some),
                Err(stopped) => {
                    results.extend(numbers.into_iter().map(|n| (n, Err(Failure::from(stopped)))))
                }
            }
        }
        results
    }

    /// Runs `call` for each local partition on its owning core. Results are in query order.
    pub(crate) async fn at_partitions<'a, Q, T, F>(
        self: &Rc<Self>,
        queries: impl IntoIterator<Item = (&'a str, u32, Q)>,
        call: impl Fn(Rc<Partition<R>>, Q) -> F + Clone + Send + 'static,
    ) -> Vec<Result<T, Failure>>
    where
        Q: Send + 'static,
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + 'static,
    {
        let (mut requested, mut results) = (Vec::new(), Vec::new());
        for (number, (topic, partition, query)) in queries.into_iter().enumerate() {
            match self.locate(topic, partition) {
                Ok((core, group)) => {
                    requested.push((number, core, group, query));
                    results.push(Err(not_owner(None)));
                }
                Err(failure) => results.push(Err(failure)),
            }
        }
        for (number, outcome) in self.at_owners(requested, call).await {
            results[number] = outcome;
        }
        results
    }

    /// Returns the bounds of partitions on any core of this node.
    pub async fn bounds_of(
        self: &Rc<Self>,
        partitions: &[(&str, u32)],
    ) -> Vec<Result<Bounds, Failure>> {
        let lookup = |partition: Rc<Partition<R>>, ()| async move {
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
                .flat_map(|replicas| &replicas.now)
                .filter(is_in_rack)
                .copied()
                .collect();
            if let (false, Ok((core, group))) = (there.is_empty(), self.locate(topic, *partition)) {
                requested.push((number, core, group, (there, *from)));
            }
        }
        let lookup = |partition: Rc<Partition<R>>, (there, from): (Vec<Replica>, Offset)| async move {
            Ok(partition.preferred_read_replica(&there, from))
        };
        let mut found = vec![None; partitions.len()];
        // A stopped core yields no preferred replica.
        for (number, outcome) in self.at_owners(requested, lookup).await {
            found[number] = outcome.ok().flatten();
        }
        found
    }

    /// Returns the bytes on disk of each local partition or replica. Stopped cores are skipped.
    pub async fn sizes_here(self: &Rc<Self>) -> BTreeMap<GroupId, u64> {
        let mut sizes = BTreeMap::new();
        for core in self.core_ids() {
            let there = self.at(core, |core| async move {
                let partitions = core.partitions.borrow();
                partitions
                    .iter()
                    .filter_map(|(group, p)| Some((*group, p.state().ok()?.bytes)))
                    .collect::<Vec<_>>()
            });
            sizes.extend(there.await.unwrap_or_default());
        }
        sizes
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
        let bounds = self.bounds_of(&requested).await;
        for (info, bounds) in topics.iter_mut().flat_map(|t| &mut t.partitions).zip(bounds) {
            if let Ok(Bounds { start, end, bytes }) = bounds {
                (info.start_offset, info.end_offset, info.bytes) = (start, end, bytes);
            }
        }
    }

    /// Looks up offsets by timestamp. With `everywhere`, lookups for partitions led by other nodes
    /// are forwarded.
    pub async fn list_offsets(
        self: &Rc<Self>,
        request: ListOffsets,
        everywhere: bool,
    ) -> Result<ListOffsetsReply, Failure> {
        let mut reply = self.list_offsets_here(&request).await;
        if !everywhere {
            return Ok(reply);
        }
        let mut elsewhere: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for (number, result) in reply.results.iter().enumerate() {
            if let Some(failure) =
                result.failure.as_ref().filter(|f| f.code() == Code::NotOwner && f.node_id != 0)
            {
                elsewhere.entry(failure.node_id).or_default().push(number);
            }
        }
        for (node, numbers) in elsewhere {
            let requested = ListOffsets {
                partitions: numbers.iter().map(|n| request.partitions[*n].clone()).collect(),
            };
            match self
                .call_node::<ListOffsetsReply>(NodeId(node), Kind::ListOffsets, &requested)
                .await
            {
                Ok(there) if there.results.len() == numbers.len() => {
                    numbers
                        .into_iter()
                        .zip(there.results)
                        .for_each(|(number, result)| reply.results[number] = result);
                }
                Ok(_) => {}
                Err(failure) => {
                    numbers.iter().for_each(|n| reply.results[*n].failure = Some(failure.clone()))
                }
            }
        }
        Ok(reply)
    }

    async fn list_offsets_here(self: &Rc<Self>, request: &ListOffsets) -> ListOffsetsReply {
        self.wait_acknowledged(request).await;
        let requested = request.partitions.iter().map(|requested| {
            (
                &*requested.topic,
                requested.partition,
                (requested.time_ms, requested.committed, requested.leader_epoch),
            )
        });
        let lookup = |partition: Rc<Partition<R>>, (time_ms, committed, epoch)| async move {
            partition.offset_for(time_ms, committed, epoch).await
        };
        let to_listed = |outcome| match outcome {
            Ok((Offset(offset), time_ms, leader_epoch)) => {
                ListedOffset { offset, time_ms, failure: None, leader_epoch }
            }
            Err(failure) => {
                ListedOffset { time_ms: -1, failure: Some(failure), ..ListedOffset::default() }
            }
        };
        ListOffsetsReply {
            results: self
                .at_partitions(requested, lookup)
                .await
                .into_iter()
                .map(to_listed)
                .collect(),
        }
    }

    /// Waits until the partitions' high watermarks cover the `acks=1` writes acknowledged before
    /// the call. Later writes are not awaited, however many partitions there are.
    async fn wait_acknowledged(self: &Rc<Self>, request: &ListOffsets) {
        let until = self.rt.mono() + VISIBLE_WAIT.as_nanos() as u64;
        let partitions =
            || request.partitions.iter().map(|requested| (&*requested.topic, requested.partition));
        let lookup =
            |partition: Rc<Partition<R>>, ()| async move { Ok(partition.acknowledged_ahead()) };
        let ahead = self
            .at_partitions(partitions().map(|(topic, partition)| (topic, partition, ())), lookup)
            .await;
        let ahead = partitions()
            .zip(ahead)
            .filter_map(|((topic, partition), end)| Some((topic, partition, end.ok()??)));
        let wait = move |partition: Rc<Partition<R>>, end| async move {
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
    ) -> Vec<Result<Option<EpochEnd>, Failure>> {
        let requested = requested
            .iter()
            .map(|(topic, partition, epoch, known)| (*topic, *partition, (*epoch, *known)));
        self.at_partitions(requested, |partition: Rc<Partition<R>>, (epoch, known)| async move {
            partition.epoch_end(epoch, known).await
        })
        .await
    }

    /// Deletes the oldest records of a partition.
    pub async fn delete_records(
        self: &Rc<Self>,
        request: DeleteRecords,
    ) -> Result<DeleteRecordsReply, Failure> {
        let (core, group) = self.locate(&request.topic, request.partition)?;
        if self.route(&request.topic).is_some_and(|r| r.internal) {
            let message = format!("{} is an internal topic", request.topic);
            return Err(Failure::new(
                Code::InvalidArgument,
                message,
                "do not modify internal topics",
            ));
        }
        let before = Offset(request.before);
        let delete = move |core: Rc<Self>| async move {
            let partition = core
                .partition(group)
                .ok_or_else(|| failure_of(&LogError::UnknownGroup { group }))?;
            if let Some(end) = partition.acknowledged_ahead() {
                partition
                    .wait_visible(end.min(before), core.rt.mono() + VISIBLE_WAIT.as_nanos() as u64)
                    .await;
            }
            let start = partition.delete_before(before).await?;
            core.replicate_start_offset(group).await?;
            Ok::<Offset, Failure>(start)
        };
        let Offset(start_offset) = self
            .at(core, delete)
            .await
            .map_err(|stopped: CoreStopped| Failure::from(stopped))??;
        Ok(DeleteRecordsReply { start_offset })
    }
}
