//! Deletes the oldest records of a partition on request.

use crate::core::{Core, backup::DELETION_WAIT};
use millpond_log::LogError;
use millpond_partition::{NodeError, VISIBLE_WAIT};
use millpond_runtime::{Offset, Rt};
use millpond_wire::messages::{Code, DeleteRecords, DeleteRecordsReply, Failure, Kind};
use std::{rc::Rc, time::Duration};

/// Interval between checks whether the backup has saved the records.
const PIN_POLL: Duration = Duration::from_millis(100);

impl Core {
    /// Deletes the records before an offset, forwarding the request if another node leads the
    /// partition. Returns the new log start offset.
    pub async fn trim(self: &Rc<Self>, request: DeleteRecords) -> Result<Offset, NodeError> {
        match self.trim_here(&request).await {
            Err(NodeError::NotLeader { leader, .. }) if leader.0 != self.identity.node_id => {
                let reply = self.peers.call(leader, Kind::DeleteRecords, &request).await;
                let DeleteRecordsReply { start_offset } =
                    reply.map_err(|e| NodeError::Forwarded(Box::new(e)))?;
                Ok(Offset(start_offset))
            }
            local => local,
        }
    }

    /// Deletes the records before an offset in a partition that this node leads. Returns the new
    /// log start offset once a majority of the replicas has it.
    pub async fn trim_here(self: &Rc<Self>, request: &DeleteRecords) -> Result<Offset, NodeError> {
        let (topic, partition, before) =
            (&*request.topic, request.partition, Offset(request.before));
        if self.route(topic).is_some_and(|route| route.collection.is_some()) {
            return Err(NodeError::CollectionTopicWrite { topic: topic.to_owned() });
        }
        let (core, group) = self.locate(topic, partition)?;
        if self.route(topic).is_some_and(|route| route.internal) {
            return Err(NodeError::InternalTopicTrim { topic: topic.to_owned() });
        }
        let topic_id = self.catalog.borrow().partition_of(group).map(|(it, _)| it.topic_id);
        if request.topic_id.is_some() && request.topic_id != topic_id {
            // Ids only increase.
            let is_behind = request.topic_id > topic_id;
            let deleted = NodeError::unknown_partition(topic, partition);
            return Err(if is_behind { NodeError::CatchingUp } else { deleted });
        }
        let delete = move |core: Rc<Self>| async move {
            let partition = core.partition(group).ok_or(LogError::UnknownGroup { group })?;
            if partition.regional.role().is_some_and(|role| !role.writes()) {
                // The other regions would follow, once this one has become the home.
                let message = "another region writes to this partition, or its home is moving";
                let advice = "delete the records in that region; all others follow it";
                let failure = Failure::new(Code::BadRequest, message, advice);
                return Err(NodeError::Forwarded(Box::new(failure)));
            }
            if let Some(end) = partition.acknowledged_ahead() {
                partition
                    .wait_visible(end.min(before), core.rt.mono() + VISIBLE_WAIT.as_nanos() as u64)
                    .await;
            }
            let (tenure, may_fail_over) = {
                let catalog = core.catalog.borrow();
                (
                    catalog.tenure(),
                    catalog.partition_of(group).is_some_and(|it| catalog.may_fail_over(it.0)),
                )
            };
            let confirm = async || match may_fail_over {
                true => core
                    .home
                    .await_majority(tenure)
                    .await
                    .map_err(|it| NodeError::Forwarded(it.into())),
                false => Ok(()),
            };
            // No failover could undo the deletion, so the other regions must be within reach.
            confirm().await?;
            // The backup saves the records first, unless it has stalled.
            let until = core.rt.mono() + DELETION_WAIT.as_nanos() as u64;
            let end = before.min(partition.state()?.high_watermark);
            while partition.log.is_pinned_before(group, end) && core.rt.mono() < until {
                partition.serves()?;
                core.rt.sleep(PIN_POLL).await;
            }
            let start = partition.delete_before(before).await?;
            if core.backup.is_on() {
                core.backup.trims.borrow_mut().insert(group, (start, core.cluster_time().ms()));
            }
            core.replicate_start_offset(group).await?;
            confirm().await.map(|()| start)
        };
        self.at(core, delete).await?
    }
}
