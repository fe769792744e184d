//! Background work of the coordinators: expiry, topic changes and the last write at shutdown.

use super::{RECORDS_PER_BATCH, no_offsets};
use crate::{
    core::{Core, coordinators::CoordinatorRef},
    internal_topic::await_capacity,
};
use millpond_coordinator::TopicView;
use millpond_metadata::{catalog::Topic, keyed::Record};
use millpond_partition::CAPACITY_WAIT;
use millpond_runtime::{
    Rt, SchedulingClass,
    rt::{timeout, to_next},
};
use millpond_wire::messages::Failure;
use std::{collections::BTreeMap, rc::Rc, sync::Arc, time::Duration};

/// Interval between checks for expired member sessions.
pub(super) const EXPIRE_EVERY: Duration = Duration::from_secs(1);

impl Core {
    /// Spawns the periodic task that loads coordinators and expires members, transactions and
    /// offsets.
    pub(super) fn watch_groups(self: &Rc<Self>) {
        let core = Rc::clone(self);
        self.rt.spawn("expire members", SchedulingClass::Serve, async move {
            while !core.lifecycle.is_stopping() {
                core.rt.sleep(to_next(&core.rt, EXPIRE_EVERY)).await;
                core.unload_coordinators();
                core.load_coordinators().await;
                core.update_coordinators();
                let handles: Vec<(u32, CoordinatorRef)> = core.coordinators.by_partition();
                for (partition, handle) in handles {
                    let expired = handle.coordinator.borrow_mut().expire(core.now_ms());
                    core.expire_transactions(partition, &handle);
                    core.expire_offsets(partition, &handle);
                    core.append_group_changes(partition, &handle);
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

    /// Passes pending topic changes to this core's coordinators.
    pub(super) fn update_coordinators(self: &Rc<Self>) {
        let (needs_all, changed) =
            (self.coordinators.take_topics_changed(), self.coordinators.take_changed());
        if !needs_all && changed.is_empty() {
            return;
        }
        let catalog = self.catalog.borrow();
        let view_of = |topic: &Topic| {
            let partitions = topic.partitions.len() as u32;
            (!topic.internal).then_some(TopicView { topic_id: topic.topic_id, partitions })
        };
        let named = |topic: &Topic| Some((Arc::from(&*topic.name), view_of(topic)?));
        let all: Option<BTreeMap<_, _>> =
            needs_all.then(|| catalog.topics().filter_map(named).collect());
        let some: Vec<_> = changed
            .iter()
            .map(|name| (Arc::from(&**name), catalog.topic(name).and_then(view_of)))
            .collect();
        drop(catalog);
        for (partition, handle) in self.coordinators.by_partition() {
            let tombstones = match &all {
                Some(all) => handle.coordinator.borrow_mut().set_topics(all.clone()),
                None => handle.coordinator.borrow_mut().update_topics(some.clone()),
            };
            if !tombstones.is_empty() {
                let core = Rc::clone(self);
                self.rt.spawn("delete stale offsets", SchedulingClass::Background, async move {
                    core.delete_stale_offsets(partition, tombstones).await
                });
            }
        }
    }

    /// Writes tombstones for the offsets of deleted topics; failures are only logged.
    async fn delete_stale_offsets(self: &Rc<Self>, partition: u32, records: Vec<Record>) {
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
        let handle = self.coordinators.get(partition).ok_or_else(no_offsets)?;
        for some in records.chunks(RECORDS_PER_BATCH) {
            await_capacity(&self.rt, &here.log, CAPACITY_WAIT).await;
            handle.wait_applied(&here).await?;
            // The topic may have been recreated and have a new committed offset, which a tombstone
            // would delete.
            let stale = handle.coordinator.borrow().still_stale(some);
            handle.append(&here, handle.without_superseded(stale))?;
        }
        handle.wait_applied(&here).await
    }

    /// Appends tombstones for expired committed offsets without waiting for them to commit.
    fn expire_offsets(&self, partition: u32, handle: &CoordinatorRef) {
        let Ok(here) = self.offsets(partition) else { return };
        if let Ok(state) = here.state() {
            handle.apply_until(&self.rt, state.high_watermark);
        }
        let Some(now_ms) = self.clock.expiry_ms() else { return };
        let mut expired = handle.coordinator.borrow_mut().expire_offsets(now_ms);
        if expired.is_empty() && self.this_region().is_some() {
            let is_replicated = |topic_id| self.catalog.is_replicated(topic_id);
            expired = handle.coordinator.borrow().renew_offsets(now_ms, is_replicated);
        }
        let expired = handle.without_superseded(expired);
        let offsets = expired.iter().filter(|record| record.value.is_none()).count();
        match handle.append(&here, expired) {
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

    /// Appends group changes caused by timeouts or catalog updates, without waiting for them to
    /// commit.
    pub(super) fn append_group_changes(&self, partition: u32, handle: &CoordinatorRef) {
        let Ok(here) = self.offsets(partition) else { return };
        handle.coordinator.borrow_mut().note_departures();
        if let Err(failure) =
            handle.coordinator.borrow_mut().write_changed(|records| handle.append(&here, records))
        {
            tracing::debug!(
                partition,
                failure = failure.message,
                "failed to write group changes, will retry"
            );
        }
    }

    /// Persists pending group changes, such as departed members, at shutdown so that the next
    /// coordinator sees them. Waits at most `wait` for the commit.
    pub async fn write_groups(self: &Rc<Self>, wait: Duration) {
        let handles: Vec<(u32, CoordinatorRef)> = self.coordinators.by_partition();
        let until = self.rt.mono() + wait.as_nanos() as u64;
        for (partition, handle) in handles {
            let Ok(here) = self.offsets(partition) else { continue };
            if !handle.is_current(&here) {
                continue;
            }
            handle.coordinator.borrow_mut().note_departures();
            let left = Duration::from_nanos(until.saturating_sub(self.rt.mono()));
            let written = timeout(&self.rt, left, handle.persist_changes(&here)).await;
            if !matches!(written, Ok(Ok(()))) {
                tracing::warn!(
                    partition,
                    "changes of consumer groups were not written before the node stopped"
                );
            }
        }
    }
}
