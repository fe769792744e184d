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
mod transactions;

use self::leadership_check::CoordinatorResponse;
use crate::{
    await_capacity, core::Core, meta::append_records, not_owner, offset_lookup::Bounds,
    partition::Partition, produce::CAPACITY_WAIT, startup::load,
};
use millpond_coordinator::{Commit, Coordinator, Refused, partition_of};
use millpond_metadata::{catalog::OFFSETS, keyed::Record};
use millpond_runtime::{
    CoreId, Offset, Rt, SchedulingClass, Term,
    rt::{timeout, to_next},
};
use millpond_wire::messages::{
    Code, CommitOffsets, CommitOffsetsReply, DeleteGroup, DescribeGroup, DescribeGroupReply, Done,
    Failure, FetchOffsets, FetchOffsetsReply, GroupHeartbeat, GroupHeartbeatReply, Kind,
    ListGroups, ListGroupsReply,
};
use std::{
    cell::RefCell,
    collections::{BTreeSet, VecDeque},
    future::Future,
    rc::Rc,
    time::Duration,
};
use tokio::sync::Notify;

/// Interval between checks for expired member sessions.
const EXPIRE_EVERY: Duration = Duration::from_secs(1);
/// Maximum records per batch; a large group's tombstones span several batches.
const RECORDS_PER_BATCH: usize = 1_000;

/// A loaded coordinator and its records that are appended but not yet applied.
#[derive(Debug, Default)]
pub struct CoordinatorHandle {
    /// The groups.
    pub coordinator: RefCell<Coordinator>,
    /// The term in which this state is valid; other leaders may have written in later terms.
    term: Term,
    /// Appended records in offset order. The first task to see them committed applies them in that
    /// order.
    unapplied: RefCell<VecDeque<(Offset, Vec<Record>)>>,
    /// Ids of transactions that are being completed; `ended` is notified after each.
    ending: RefCell<BTreeSet<String>>,
    ended: Notify,
}

impl CoordinatorHandle {
    /// Wraps a coordinator that was loaded in `term`.
    #[must_use]
    pub fn new(coordinator: Coordinator, term: Term) -> Self {
        Self { coordinator: RefCell::new(coordinator), term, ..Self::default() }
    }

    /// Drops records whose keys have a newer unapplied write, so that the tombstone of an old
    /// commit cannot delete one that is in flight.
    fn without_superseded(&self, mut records: Vec<Record>) -> Vec<Record> {
        if !records.is_empty() {
            let unapplied = self.unapplied.borrow();
            let newer: BTreeSet<&[u8]> = unapplied
                .iter()
                .flat_map(|(_, records)| records)
                .map(|record| &*record.key)
                .collect();
            records.retain(|record| !newer.contains(&*record.key));
        }
        records
    }
}

/// Interval between leadership checks while waiting for a commit.
const COMMIT_POLL: Duration = Duration::from_millis(50);

type CoordinatorRef = Rc<CoordinatorHandle>;

fn no_offsets() -> Failure {
    Failure::new(Code::Unavailable, "the offsets topic does not exist yet", "retry")
        .retry_after(200)
}

