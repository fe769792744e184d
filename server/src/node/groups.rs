//! Consumer group requests. Each group is served by the core that owns its partition of `__consumer_offsets`.
//!
//! Two rules keep a committed offset from silently moving backwards:
//! - There is no await between validating a commit and appending it, so the validation still holds when it is written.
//! - An offset fetch waits for commits that are appended but not yet durable, because the group will resume from them.

mod certain;
mod classic;
mod consumer;
mod transactions;

use self::certain::Answer;
use super::{await_room, core::Core, look::Bounds, meta::append_records, not_owner, partition::Partition, produce::ROOM_WAIT};
use crate::{
    boot::load,
    catalog::OFFSETS,
    coordinator::{Commit, Coordinator, Refused, partition_of},
    keyed::Record,
};
use millpond_runtime::{
    CoreId, Offset, Rt, Share, Term,
    rt::{timeout, to_next},
};
use millpond_wire::messages::{
    Code, CommitOffsets, CommitOffsetsReply, DeleteGroup, DescribeGroup, DescribeGroupReply, Done, Failure, FetchOffsets,
    FetchOffsetsReply, GroupHeartbeat, GroupHeartbeatReply, Kind, ListGroups, ListGroupsReply,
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
pub struct Seat {
    /// The groups.
    pub coordinator: RefCell<Coordinator>,
    /// The term in which this state is valid; other leaders may have written in later terms.
    term: Term,
    /// Appended records in offset order. The first task to see them committed applies them in that order.
    unapplied: RefCell<VecDeque<(Offset, Vec<Record>)>>,
    /// Ids of transactions that are being completed; `ended` is notified after each.
    ending: RefCell<BTreeSet<String>>,
    ended: Notify,
}

impl Seat {
    /// Wraps a coordinator that was loaded in `term`.
    #[must_use]
    pub fn new(coordinator: Coordinator, term: Term) -> Self {
        Self { coordinator: RefCell::new(coordinator), term, ..Self::default() }
    }

    /// Drops records whose keys have a newer unapplied write, so that the tombstone of an old commit cannot delete one that is in flight.
    fn not_overtaken(&self, mut records: Vec<Record>) -> Vec<Record> {
        if !records.is_empty() {
            let unapplied = self.unapplied.borrow();
            let newer: BTreeSet<&[u8]> = unapplied.iter().flat_map(|(_, records)| records).map(|record| &*record.key).collect();
            records.retain(|record| !newer.contains(&*record.key));
        }
        records
    }
}

/// Interval between leadership checks while waiting for a commit.
const COMMIT_LOOK: Duration = Duration::from_millis(50);

type Held = Rc<Seat>;

fn no_offsets() -> Failure {
    Failure::new(Code::Unavailable, "the offsets topic does not exist yet", "retry").retry_after(200)
}

impl<R: Rt> Core<R> {
    /// Returns a group's partition of `__consumer_offsets` and the core that owns it.
    fn place_of(&self, group: &str) -> Result<(u32, CoreId), Failure> {
        let route = self.route(OFFSETS).ok_or_else(no_offsets)?;
        let partition = partition_of(group, route.places.len() as u32);
        let place = route.places.get(partition as usize).ok_or_else(no_offsets)?;
        if !place.lives {
            return Err(not_owner(self.leader_of(place.group)));
        }
        Ok((partition, place.core))
    }

    /// Runs `call` on the core of the coordinator of `group`.
    async fn with_group<T, F>(
        self: &Rc<Self>,
        group: &str,
        call: impl FnOnce(Rc<Self>, Held, u32) -> F + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: Answer + Send + 'static,
        F: Future<Output = Result<T, Failure>> + 'static,
    {
        let (partition, core) = self.place_of(group)?;
        self.with_seat(partition, core, call).await
    }

    /// Runs `call` on `core` with the coordinator of a partition of `__consumer_offsets`.
    ///
    /// A response served from memory is returned only after leadership is confirmed; see [`leadership_check`].
    async fn with_seat<T, F>(
        self: &Rc<Self>,
        partition: u32,
        core: CoreId,
        call: impl FnOnce(Rc<Self>, Held, u32) -> F + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: Answer + Send + 'static,
        F: Future<Output = Result<T, Failure>> + 'static,
    {
        self.at(core, move |core| async move {
            let held = core.seat(partition).await?;
            core.tell_coordinators();
            let answer = call(Rc::clone(&core), Rc::clone(&held), partition).await;
            if answer.is_from_memory() {
                core.offsets(partition)?.confirm_in(held.term).await?;
            }
            answer
        })
        .await?
    }

    /// Returns the coordinator of a partition of `__consumer_offsets` that this node leads, loading it if needed.
    async fn seat(self: &Rc<Self>, partition: u32) -> Result<Held, Failure> {
        let here = self.offsets(partition)?;
        let current = |term| self.coordinators.borrow().get(&partition).filter(|seat| seat.term == term).cloned();
        if let Some(seat) = current(here.serves()?) {
            return Ok(seat);
        }
        let _turn = self.seats_turn.lock().await;
        let term = here.serves()?;
        if let Some(seat) = current(term) {
            return Ok(seat);
        }
        let damaged = |e: crate::node::shared::StartFailed| Failure::new(Code::Corrupt, e.to_string(), e.advice);
        let coordinator = load::coordinator(self, &here).await.map_err(damaged)?;
        if here.serves()? != term {
            return Err(not_owner(None));
        }
        let seat = Rc::new(Seat::new(coordinator, term));
        self.coordinators.borrow_mut().insert(partition, Rc::clone(&seat));
        self.coordinators_behind.set(true);
        Ok(seat)
    }

    /// Number of consumer groups on this core.
    #[must_use]
    pub fn groups_here(&self) -> usize {
        self.coordinators.borrow().values().map(|seat| seat.coordinator.borrow().groups()).sum()
    }

    /// Upper bound on the number of committed offsets of any group on this core.
    #[must_use]
    pub fn largest_group_here(&self) -> usize {
        self.coordinators.borrow().values().map(|seat| seat.coordinator.borrow().largest()).max().unwrap_or(0)
    }

    /// Handles a member's heartbeat.
    pub async fn heartbeat(self: &Rc<Self>, host: String, request: GroupHeartbeat) -> Result<GroupHeartbeatReply, Failure> {
        let group = request.group.clone();
        self.with_group(&group, move |core, held, _| async move {
            held.coordinator.borrow_mut().heartbeat(core.now_ms(), &host, &request).map_err(|e| e.failure())
        })
        .await
    }

    /// Commits offsets and responds once they are durable.
    pub async fn commit_offsets(self: &Rc<Self>, request: CommitOffsets) -> Result<CommitOffsetsReply, Failure> {
        let group = request.group.clone();
        self.with_group(&group, move |core, held, partition| async move {
            let here = core.offsets(partition)?;
            await_room(&core.rt, &here.log, ROOM_WAIT).await;
            let commit = held.coordinator.borrow().commit(core.times().kept_since_ms(), &request).map_err(|e| e.failure())?;
            core.keep(&here, &held, commit).await
        })
        .await
    }

    /// Appends a just-validated commit and waits until it is durable.
    async fn keep(&self, here: &Partition<R>, held: &Seat, Commit { records, reply }: Commit) -> Result<CommitOffsetsReply, Failure> {
        self.put(here, held, records.clone())?;
        held.coordinator.borrow_mut().written(&records);
        self.settle(here, held).await?;
        Ok(reply)
    }

    /// Returns a group's committed offsets.
    pub async fn fetch_offsets(self: &Rc<Self>, request: FetchOffsets) -> Result<FetchOffsetsReply, Failure> {
        let group = request.group.clone();
        self.with_group(&group, move |core, held, partition| async move {
            let here = core.offsets(partition)?;
            core.settle(&here, &held).await?;
            Ok(held.coordinator.borrow().fetch_offsets(&request))
        })
        .await
    }

    /// Describes a group, including the start and end offsets of its partitions.
    pub async fn describe_group(self: &Rc<Self>, request: DescribeGroup) -> Result<DescribeGroupReply, Failure> {
        let group = request.group.clone();
        let mut reply = self
            .with_group(&group, move |_, held, _| async move { held.coordinator.borrow().describe(&request).map_err(|e| e.failure()) })
            .await?;
        let named: Vec<(String, u32)> =
            reply.positions.iter().filter_map(|at| at.position.as_ref()).map(|p| (p.topic.clone(), p.partition)).collect();
        let asked: Vec<(&str, u32)> = named.iter().map(|(topic, partition)| (topic.as_str(), *partition)).collect();
        let bounds = self.bounds_of(&asked).await;
        for (at, bounds) in reply.positions.iter_mut().filter(|at| at.position.is_some()).zip(bounds) {
            if let Ok(Bounds { start, end, .. }) = bounds {
                (at.start_offset, at.end_offset) = (start, end);
            }
        }
        Ok(reply)
    }

    /// Deletes a group without members.
    pub async fn delete_group(self: &Rc<Self>, request: DeleteGroup) -> Result<Done, Failure> {
        let group = request.group.clone();
        self.with_group(&group, move |core, held, partition| async move {
            let here = core.offsets(partition)?;
            let mut begun = false;
            loop {
                await_room(&core.rt, &here.log, ROOM_WAIT).await;
                core.settle(&here, &held).await?;
                let tombstones = held.coordinator.borrow_mut().delete(&request, RECORDS_PER_BATCH);
                let tombstones = match tombstones {
                    Ok(tombstones) => tombstones,
                    Err(Refused::UnknownGroup { .. }) if begun => return Ok(Done {}),
                    Err(refused) => return Err(refused.failure()),
                };
                core.put(&here, &held, tombstones)?;
                begun = true;
            }
        })
        .await
    }

    /// Lists the groups on all cores, and on all other nodes if `everywhere` is set.
    pub async fn list_groups(self: &Rc<Self>, everywhere: bool) -> Result<ListGroupsReply, Failure> {
        let mut all = ListGroupsReply::default();
        let others = if everywhere { self.cluster.others() } else { Vec::new() };
        for node in others {
            let there: ListGroupsReply = match self.ask_node(node, Kind::ListGroups, &ListGroups {}).await {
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
                    let handles: Vec<Held> = core.coordinators.borrow().values().cloned().collect();
                    handles.iter().flat_map(|c| c.coordinator.borrow().list().groups).collect::<Vec<_>>()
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
        route.places.get(partition as usize).and_then(|p| p.here.clone()).ok_or_else(no_offsets)
    }

    /// Appends coordinator records as one batch without waiting; [`Core::wait_applied`] applies them.
    fn put(&self, here: &Partition<R>, held: &Seat, records: Vec<Record>) -> Result<(), Failure> {
        if records.is_empty() {
            return Ok(());
        }
        if here.serves()? != held.term {
            return Err(not_owner(None));
        }
        // The batch is durable once the high watermark passes it within the same term.
        let pending = append_records(&self.rt, here, &records)?;
        held.unapplied.borrow_mut().push_back((pending.base_offset, records));
        Ok(())
    }

    /// Waits until all records appended so far are committed, and applies them.
    async fn settle(&self, here: &Partition<R>, held: &Seat) -> Result<(), Failure> {
        let Some(last) = held.unapplied.borrow().back().map(|(offset, _)| *offset) else { return Ok(()) };
        loop {
            let waiter = Rc::new(Notify::new());
            here.wait_on(&waiter);
            let committed = here.state()?.high_watermark;
            if here.serves() != Ok(held.term) {
                let message = "the leader changed before the offsets were committed: the outcome is unknown";
                return Err(Failure::new(Code::MaybeDone, message, "commit again").retry_after(50));
            }
            self.apply_until(held, committed);
            if last < committed {
                return Ok(());
            }
            futures_lite::future::or(waiter.notified(), self.rt.sleep(COMMIT_LOOK)).await;
        }
    }

    fn apply_until(&self, held: &Seat, committed: Offset) {
        let mut unapplied = held.unapplied.borrow_mut();
        while unapplied.front().is_some_and(|(offset, _)| *offset < committed) {
            let records = unapplied.pop_front().map(|(_, records)| records).unwrap_or_default();
            for record in records {
                if let Err(error) = held.coordinator.borrow_mut().apply(&record.key, record.value.as_deref()) {
                    self.rt.halt(&format!("cannot decode an offset record that was just written: {error}"));
                }
            }
        }
    }

    /// Writes tombstones for the offsets of deleted topics; failures are only logged.
    pub(super) async fn forget_positions(self: &Rc<Self>, partition: u32, records: Vec<Record>) {
        if let Err(failure) = self.try_forget_positions(partition, &records).await {
            tracing::warn!(partition, failure = failure.message, "failed to delete committed offsets of deleted topics");
        }
    }

    async fn try_forget_positions(&self, partition: u32, records: &[Record]) -> Result<(), Failure> {
        let here = self.offsets(partition)?;
        let held = self.coordinators.borrow().get(&partition).cloned().ok_or_else(no_offsets)?;
        for some in records.chunks(RECORDS_PER_BATCH) {
            await_room(&self.rt, &here.log, ROOM_WAIT).await;
            self.settle(&here, &held).await?;
            // The topic may have been recreated and have a new committed offset, which a tombstone would delete.
            let stale = held.coordinator.borrow().still_stale(some);
            self.put(&here, &held, held.not_overtaken(stale))?;
        }
        self.settle(&here, &held).await
    }

    /// Appends tombstones for expired committed offsets without waiting for them to commit.
    fn expire_offsets(&self, partition: u32, held: &Held) {
        let Ok(here) = self.offsets(partition) else { return };
        if let Ok(state) = here.state() {
            self.apply_until(held, state.high_watermark);
        }
        let Some(now_ms) = self.cluster_ms() else { return };
        let expired = held.coordinator.borrow_mut().expire_offsets(now_ms);
        let expired = held.not_overtaken(expired);
        let offsets = expired.iter().filter(|record| record.value.is_none()).count();
        match self.put(&here, held, expired) {
            Ok(()) if offsets > 0 => tracing::info!(partition, offsets, "committed offsets have expired (offsets.retention.minutes)"),
            Ok(()) => {}
            Err(failure) => tracing::debug!(partition, failure = failure.message, "failed to delete expired committed offsets"),
        }
    }

    /// Unloads coordinators whose leadership term has ended.
    fn leave_seats(&self) {
        let left = |partition: &u32, seat: &mut Held| self.offsets(*partition).is_ok_and(|here| here.serves() == Ok(seat.term));
        self.coordinators.borrow_mut().retain(left);
    }

    /// Loads the coordinators of newly led partitions, which may have transactions to complete.
    async fn take_seats(self: &Rc<Self>) {
        let places = self.route(OFFSETS).map_or(0, |route| route.places.len() as u32);
        for partition in 0..places {
            let serves = self.offsets(partition).and_then(|here| here.serves());
            let seated = self.coordinators.borrow().contains_key(&partition);
            if serves.is_ok()
                && !seated
                && let Err(failure) = self.seat(partition).await
            {
                tracing::debug!(partition, failure = failure.message, "failed to load group coordinator");
            }
        }
    }

    /// Persists pending group changes, such as departed members, at shutdown so that the next coordinator sees them. Waits at most `wait` for the commit.
    pub async fn write_groups(self: &Rc<Self>, wait: Duration) {
        let handles: Vec<(u32, Held)> = self.coordinators.borrow().iter().map(|(n, seat)| (*n, Rc::clone(seat))).collect();
        let until = self.rt.mono() + wait.as_nanos() as u64;
        for (partition, seat) in handles {
            let Ok(here) = self.offsets(partition) else { continue };
            if here.serves() != Ok(seat.term) {
                continue;
            }
            seat.coordinator.borrow_mut().note_departures();
            let left = Duration::from_nanos(until.saturating_sub(self.rt.mono()));
            let written = timeout(&self.rt, left, self.settle_changed(&here, &seat)).await;
            if !matches!(written, Ok(Ok(()))) {
                tracing::warn!(partition, "changes of consumer groups were not written before the node stopped");
            }
        }
    }

    /// Spawns the periodic task that loads coordinators and expires members, transactions and offsets.
    pub fn watch_groups(self: &Rc<Self>) {
        let core = Rc::clone(self);
        self.rt.spawn("expire members", Share::Serve, async move {
            while !core.stopping.get() {
                core.rt.sleep(to_next(&core.rt, EXPIRE_EVERY)).await;
                core.leave_seats();
                core.take_seats().await;
                core.tell_coordinators();
                let handles: Vec<(u32, Held)> = core.coordinators.borrow().iter().map(|(n, seat)| (*n, Rc::clone(seat))).collect();
                for (partition, seat) in handles {
                    let expired = seat.coordinator.borrow_mut().expire(core.now_ms());
                    core.expire_transactions(partition, &seat);
                    core.expire_offsets(partition, &seat);
                    core.write_groups_at_leisure(partition, &seat);
                    for gone in expired {
                        tracing::info!(consumer_group = gone.group, member = gone.member, "removed group member: session timed out");
                    }
                }
            }
        });
    }
}

#[cfg(test)]
mod tests;
