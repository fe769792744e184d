//! Looks up offsets by timestamp and by leader epoch.

use crate::{
    core::Core,
    partition::{Partition, VISIBLE_WAIT},
};
use millpond_runtime::{NodeId, Offset, Rt};
use millpond_wire::messages::{
    Code, EpochEnd, Failure, Kind, ListOffsets, ListOffsetsReply, ListedOffset,
};
use std::{collections::BTreeMap, rc::Rc};

impl<R: Rt> Core<R> {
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
                .peers
                .call::<ListOffsetsReply>(NodeId(node), Kind::ListOffsets, &requested)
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
}
