//! Consumer group requests. Each group is served by the core that owns its partition of
//! `__consumer_offsets`.
//!
//! Two rules keep a committed offset from silently moving backwards:
//! - There is no await between validating a commit and appending it, so the validation still holds
//!   when it is written.
//! - An offset fetch waits for commits that are appended but not yet durable, because the group
//!   will resume from them.

mod classic;
mod consumer;
mod leadership_check;
pub(crate) mod loading;
mod maintenance;
mod regional;
mod transactions;

use self::leadership_check::CoordinatorResponse;
use crate::{
    core::{Core, coordinators::CoordinatorRef},
    internal_topic::await_capacity,
    partition_info::Bounds,
};
use millpond_coordinator::{Refused, partition_of};
use millpond_metadata::catalog::OFFSETS;
use millpond_partition::{CAPACITY_WAIT, Partition, failure::not_owner};
use millpond_runtime::CoreId;
use millpond_wire::messages::{
    Code, CommitOffsets, CommitOffsetsReply, DeleteGroup, DescribeGroup, DescribeGroupReply, Done,
    Failure, FetchOffsets, FetchOffsetsReply, GroupHeartbeat, GroupHeartbeatReply, Kind,
    ListGroups, ListGroupsReply, Position,
};
use std::{future::Future, rc::Rc};

/// Maximum records per batch; a large group's tombstones span several batches.
const RECORDS_PER_BATCH: usize = 1_000;

fn no_offsets() -> Failure {
    Failure::new(Code::Unavailable, "the offsets topic does not exist yet", "retry")
        .retry_after(200)
}

impl Core {
    /// Returns a group's partition of `__consumer_offsets` and the core that owns it.
    fn locate_coordinator(self: &Rc<Self>, group: &str) -> Result<(u32, CoreId), Failure> {
        let route = self.route(OFFSETS).ok_or_else(no_offsets)?;
        let partition = partition_of(group, route.partitions.len() as u32);
        let place = route.partitions.get(partition as usize).ok_or_else(no_offsets)?;
        if !place.is_local {
            return Err(not_owner(self.refresh_remote_leader(place.group)));
        }
        Ok((partition, place.core))
    }

