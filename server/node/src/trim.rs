//! Deletes the oldest records of a partition on request.

use crate::{
    core::Core,
    error::{CoreStopped, failure_of},
    partition::VISIBLE_WAIT,
};
use millpond_log::LogError;
use millpond_runtime::{Offset, Rt};
use millpond_wire::messages::{Code, DeleteRecords, DeleteRecordsReply, Failure};
use std::rc::Rc;

impl<R: Rt> Core<R> {
    /// Deletes the oldest records of a partition.
    pub async fn delete_records(
        self: &Rc<Self>,
        request: DeleteRecords,
    ) -> Result<DeleteRecordsReply, Failure> {
        let (core, group) = self.locate(&request.topic, request.partition)?;
        if self.route(&request.topic).is_some_and(|r| r.internal) {
            let message = format!("{} is an internal topic", request.topic);
            return Err(Failure::new(
                Code::InvalidArgument,
                message,
                "do not modify internal topics",
            ));
        }
        let before = Offset(request.before);
        let delete = move |core: Rc<Self>| async move {
            let partition = core
                .partition(group)
                .ok_or_else(|| failure_of(&LogError::UnknownGroup { group }))?;
            if let Some(end) = partition.acknowledged_ahead() {
                partition
                    .wait_visible(end.min(before), core.rt.mono() + VISIBLE_WAIT.as_nanos() as u64)
                    .await;
            }
            let start = partition.delete_before(before).await?;
            core.replicate_start_offset(group).await?;
            Ok::<Offset, Failure>(start)
        };
        let Offset(start_offset) = self
            .at(core, delete)
            .await
            .map_err(|stopped: CoreStopped| Failure::from(stopped))??;
        Ok(DeleteRecordsReply { start_offset })
    }
}
