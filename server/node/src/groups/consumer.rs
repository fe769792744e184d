//! Requests of Kafka's consumer group protocol (KIP-848), run on the coordinator's core. State is
//! durable before a member sees it.

use super::{Core, classic::GroupResult};
use crate::internal_topic::await_capacity;
use millpond_coordinator::{
    classic::MemberRef,
    consumer::{ConsumerHeartbeat, ConsumerHeartbeatResponse, Described},
};
use millpond_partition::CAPACITY_WAIT;
use millpond_wire::messages::{Failure, FetchOffsetsReply};
use std::{collections::BTreeSet, rc::Rc};

impl Core {
    /// Handles a member's heartbeat.
    pub async fn consumer_heartbeat(
        self: &Rc<Self>,
        request: ConsumerHeartbeat,
    ) -> GroupResult<ConsumerHeartbeatResponse> {
        let new_id = self.new_member_id(request.instance.as_deref().unwrap_or(&request.client_id));
        let group = request.group.clone();
        self.with_group(&group, move |core, handle, partition| async move {
            let here = core.offsets(partition)?;
            await_capacity(&core.rt, &here.log, CAPACITY_WAIT).await;
            let response =
                handle.coordinator.borrow_mut().heartbeat_consumer(core.now_ms(), request, new_id);
            handle.persist_changes(&here).await?;
            Ok(response)
        })
        .await
    }

    /// Describes a KIP-848 group; `None` if it has no members.
    pub async fn described_consumer(
        self: &Rc<Self>,
        group: String,
    ) -> Result<Option<Described>, Failure> {
        let name = group.clone();
        self.with_group(&name, move |core, handle, partition| async move {
            let described = handle.coordinator.borrow().described_consumer(&group);
            let here = core.offsets(partition)?;
            handle.persist_changes(&here).await?;
            Ok(described)
        })
        .await
    }

    /// Returns all committed offsets of a group and the partitions with pending transactional
    /// offsets. A non-member passes generation (or epoch) -1.
    pub async fn fetch_group(
        self: &Rc<Self>,
        member: MemberRef,
    ) -> GroupResult<(FetchOffsetsReply, BTreeSet<(String, u32)>)> {
        let group = member.group.clone();
        self.with_group(&group, move |core, handle, partition| async move {
            let here = core.offsets(partition)?;
            handle.wait_applied(&here).await?;
            let coordinator = handle.coordinator.borrow();
            let may = coordinator.check_member(&member.group, &member.member, member.generation);
            Ok(may.map(|()| {
                (coordinator.fetch_all_offsets(&member.group), coordinator.unstable(&member.group))
            }))
        })
        .await
    }
}