    /// Runs `call` on the core of the coordinator of `group`.
    async fn with_group<T, F>(
        self: &Rc<Self>,
        group: &str,
        call: impl FnOnce(Rc<Self>, CoordinatorRef, u32) -> F + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: CoordinatorResponse + Send + 'static,
        F: Future<Output = Result<T, Failure>> + 'static,
    {
        let (partition, core) = self.locate_coordinator(group)?;
        self.with_coordinator(partition, core, call).await
    }

    /// Runs `call` on `core` with the coordinator of a partition of `__consumer_offsets`.
    ///
    /// A response served from memory is returned only after leadership is confirmed; see
    /// [`leadership_check`].
    async fn with_coordinator<T, F>(
        self: &Rc<Self>,
        partition: u32,
        core: CoreId,
        call: impl FnOnce(Rc<Self>, CoordinatorRef, u32) -> F + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: CoordinatorResponse + Send + 'static,
        F: Future<Output = Result<T, Failure>> + 'static,
    {
        self.at(core, move |core| async move {
            let handle = core.coordinator_handle(partition).await?;
            core.update_coordinators();
            let response = call(Rc::clone(&core), Rc::clone(&handle), partition).await;
            if response.is_from_memory() {
                core.offsets(partition)?.confirm_in(handle.term()).await?;
            }
            response
        })
        .await?
    }

    /// Handles a member's heartbeat.
    pub async fn heartbeat(
        self: &Rc<Self>,
        host: String,
        request: GroupHeartbeat,
    ) -> Result<GroupHeartbeatReply, Failure> {
        let group = request.group.clone();
        self.with_group(&group, move |core, handle, _| async move {
            handle
                .coordinator
                .borrow_mut()
                .heartbeat(core.now_ms(), &host, &request)
                .map_err(|e| e.failure())
        })
        .await
    }

    /// Commits offsets and responds once they are durable.
    pub async fn commit_offsets(
        self: &Rc<Self>,
        request: CommitOffsets,
    ) -> Result<CommitOffsetsReply, Failure> {
        let group = request.group.clone();
        self.with_group(&group, move |core, handle, partition| async move {
            let here = core.offsets(partition)?;
            await_capacity(&core.rt, &here.log, CAPACITY_WAIT).await;
            let commit = handle
                .coordinator
                .borrow()
                .commit(core.times().retention_start_ms(), &request)
                .map_err(|e| e.failure())?;
            handle.write_offset_commit(&here, commit).await
        })
        .await
    }

    /// Raises offsets for a transaction on documents or for a restore, whoever the members are.
    /// They count as committed at `commit_ms`, or now if that is 0.
    pub async fn advance_offsets(
        self: &Rc<Self>,
        group: String,
        offsets: Vec<Position>,
        commit_ms: i64,
    ) -> Result<(), Failure> {
        let request = CommitOffsets { group: group.clone(), offsets, ..<_>::default() };
        let advance = move |core: Rc<Self>, handle: CoordinatorRef, partition| async move {
            let here = core.offsets(partition)?;
            await_capacity(&core.rt, &here.log, CAPACITY_WAIT).await;
            handle.wait_applied(&here).await?;
            let at_ms = if commit_ms > 0 { commit_ms } else { core.times().retention_start_ms() };
            let commit = handle.coordinator.borrow().advance(at_ms, &request);
            if commit.records.is_empty() {
                here.confirm_in(handle.term()).await?;
                return Ok(commit.reply);
            }
            handle.write_offset_commit(&here, commit).await
        };
        let reply = self.with_group(&group, advance).await?;
        reply.failures.into_iter().find_map(|it| it.failure).map_or(Ok(()), Err)
    }

    /// Returns a group's committed offsets.
    pub async fn fetch_offsets(
        self: &Rc<Self>,
        request: FetchOffsets,
    ) -> Result<FetchOffsetsReply, Failure> {
        let group = request.group.clone();
        self.with_group(&group, move |core, handle, partition| async move {
            let here = core.offsets(partition)?;
            handle.wait_applied(&here).await?;
            Ok(handle.coordinator.borrow().fetch_offsets(&request))
        })
        .await
    }

    /// Describes a group, including the start and end offsets of its partitions.
    pub async fn describe_group(
        self: &Rc<Self>,
        request: DescribeGroup,
    ) -> Result<DescribeGroupReply, Failure> {
        let group = request.group.clone();
        let mut reply = self
            .with_group(&group, move |_, handle, _| async move {
                handle.coordinator.borrow().describe(&request).map_err(|e| e.failure())
            })
            .await?;
        let named: Vec<(String, u32)> = reply
            .offsets
            .iter()
            .filter_map(|at| at.position.as_ref())
            .map(|p| (p.topic.clone(), p.partition))
            .collect();
        let requested: Vec<(&str, u32)> =
            named.iter().map(|(topic, partition)| (topic.as_str(), *partition)).collect();
        let bounds = self.bounds_anywhere(&requested).await;
        for (at, bounds) in reply.offsets.iter_mut().filter(|at| at.position.is_some()).zip(bounds)
        {
            if let Some(Bounds { start, end, .. }) = bounds {
                (at.start_offset, at.end_offset) = (start, end);
                let millpond_wire::messages::Position { topic, partition, .. } =
                    &at.position.clone().unwrap_or_default();
                at.gaps = self.catalog.borrow().listed_gaps(topic, *partition);
            }
        }
        Ok(reply)
    }

    /// Deletes a group without members.
    pub async fn delete_group(self: &Rc<Self>, request: DeleteGroup) -> Result<Done, Failure> {
        let group = request.group.clone();
        self.with_group(&group, move |core, handle, partition| async move {
            let here = core.offsets(partition)?;
            // A session may have ended since the last periodic check.
            handle.coordinator.borrow_mut().expire_group(core.now_ms(), &request.group);
            core.append_group_changes(partition, &handle);
            let mut begun = false;
            loop {
                await_capacity(&core.rt, &here.log, CAPACITY_WAIT).await;
                handle.wait_applied(&here).await?;
                let tombstones =
                    handle.coordinator.borrow_mut().delete(&request, RECORDS_PER_BATCH);
                let mut tombstones = match tombstones {
                    Ok(tombstones) => tombstones,
                    Err(Refused::UnknownGroup { .. }) if begun => return Ok(Done {}),
                    Err(refused) => return Err(refused.failure()),
                };
                let is_replicated = |topic_id| core.catalog.is_replicated(topic_id);
                handle.coordinator.borrow().delete_everywhere(
                    core.times().retention_start_ms(),
                    &mut tombstones,
                    is_replicated,
                );
                handle.append(&here, tombstones)?;
                begun = true;
            }
        })
        .await
    }

    /// Lists the groups on all cores, and on all other nodes if `everywhere` is set.
    pub async fn list_groups(
        self: &Rc<Self>,
        everywhere: bool,
    ) -> Result<ListGroupsReply, Failure> {
        let mut all = ListGroupsReply::default();
        let others = if everywhere { self.peers.ids() } else { Vec::new() };
        for node in others {
            let there: ListGroupsReply =
                match self.peers.call(node, Kind::ListGroups, &ListGroups {}).await {
                    Ok(there) => there,
                    // Other nodes take over the groups of an unavailable node.
                    Err(failure) if failure.code() == Code::Unavailable => continue,
                    Err(failure) => return Err(failure),
                };
            all.groups.extend(there.groups);
        }
        for core in self.core_ids() {
            let here = self
                .at(core, |core| async move {
                    let handles: Vec<CoordinatorRef> = core.coordinators.handles();
                    handles
                        .iter()
                        .flat_map(|c| c.coordinator.borrow().list().groups)
                        .collect::<Vec<_>>()
                })
                .await?;
            all.groups.extend(here);
        }
        all.groups.sort_by(|a, b| a.group.cmp(&b.group));
        all.groups.dedup_by(|a, b| a.group == b.group);
        Ok(all)
    }

    /// Returns a partition of `__consumer_offsets` that this core owns.
    fn offsets(&self, partition: u32) -> Result<Rc<Partition>, Failure> {
        let route = self.route(OFFSETS).ok_or_else(no_offsets)?;
        route.partitions.get(partition as usize).and_then(|p| p.here.clone()).ok_or_else(no_offsets)
    }
}

#[cfg(test)]
mod tests;
