//! Requests of Kafka's consumer group protocol (KIP-848), run on the coordinator's core. State is durable before a member sees it.

use super::{Core, Held, ROOM_WAIT, Seat, await_room, classic::Answered};
use crate::{
    coordinator::{
        classic::Speaker,
        consumer::{Beat, Beaten, Described},
    },
    node::partition::Partition,
};
use millpond_runtime::Rt;
use millpond_wire::messages::{Failure, FetchOffsetsReply};
use std::{collections::BTreeSet, rc::Rc};

impl<R: Rt> Core<R> {
    /// Handles a member's heartbeat.
    pub async fn beat_consumer(self: &Rc<Self>, beat: Beat) -> Answered<Beaten> {
        let new_id = self.new_member_id(beat.instance.as_deref().unwrap_or(&beat.client_id));
        let group = beat.group.clone();
        self.with_group(&group, move |core, held, partition| async move {
            let here = core.offsets(partition)?;
            await_room(&core.rt, &here.log, ROOM_WAIT).await;
            let beaten = held.coordinator.borrow_mut().beat_consumer(core.now_ms(), beat, new_id);
            core.settle_changed(&here, &held).await?;
            Ok(beaten)
        })
        .await
    }

    /// Describes a KIP-848 group; `None` if it has no members.
    pub async fn described_consumer(self: &Rc<Self>, group: String) -> Result<Option<Described>, Failure> {
        let name = group.clone();
        self.with_group(&name, move |core, held, partition| async move {
            let described = held.coordinator.borrow().described_consumer(&group);
            let here = core.offsets(partition)?;
            core.settle_changed(&here, &held).await?;
            Ok(described)
        })
        .await
    }

    /// Returns all committed offsets of a group and the partitions with pending transactional offsets. A non-member passes generation (or epoch) -1.
    pub async fn fetch_group(self: &Rc<Self>, speaker: Speaker) -> Answered<(FetchOffsetsReply, BTreeSet<(String, u32)>)> {
        let group = speaker.group.clone();
        self.with_group(&group, move |core, held, partition| async move {
            let here = core.offsets(partition)?;
            core.settle(&here, &held).await?;
            let coordinator = held.coordinator.borrow();
            let may = coordinator.check_member(&speaker.group, &speaker.member, speaker.generation);
            Ok(may.map(|()| (coordinator.fetch_all_offsets(&speaker.group), coordinator.unstable(&speaker.group))))
        })
        .await
    }

    /// Appends pending group changes and waits until they and all earlier records are durable.
    pub(super) async fn settle_changed(&self, here: &Partition<R>, held: &Seat) -> Result<(), Failure> {
        held.coordinator.borrow_mut().write_changed(|records| self.put(here, held, records))?;
        self.settle(here, held).await
    }

    /// Appends group changes caused by timeouts or catalog updates, without waiting for them to commit.
    pub(super) fn write_groups_at_leisure(&self, partition: u32, held: &Held) {
        let Ok(here) = self.offsets(partition) else { return };
        held.coordinator.borrow_mut().note_departures();
        if let Err(failure) = held.coordinator.borrow_mut().write_changed(|records| self.put(&here, held, records)) {
            tracing::debug!(partition, failure = failure.message, "failed to write group changes, will retry");
        }
    }
}
