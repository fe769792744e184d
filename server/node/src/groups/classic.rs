//! Requests of Kafka's classic group protocol, run on the coordinator's core. JoinGroup and
//! SyncGroup wait here, bounded by the group's timeouts.

use super::Core;
use crate::{core::coordinators::CoordinatorRef, internal_topic::await_capacity};
use millpond_coordinator::{
    Coordinator,
    classic::{
        Described, Join, Joined, LeavingMember, MemberRef, PendingResponse, Refused, Sync, Synced,
    },
};
use millpond_partition::{CAPACITY_WAIT, Partition, failure::not_owner};
use millpond_runtime::Rt;
use millpond_wire::messages::{
    CommitOffsetsReply, DescribeGroup, DescribeGroupReply, Failure, Position, TopicPartitions,
};
use std::{collections::BTreeSet, rc::Rc, time::Duration};

/// Interval between leadership and shutdown checks while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Result of a group request: the outer error is a node failure, the inner one a protocol error.
pub(super) type GroupResult<T> = Result<Result<T, Refused>, Failure>;

impl Core {
    /// Joins a member to its group's next generation and returns when that generation starts.
    pub async fn join_group(self: &Rc<Self>, join: Join) -> GroupResult<Joined> {
        let new_id = self.new_member_id(join.instance.as_deref().unwrap_or(&join.client_id));
        let (group, name) = (join.group.clone(), join.group.clone());
        self.with_group(&group, move |core, handle, partition| async move {
            let begin = |c: &mut Coordinator, now_ms| c.join(now_ms, join, new_id);
            core.run_group_operation(&handle, partition, &name, begin).await
        })
        .await
    }

    /// See [`Coordinator::check_share`].
    pub async fn check_group_share(
        self: &Rc<Self>,
        user: String,
        group: String,
    ) -> GroupResult<()> {
        let name = group.clone();
        self.with_group(&name, move |_, handle, _| async move {
            Ok(handle.coordinator.borrow_mut().check_share(&user, &group))
        })
        .await
    }

    /// Fails if a group has no offset in a partition, and no memory for one.
    pub(crate) async fn check_offset_room(
        self: &Rc<Self>,
        group: &str,
        topic: String,
        partition: u32,
    ) -> GroupResult<()> {
        let name = group.to_owned();
        self.with_group(group, move |_, handle, _| async move {
            Ok(handle.coordinator.borrow().check_room(&name, &topic, partition))
        })
        .await
    }

    /// Returns a member's assignment once the group leader has sent it and it is durable.
    pub async fn sync_group(self: &Rc<Self>, sync: Sync) -> GroupResult<Synced> {
        let group = sync.identity.group.clone();
        self.with_group(&group, move |core, handle, partition| async move {
            core.run_group_operation(&handle, partition, &sync.identity.group, |c, now_ms| {
                c.sync(now_ms, &sync)
            })
            .await
        })
        .await
    }

    /// Handles a member's heartbeat.
    pub async fn classic_heartbeat(self: &Rc<Self>, member: MemberRef) -> GroupResult<()> {
        let group = member.group.clone();
        self.with_group(&group, move |core, handle, _| async move {
            Ok(handle.coordinator.borrow_mut().heartbeat_classic(core.now_ms(), &member))
        })
        .await
    }

    /// Removes members from a group, with one result per member.
    pub async fn leave_group(
        self: &Rc<Self>,
        group: String,
        members: Vec<LeavingMember>,
    ) -> GroupResult<Vec<Result<(), Refused>>> {
        let name = group.clone();
        self.with_group(&name, move |core, handle, partition| async move {
            let left =
                handle.coordinator.borrow_mut().leave_classic(core.now_ms(), &group, &members);
            let here = core.offsets(partition)?;
            handle.persist_changes(&here).await?;
            Ok(left)
        })
        .await
    }

    /// Commits offsets for a member or a standalone client and returns once they are durable.
    ///
    /// `retention_ms`, if set, overrides how long they are retained.
    pub async fn commit_group(
        self: &Rc<Self>,
        member: MemberRef,
        offsets: Vec<Position>,
        retention_ms: Option<i64>,
    ) -> GroupResult<CommitOffsetsReply> {
        let group = member.group.clone();
        self.with_group(&group, move |core, handle, partition| async move {
            let here = core.offsets(partition)?;
            await_capacity(&core.rt, &here.log, CAPACITY_WAIT).await;
            let commit = handle.coordinator.borrow_mut().commit_from_kafka(
                core.times(),
                &member,
                offsets,
                retention_ms,
            );
            match commit {
                Ok(commit) => handle.write_offset_commit(&here, commit).await.map(Ok),
                Err(refused) => Ok(Err(refused)),
            }
        })
        .await
    }

