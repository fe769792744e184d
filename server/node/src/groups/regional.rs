//! What the replication between regions needs of the coordinators.

use super::Core;
use crate::{core::coordinators::CoordinatorRef, internal_topic::await_capacity};
use millpond_coordinator::{CommittedOffset, transactions::State};
use millpond_metadata::{catalog::regions::Mode, keyed::Record};
use millpond_partition::{CAPACITY_WAIT, Partition};
use millpond_wire::messages::Failure;
use std::rc::Rc;

/// What the commit of a producer's transaction has to do with the other regions.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reach {
    /// Whether it has records in a topic that has a home, so that a cut must not divide it.
    pub(super) has_home: bool,
    /// Whether its response waits for a majority of the regions.
    pub(super) needs_majority: bool,
}

impl Core {
    /// Takes over offsets of a group from another region. Returns whether each is dealt with.
    pub async fn import_offsets(
        self: &Rc<Self>,
        group: &str,
        offsets: Vec<CommittedOffset>,
    ) -> Result<bool, Failure> {
        let import = move |core: Rc<Self>, handle: CoordinatorRef, partition| async move {
            let here = core.offsets(partition)?;
            await_capacity(&core.rt, &here.log, CAPACITY_WAIT).await;
            handle.wait_applied(&here).await?;
            let (mut records, mut is_done) = (Vec::new(), true);
            for offset in &offsets {
                let mut coordinator = handle.coordinator.borrow_mut();
                let imported = coordinator.import(offset);
                is_done &= imported.is_ok();
                if let Ok(Some(record)) = imported {
                    records.push(record);
                    offset.producer_id.inspect(|_| coordinator.expel(core.now_ms(), &offset.group));
                }
            }
            handle.append(&here, records)?;
            handle.persist_changes(&here).await?;
            Ok(here.confirm_in(handle.term()).await.map(|()| is_done)?)
        };
        self.with_group(group, import).await
    }

    /// Writes earlier records of a group's offsets again, and makes its members join again.
    pub async fn reset_offsets(
        self: &Rc<Self>,
        group: &str,
        records: Vec<Record>,
    ) -> Result<(), Failure> {
        let name = group.to_owned();
        self.with_group(group, move |core, handle, partition| async move {
            let here = core.offsets(partition)?;
            await_capacity(&core.rt, &here.log, CAPACITY_WAIT).await;
            handle.coordinator.borrow_mut().expel(core.now_ms(), &name);
            handle.append(&here, records)?;
            handle.persist_changes(&here).await
        })
        .await
    }

    /// Fences those of these producers whose coordinator is a partition that this core leads.
    pub async fn fence_producers(
        self: &Rc<Self>,
        partition: u32,
        ids: &[u64],
    ) -> Result<(), Failure> {
        let (handle, here) = (self.coordinator_handle(partition).await?, self.offsets(partition)?);
        let ending = handle.coordinator.borrow_mut().fence_producers(self.times(), ids);
        handle.persist_changes(&here).await?;
        ending.iter().for_each(|id| self.spawn_completion(partition, &handle, id));
        Ok(here.confirm_in(handle.term()).await?)
    }

    /// Whether the coordinator of a partition that this core leads is committing a transaction with
    /// records in a topic that has a home.
    pub async fn is_committing_at_home(self: &Rc<Self>, partition: u32) -> Result<bool, Failure> {
        let handle = self.coordinator_handle(partition).await?;
        let coordinator = handle.coordinator.borrow();
        Ok(coordinator.committing_topics().any(|id| self.has_home(id)))
    }

    fn has_home(&self, topic_id: u64) -> bool {
        let catalog = self.catalog.borrow();
        catalog.topic_by_id(topic_id).is_some_and(|topic| catalog.home_mode_of(topic).is_some())
    }

    /// Lets a cut notice that a transaction has been decided.
    pub(super) fn note_decision(&self, handle: &CoordinatorRef, here: &Partition, id: &str) {
        let ending = self.this_region().and_then(|_| handle.coordinator.borrow().ending(id));
        if ending.is_some_and(|it| it.commit && it.partitions.values().any(|id| self.has_home(*id)))
        {
            here.regional.note_commit();
        }
    }

    /// Examines the transaction that a producer is about to commit, or has committed.
    pub(super) async fn reach_of(self: &Rc<Self>, id: &str) -> Result<Reach, Failure> {
        if self.this_region().is_none() {
            return Ok(Reach::default());
        }
        let described = self.described_transaction(id.to_owned()).await?;
        let catalog = self.catalog.borrow();
        let Some(it) = described.filter(|it| it.state != State::CompleteCommit) else {
            return Ok(Reach { has_home: false, needs_majority: catalog.doubts_commits() });
        };
        let topics = it.partitions.iter().filter_map(|it| catalog.topic(&it.topic));
        let modes = Vec::from_iter(topics.filter_map(|topic| catalog.home_mode_of(topic)));
        Ok(Reach { has_home: !modes.is_empty(), needs_majority: modes.contains(&Mode::Quorum) })
    }
}