impl<R: Rt> Core<R> {
    /// Returns a group's partition of `__consumer_offsets` and the core that owns it.
    fn locate_coordinator(&self, group: &str) -> Result<(u32, CoreId), Failure> {
        let route = self.route(OFFSETS).ok_or_else(no_offsets)?;
        let partition = partition_of(group, route.partitions.len() as u32);
        let place = route.partitions.get(partition as usize).ok_or_else(no_offsets)?;
        if !place.is_local {
            return Err(not_owner(self.leader_of(place.group)));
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
                core.offsets(partition)?.confirm_in(handle.term).await?;
            }
            response
        })
        .await?
    }

    /// Returns the coordinator of a partition of `__consumer_offsets` that this node leads, loading
    /// it if needed.
    async fn coordinator_handle(
        self: &Rc<Self>,
        partition: u32,
    ) -> Result<CoordinatorRef, Failure> {
        let here = self.offsets(partition)?;
        let current = |term| {
            self.coordinators.borrow().get(&partition).filter(|coord| coord.term == term).cloned()
        };
        if let Some(coord) = current(here.serves()?) {
            return Ok(coord);
        }
        let _guard = self.coordinator_load_lock.lock().await;
        let term = here.serves()?;
        if let Some(coord) = current(term) {
            return Ok(coord);
        }
        let damaged =
            |e: crate::shared::StartFailed| Failure::new(Code::Corrupt, e.to_string(), e.advice);
        let coordinator = load::coordinator(self, &here).await.map_err(damaged)?;
        if here.serves()? != term {
            return Err(not_owner(None));
        }
        let coord = Rc::new(CoordinatorHandle::new(coordinator, term));
        self.coordinators.borrow_mut().insert(partition, Rc::clone(&coord));
        self.coordinators_behind.set(true);
        Ok(coord)
    }

    /// Number of consumer groups on this core.
    #[must_use]
    pub fn groups_here(&self) -> usize {
        self.coordinators.borrow().values().map(|coord| coord.coordinator.borrow().groups()).sum()
    }

    /// Upper bound on the number of committed offsets of any group on this core.
    #[must_use]
    pub fn largest_group_here(&self) -> usize {
        self.coordinators
            .borrow()
            .values()
            .map(|coord| coord.coordinator.borrow().largest())
            .max()
            .unwrap_or(0)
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
            core.write_offset_commit(&here, &handle, commit).await
        })
        .await
    }

    /// Appends a just-validated commit and waits until it is durable.
    async fn write_offset_commit(
        &self,
        here: &Partition<R>,
        handle: &CoordinatorHandle,
        Commit { records, reply }: Commit,
    ) -> Result<CommitOffsetsReply, Failure> {
        self.append_group_records(here, handle, records.clone())?;
        handle.coordinator.borrow_mut().written(&records);
        self.wait_applied(here, handle).await?;
        Ok(reply)
    }

    /// Returns a group's committed offsets.
    pub async fn fetch_offsets(
        self: &Rc<Self>,
        request: FetchOffsets,
    ) -> Result<FetchOffsetsReply, Failure> {
        let group = request.group.clone();
        self.with_group(&group, move |core, handle, partition| async move {
            let here = core.offsets(partition)?;
            core.wait_applied(&here, &handle).await?;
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
        let bounds = self.bounds_of(&requested).await;
        for (at, bounds) in reply.offsets.iter_mut().filter(|at| at.position.is_some()).zip(bounds)
        {
            if let Ok(Bounds { start, end, .. }) = bounds {
                (at.start_offset, at.end_offset) = (start, end);
            }
        }
        Ok(reply)
    }

    /// Deletes a group without members.
    pub async fn delete_group(self: &Rc<Self>, request: DeleteGroup) -> Result<Done, Failure> {
        let group = request.group.clone();
        self.with_group(&group, move |core, handle, partition| async move {
            let here = core.offsets(partition)?;
            let mut begun = false;
            loop {
                await_capacity(&core.rt, &here.log, CAPACITY_WAIT).await;
                core.wait_applied(&here, &handle).await?;
                let tombstones =
                    handle.coordinator.borrow_mut().delete(&request, RECORDS_PER_BATCH);
                let tombstones = match tombstones {
                    Ok(tombstones) => tombstones,
                    Err(Refused::UnknownGroup { .. }) if begun => return Ok(Done {}),
                    Err(refused) => return Err(refused.failure()),
                };
                core.append_group_records(&here, &handle, tombstones)?;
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
        let others = if everywhere { self.cluster.others() } else { Vec::new() };
        for node in others {
            let there: ListGroupsReply =
                match self.call_node(node, Kind::ListGroups, &ListGroups {}).await {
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
                    let handles: Vec<CoordinatorRef> =
                        core.coordinators.borrow().values().cloned().collect();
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
    fn offsets(&self, partition: u32) -> Result<Rc<Partition<R>>, Failure> {
        let route = self.route(OFFSETS).ok_or_else(no_offsets)?;
        route.partitions.get(partition as usize).and_then(|p| p.here.clone()).ok_or_else(no_offsets)
    }

    /// Appends coordinator records as one batch without waiting; [`Core::wait_applied`] applies
    /// them.
    fn append_group_records(
        &self,
        here: &Partition<R>,
        handle: &CoordinatorHandle,
        records: Vec<Record>,
    ) -> Result<(), Failure> {
        if records.is_empty() {
            return Ok(());
        }
        if here.serves()? != handle.term {
            return Err(not_owner(None));
        }
        // The batch is durable once the high watermark passes it within the same term.
        let pending = append_records(&self.rt, here, &records)?;
        handle.unapplied.borrow_mut().push_back((pending.base_offset, records));
        Ok(())
    }

    /// Waits until all records appended so far are committed, and applies them.
    async fn wait_applied(
        &self,
        here: &Partition<R>,
        handle: &CoordinatorHandle,
    ) -> Result<(), Failure> {
        let Some(last) = handle.unapplied.borrow().back().map(|(offset, _)| *offset) else {
            return Ok(());
        };
        loop {
            let waiter = Rc::new(Notify::new());
            here.wait_on(&waiter);
            let committed = here.state()?.high_watermark;
            if here.serves() != Ok(handle.term) {
                let message =
                    "the leader changed before the offsets were committed: the outcome is unknown";
                return Err(Failure::new(Code::MaybeDone, message, "commit again").retry_after(50));
            }
            self.apply_until(handle, committed);
            if last < committed {
                return Ok(());
            }
            futures_lite::future::or(waiter.notified(), self.rt.sleep(COMMIT_POLL)).await;
        }
    }

    fn apply_until(&self, handle: &CoordinatorHandle, committed: Offset) {
        let mut unapplied = handle.unapplied.borrow_mut();
        while unapplied.front().is_some_and(|(offset, _)| *offset < committed) {
            let records = unapplied.pop_front().map(|(_, records)| records).unwrap_or_default();
            for record in records {
                if let Err(error) =
                    handle.coordinator.borrow_mut().apply(&record.key, record.value.as_deref())
                {
                    self.rt.halt(&format!(
                        "cannot decode an offset record that was just written: {error}"
                    ));
                }
            }
        }
    }

    /// Writes tombstones for the offsets of deleted topics; failures are only logged.
    pub(crate) async fn delete_stale_offsets(
        self: &Rc<Self>,
        partition: u32,
        records: Vec<Record>,
    ) {
        if let Err(failure) = self.try_delete_stale_offsets(partition, &records).await {
            tracing::warn!(
                partition,
                failure = failure.message,
                "failed to delete committed offsets of deleted topics"
            );
        }
    }

    async fn try_delete_stale_offsets(
        &self,
        partition: u32,
        records: &[Record],
    ) -> Result<(), Failure> {
        let here = self.offsets(partition)?;
        let handle = self.coordinators.borrow().get(&partition).cloned().ok_or_else(no_offsets)?;
        for some in records.chunks(RECORDS_PER_BATCH) {
            await_capacity(&self.rt, &here.log, CAPACITY_WAIT).await;
            self.wait_applied(&here, &handle).await?;
            // The topic may have been recreated and have a new committed offset, which a tombstone
            // would delete.
            let stale = handle.coordinator.borrow().still_stale(some);
            self.append_group_records(&here, &handle, handle.without_superseded(stale))?;
        }
        self.wait_applied(&here, &handle).await
    }

    /// Appends tombstones for expired committed offsets without waiting for them to commit.
    fn expire_offsets(&self, partition: u32, handle: &CoordinatorRef) {
        let Ok(here) = self.offsets(partition) else { return };
        if let Ok(state) = here.state() {
            self.apply_until(handle, state.high_watermark);
        }
        let Some(now_ms) = self.cluster_ms() else { return };
        let expired = handle.coordinator.borrow_mut().expire_offsets(now_ms);
        let expired = handle.without_superseded(expired);
        let offsets = expired.iter().filter(|record| record.value.is_none()).count();
        match self.append_group_records(&here, handle, expired) {
            Ok(()) if offsets > 0 => tracing::info!(
                partition,
                offsets,
                "committed offsets have expired (offsets.retention.minutes)"
            ),
            Ok(()) => {}
            Err(failure) => tracing::debug!(
                partition,
                failure = failure.message,
                "failed to delete expired committed offsets"
            ),
        }
    }

    /// Unloads coordinators whose leadership term has ended.
    fn unload_coordinators(&self) {
        let left = |partition: &u32, coord: &mut CoordinatorRef| {
            self.offsets(*partition).is_ok_and(|here| here.serves() == Ok(coord.term))
        };
        self.coordinators.borrow_mut().retain(left);
    }

    /// Loads the coordinators of newly led partitions, which may have transactions to complete.
    async fn load_coordinators(self: &Rc<Self>) {
        let places = self.route(OFFSETS).map_or(0, |route| route.partitions.len() as u32);
        for partition in 0..places {
            let serves = self.offsets(partition).and_then(|here| here.serves());
            let is_loaded = self.coordinators.borrow().contains_key(&partition);
            if serves.is_ok()
                && !is_loaded
                && let Err(failure) = self.coordinator_handle(partition).await
            {
                tracing::debug!(
                    partition,
                    failure = failure.message,
                    "failed to load group coordinator"
                );
            }
        }
    }

    /// Persists pending group changes, such as departed members, at shutdown so that the next
    /// coordinator sees them. Waits at most `wait` for the commit.
    pub async fn write_groups(self: &Rc<Self>, wait: Duration) {
        let handles: Vec<(u32, CoordinatorRef)> =
            self.coordinators.borrow().iter().map(|(n, coord)| (*n, Rc::clone(coord))).collect();
        let until = self.rt.mono() + wait.as_nanos() as u64;
        for (partition, coord) in handles {
            let Ok(here) = self.offsets(partition) else { continue };
            if here.serves() != Ok(coord.term) {
                continue;
            }
            coord.coordinator.borrow_mut().note_departures();
            let left = Duration::from_nanos(until.saturating_sub(self.rt.mono()));
            let written = timeout(&self.rt, left, self.persist_changes(&here, &coord)).await;
            if !matches!(written, Ok(Ok(()))) {
                tracing::warn!(
                    partition,
                    "changes of consumer groups were not written before the node stopped"
                );
            }
        }
    }

    /// Spawns the periodic task that loads coordinators and expires members, transactions and
    /// offsets.
    pub fn watch_groups(self: &Rc<Self>) {
        let core = Rc::clone(self);
        self.rt.spawn("expire members", SchedulingClass::Serve, async move {
            while !core.stopping.get() {
                core.rt.sleep(to_next(&core.rt, EXPIRE_EVERY)).await;
                core.unload_coordinators();
                core.load_coordinators().await;
                core.update_coordinators();
                let handles: Vec<(u32, CoordinatorRef)> = core
                    .coordinators
                    .borrow()
                    .iter()
                    .map(|(n, coord)| (*n, Rc::clone(coord)))
                    .collect();
                for (partition, coord) in handles {
                    let expired = coord.coordinator.borrow_mut().expire(core.now_ms());
                    core.expire_transactions(partition, &coord);
                    core.expire_offsets(partition, &coord);
                    core.append_group_changes(partition, &coord);
                    for gone in expired {
                        tracing::info!(
                            consumer_group = gone.group,
                            member = gone.member,
                            "removed group member: session timed out"
                        );
                    }
                }
            }
        });
    }
}

#[cfg(test)]
mod tests;