    /// Deletes committed offsets of a group. Returns the topics that were skipped because a member
    /// subscribes to them.
    pub async fn delete_offsets(
        self: &Rc<Self>,
        group: String,
        parts: Vec<TopicPartitions>,
    ) -> Result<BTreeSet<String>, Failure> {
        let name = group.clone();
        self.with_group(&name, move |core, handle, partition| async move {
            let here = core.offsets(partition)?;
            await_capacity(&core.rt, &here.log, CAPACITY_WAIT).await;
            handle.wait_applied(&here).await?;
            let (mut tombstones, stay) = handle
                .coordinator
                .borrow_mut()
                .delete_offsets(&group, &parts)
                .map_err(|e| e.failure())?;
            let is_replicated = |topic_id| core.catalog.is_replicated(topic_id);
            handle.coordinator.borrow().delete_everywhere(
                core.times().retention_start_ms(),
                &mut tombstones,
                is_replicated,
            );
            for some in tombstones.chunks(super::RECORDS_PER_BATCH) {
                handle.append(&here, some.to_vec())?;
            }
            handle.wait_applied(&here).await?;
            Ok(stay)
        })
        .await
    }

    /// Describes a classic group with members. Any other group yields its generic description,
    /// without start and end offsets, as the inner `Err`.
    pub async fn described_group(
        self: &Rc<Self>,
        group: String,
    ) -> Result<Result<Described, DescribeGroupReply>, Failure> {
        let name = group.clone();
        self.with_group(&name, move |_, handle, _| async move {
            let coordinator = handle.coordinator.borrow();
            if let Some(classic) = coordinator.described(&group) {
                return Ok(Ok(classic));
            }
            coordinator.describe(&DescribeGroup { group }).map(Err).map_err(|e| e.failure())
        })
        .await
    }

    /// Starts a group operation, persists its records and waits for its result.
    async fn run_group_operation<T>(
        self: &Rc<Self>,
        handle: &CoordinatorRef,
        partition: u32,
        group: &str,
        begin: impl FnOnce(&mut Coordinator, u64) -> Result<PendingResponse<T>, Refused>,
    ) -> GroupResult<T> {
        let here = self.offsets(partition)?;
        await_capacity(&self.rt, &here.log, CAPACITY_WAIT).await;
        let begun = begin(&mut handle.coordinator.borrow_mut(), self.now_ms());
        let PendingResponse { records, response } = match begun {
            Ok(begun) => begun,
            Err(refused) => return Ok(Err(refused)),
        };
        if !records.is_empty() {
            if let Err(failure) = handle.append(&here, records) {
                handle.coordinator.borrow_mut().on_write_failed(self.now_ms(), group);
                return Err(failure);
            }
            handle.wait_applied(&here).await?;
        }
        self.await_group(&here, handle, group, response).await
    }

    async fn await_group<T>(
        &self,
        here: &Partition,
        handle: &CoordinatorRef,
        group: &str,
        response: tokio::sync::oneshot::Receiver<Result<T, Refused>>,
    ) -> GroupResult<T> {
        let mut response = std::pin::pin!(response);
        loop {
            let now_ms = self.now_ms();
            let due_ms = handle
                .coordinator
                .borrow()
                .due_ms(group)
                .map_or(u64::MAX, |due| due.saturating_sub(now_ms));
            let delay = POLL_INTERVAL.min(Duration::from_millis(due_ms));
            let received = async { Some(response.as_mut().await) };
            let woke = async {
                self.rt.sleep(delay).await;
                None
            };
            match futures_lite::future::or(received, woke).await {
                Some(Ok(response)) => return Ok(response),
                // The group was dropped with its coordinator.
                Some(Err(_)) => return Err(not_owner(None)),
                None => {}
            }
            if self.lifecycle.is_stopping() || !handle.is_current(here) {
                return Err(not_owner(None));
            }
            // The request that wrote the assignment may have been cancelled before applying it.
            handle.apply_until(&self.rt, here.state()?.high_watermark);
            for gone in handle.coordinator.borrow_mut().tick(self.now_ms(), group) {
                tracing::info!(
                    consumer_group = gone.group,
                    member = gone.member,
                    "removed group member: rebalance timed out"
                );
            }
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.rt.mono() / 1_000_000
    }

    /// Generates a random, unique member id.
    pub(super) fn new_member_id(&self, name: &str) -> String {
        const NAME_BYTES_MAX: usize = 128;
        let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
        let (high, low) = (self.rt.rand(), self.rt.rand());
        let (a, b, c) = (high >> 32, (high >> 16) & 0xffff, high & 0xffff);
        format!("{name}-{a:08x}-{b:04x}-{c:04x}-{:04x}-{:012x}", low >> 48, low & 0xffff_ffff_ffff)
    }
}
